//! Requests that create, describe, change, delete and use keys.

use keswick_base::limits::KEY_DESCRIPTION_BYTES_MAX;
use keswick_base::secret::SecretBytes;
use keswick_wire::aws_secrets::OWN_SECRET_QUERY;
use keswick_wire::go_json::to_go_json;
use keswick_wire::key::{
    self, KeyDescription, KeyVersionChangeRequest, RestoreOrPurgeRequest, RotationScheduleRequest,
};
use keswick_wire::response::{self, DataKey};
use keswick_wire::{request, routes};
use reqwest::Method;

use crate::transport::Call;
use crate::{Client, ClientError, NameKind, RESPONSE_BYTES_MAX, path, post};

/// Size limit of an HMAC response body, in bytes.
const HMAC_BYTES_MAX: usize = 1000;

impl Client {
    /// Creates a key from random bytes that the server generates.
    pub async fn create_key(&self, name: &str) -> Result<(), ClientError> {
        self.send_expecting_success(Call::new(
            Method::POST,
            path(routes::KEY_CREATE, NameKind::Key, name)?,
        ))
        .await
    }

    /// Imports `key` under `name`. `cipher` is `AES256` or `ChaCha20`. The name may have dots only
    /// with `allow_dots`.
    pub async fn import_key(
        &self,
        name: &str,
        key: &[u8],
        cipher: &str,
        allow_dots: bool,
    ) -> Result<(), ClientError> {
        let mut call = post(routes::KEY_IMPORT, name, request::import(key, cipher))?;
        call.allows_dotted_name = allow_dots;
        self.send_expecting_success(call).await
    }

    /// Returns the metadata of a key, with its versions if it was rotated. Servers without key
    /// versions omit them.
    pub async fn describe_key_with_versions(
        &self,
        name: &str,
    ) -> Result<KeyDescription, ClientError> {
        let path = path(routes::KEY_DESCRIBE, NameKind::Key, name)? + key::WITH_VERSIONS;
        self.get(&path, KEY_DESCRIPTION_BYTES_MAX, key::parse_key_description)
            .await
    }

    /// Returns the name of the key that the AWS KMS API uses for `alias`, which has no prefix
    /// `alias/`. Returns `None` if the alias refers to no key.
    pub async fn resolve_alias(&self, alias: &str) -> Result<Option<String>, ClientError> {
        let path = path(routes::KEY_DESCRIBE, NameKind::Key, alias)?;
        let path = format!("{path}?{}", key::CONFIRMED_ALIAS_QUERY);
        let parse = |body: &[u8]| serde_json::from_slice::<key::AliasResolution>(body);
        let resolution = self.get(&path, RESPONSE_BYTES_MAX, parse).await?;

        // A server without aliases has described the key of that name.
        let name = resolution.alias_of.unwrap_or_else(|| alias.to_owned());
        Ok((!name.is_empty()).then_some(name))
    }

    /// Rotates a key and returns the new version number. New data is then encrypted with that
    /// version.
    ///
    /// A request that may have arrived is not repeated, because that could add another version.
    pub async fn rotate_key(&self, name: &str) -> Result<u32, ClientError> {
        let call = Call::new(Method::PUT, path(routes::KEY_ROTATE, NameKind::Key, name)?);
        let hint = "'kes key info' shows whether the key has a new version";
        let rotation = self.send_once(&call, key::parse_key_rotation, hint).await?;
        Ok(rotation.version)
    }

    /// Schedules the rotation of a key every `every_hours` hours. 0 cancels the schedule.
    pub async fn schedule_rotation(&self, name: &str, every_hours: u32) -> Result<(), ClientError> {
        let body = to_go_json(&RotationScheduleRequest { every_hours });
        self.send_expecting_success(put(routes::KEY_SCHEDULE, name, body)?)
            .await
    }

    /// Changes the description, the tags or the deletion protection of a key.
    pub async fn edit_key(
        &self,
        name: &str,
        edit: &key::KeyEditRequest,
    ) -> Result<(), ClientError> {
        self.send_expecting_success(put(routes::KEY_EDIT, name, to_go_json(edit))?)
            .await
    }

    /// Disables a key, or only the given version of it.
    pub async fn disable_key(&self, name: &str, version: Option<u32>) -> Result<(), ClientError> {
        let body = to_go_json(&KeyVersionChangeRequest { version });
        self.send_expecting_success(put(routes::KEY_DISABLE, name, body)?)
            .await
    }

    /// Enables a key or version that [`Self::disable_key`] has disabled.
    pub async fn enable_key(&self, name: &str, version: Option<u32>) -> Result<(), ClientError> {
        let body = to_go_json(&KeyVersionChangeRequest { version });
        self.send_expecting_success(put(routes::KEY_ENABLE, name, body)?)
            .await
    }

    /// Removes a disabled key version. The version can still be restored for a limited time.
    pub async fn remove_version(&self, name: &str, version: u32) -> Result<(), ClientError> {
        let version = Some(version);
        let body = to_go_json(&KeyVersionChangeRequest { version });
        self.send_expecting_success(put(routes::KEY_REMOVE, name, body)?)
            .await
    }

    /// Restores a removed key or a removed version.
    pub async fn restore_key(
        &self,
        name: &str,
        restore: &RestoreOrPurgeRequest,
    ) -> Result<(), ClientError> {
        self.send_expecting_success(put(routes::KEY_RESTORE, name, to_go_json(restore))?)
            .await
    }

    /// Permanently deletes a removed key or key version. Returns the names of the nodes that may
    /// still have it on disk.
    pub async fn purge_key(
        &self,
        name: &str,
        purge: &RestoreOrPurgeRequest,
    ) -> Result<Vec<String>, ClientError> {
        let call = put(routes::KEY_PURGE, name, to_go_json(purge))?;
        let response = self
            .send_and_parse(&call, RESPONSE_BYTES_MAX, key::parse_key_purge)
            .await?;
        Ok(response.pending)
    }

    /// Deletes a key. Data that was encrypted with it can no longer be decrypted. Returns the
    /// server's warning, or an empty text.
    pub async fn delete_key(&self, name: &str) -> Result<String, ClientError> {
        let call = Call::new(
            Method::DELETE,
            path(routes::KEY_DELETE, NameKind::Key, name)?,
        );
        let parse = |body: &[u8]| Ok(key::KeyDeletionResponse::warning_in(body));
        self.send_and_parse(&call, RESPONSE_BYTES_MAX, parse).await
    }

    /// Generates a data key and returns it both in plaintext and encrypted with the key `name`.
    ///
    /// `context` may be empty. Decryption requires the same context.
    pub async fn generate_key(&self, name: &str, context: &[u8]) -> Result<DataKey, ClientError> {
        let call = post(routes::KEY_GENERATE, name, request::generate(context))?;
        self.send_and_parse(&call, RESPONSE_BYTES_MAX, response::parse_data_key)
            .await
    }

    /// Encrypts a small `plaintext`. As with [`Self::generate_key`], decryption requires the same
    /// `context`.
    pub async fn encrypt(
        &self,
        name: &str,
        plaintext: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, ClientError> {
        let call = post(
            routes::KEY_ENCRYPT,
            name,
            request::encrypt(plaintext, context),
        )?;
        self.send_and_parse(&call, RESPONSE_BYTES_MAX, response::parse_ciphertext)
            .await
    }

    /// Decrypts a ciphertext that [`Self::generate_key`] or [`Self::encrypt`] returned for the same
    /// `context`.
    pub async fn decrypt(
        &self,
        name: &str,
        ciphertext: &[u8],
        context: &[u8],
    ) -> Result<SecretBytes, ClientError> {
        let call = post(
            routes::KEY_DECRYPT,
            name,
            request::decrypt(ciphertext, context),
        )?;
        self.send_and_parse(&call, RESPONSE_BYTES_MAX, response::parse_plaintext)
            .await
    }

    /// Encrypts a ciphertext again with the latest version of the key. The plaintext stays on the
    /// server.
    pub async fn rewrap(
        &self,
        name: &str,
        ciphertext: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, ClientError> {
        let call = post(
            routes::KEY_REWRAP,
            name,
            request::decrypt(ciphertext, context),
        )?;
        self.send_and_parse(&call, RESPONSE_BYTES_MAX, response::parse_ciphertext)
            .await
    }

    /// Computes the HMAC-SHA-256 of `message` with the key `name`.
    pub async fn hmac(&self, name: &str, message: &[u8]) -> Result<Vec<u8>, ClientError> {
        let call = Call::new(Method::PUT, path(routes::KEY_HMAC, NameKind::Key, name)?)
            .with_body(request::hmac(message));
        self.send_and_parse(&call, HMAC_BYTES_MAX, response::parse_hmac)
            .await
    }

    /// Returns the HMAC that is this client's secret for the AWS KMS API.
    pub async fn own_aws_secret(&self) -> Result<Vec<u8>, ClientError> {
        let path = format!("{}?{OWN_SECRET_QUERY}", routes::IDENTITY_SELF_DESCRIBE);
        self.get(&path, RESPONSE_BYTES_MAX, response::parse_hmac)
            .await
    }
}

fn put(route: &str, name: &str, body: Vec<u8>) -> Result<Call, ClientError> {
    let mut call = Call::new(Method::PUT, path(route, NameKind::Key, name)?).with_body(body);
    call.has_json_content_type = true;
    Ok(call)
}
