//! Reads the keys of a transit engine, for `kes key import-vault`.
//!
//! Key material leaves the engine only as a plaintext backup, which the key's settings must allow.
//! That change can't be undone, so [`TransitSource::check_rights`] first checks that the token may
//! take every step. The import then tests its copy of each key version against the engine, with
//! [`TransitSource::encrypt`] or [`TransitSource::check_decrypts`].

use std::collections::BTreeMap;

use http::Method;
use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_http_client::{RemoteError, RemoteResponse, Request, SecretText};
use serde::Deserialize;
use serde_json::{Value, json};

use super::source::{SourceEngine, data};
use super::wire::{DecryptResponse, EncryptResponse};
use crate::vault::rights::missing;

/// A transit engine from which keys are copied.
pub struct TransitSource(pub SourceEngine);

/// The settings of a transit key, which can be read without its backup.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct TransitKeyInfo {
    /// The key type, such as `aes256-gcm96`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Number of the newest version.
    pub latest_version: u32,
    /// Number of the oldest version with which the engine encrypts on request.
    pub min_encryption_version: u32,
    /// Seconds between automatic rotations, or 0.
    pub auto_rotate_period: u64,
    /// Whether equal plaintexts give equal ciphertexts.
    pub convergent_encryption: bool,
    /// Whether the key is deleted, but can be restored.
    pub soft_deleted: bool,
    /// Whether the key may be deleted.
    pub deletion_allowed: bool,
    /// Whether the key derives other keys from a context.
    pub derived: bool,
    supports_signing: bool,
    imported_key: bool,
    /// The usable versions, by number.
    keys: Value,
    /// Number of the oldest version with which the engine decrypts.
    min_decryption_version: u32,
    /// Number of the oldest version that the engine keeps, or 0 if the key was never trimmed.
    min_available_version: u32,
    exportable: bool,
    allow_plaintext_backup: bool,
}

impl TransitKeyInfo {
    /// Returns the numbers of the versions that the engine keeps.
    pub fn kept_versions(&self) -> std::ops::RangeInclusive<u32> {
        self.min_available_version.max(1)..=self.latest_version
    }

    /// Returns the public key of a version, or `None` if the engine doesn't show one.
    pub fn public_key(&self, version: u32) -> Option<&str> {
        self.keys[version.to_string()]["public_key"].as_str()
    }

    /// Returns the operations of the engine with which a copy of the key is tested.
    ///
    /// The engine encrypts a test message with each version. If some versions may only decrypt, the
    /// engine decrypts a test message with those. A signing key needs no operation, because it is
    /// compared by its public keys.
    fn test_operations(&self) -> &'static [&'static str] {
        if self.supports_signing {
            &[]
        } else if self.min_encryption_version > self.min_decryption_version {
            &["encrypt", "decrypt"]
        } else {
            &["encrypt"]
        }
    }

    /// Returns whether the engine keeps versions with which it no longer decrypts.
    pub fn has_retired_versions(&self) -> bool {
        self.min_decryption_version > self.min_available_version.max(1)
    }

    /// Returns whether the key was made exportable for another purpose than a backup.
    pub fn allows_only_exports(&self) -> bool {
        self.exportable && !self.allow_plaintext_backup
    }

    /// Returns whether the engine hands out a backup of the key.
    pub fn allows_backup(&self) -> bool {
        self.exportable && self.allow_plaintext_backup
    }
}

impl TransitSource {
    /// Returns the names of all keys, or `None` if the engine is empty or missing.
    pub async fn names(&self) -> Result<Option<Vec<String>>, RemoteError> {
        let path = format!("/v1/{}/keys", self.0.mount());
        let mut names = self.0.list(&path, "list the keys").await?;
        if names.is_empty() {
            return Ok(None);
        }

        // The engine lists the folder of the key with which clients wrap their imports.
        names.retain(|name| name != "import/");
        Ok(Some(names))
    }

    /// Returns the settings of a key.
    pub async fn info(&self, name: &str) -> Result<TransitKeyInfo, RemoteError> {
        data(
            &self
                .0
                .send(self.0.request(Method::GET, &["keys", name]), "read the key")
                .await?,
        )
    }

    /// Checks that the token may make the key `name` exportable, read its backup, and test the
    /// copy. Changes nothing.
    pub async fn check_rights(&self, name: &str, info: &TransitKeyInfo) -> Result<(), RemoteError> {
        let mount = self.0.mount();
        let mut needed = BTreeMap::from([
            (format!("{mount}/backup/{name}"), "read"),
            (format!("{mount}/keys/{name}/config"), "update"),
        ]);
        for operation in info.test_operations() {
            needed.insert(format!("{mount}/{operation}/{name}"), "update");
        }

        let request = Request::new(Method::POST, "/v1/sys/capabilities-self")
            .json(&json!({"paths": needed.keys().collect::<Vec<_>>()}))?;
        let granted: BTreeMap<String, Vec<String>> = match self
            .0
            .send(request, "look up the token's capabilities")
            .await
        {
            // The token may not look up its own capabilities, because it lacks Vault's default
            // policy.
            Err(RemoteError::Refused { status: 403, .. }) => {
                return self.try_rights(name, info).await;
            }
            response => data(&response?)?,
        };

        let lacking = needed.iter().find(|(path, right)| {
            granted
                .get(*path)
                .is_none_or(|granted| !missing(&[right], granted).is_empty())
        });
        if let Some((path, right)) = lacking {
            return Err(RemoteError::Unusable(format!(
                "the token's policies lack '{right}' on '{path}'"
            )));
        }
        Ok(())
    }

    /// Checks the token's rights by sending the requests that a copy needs.
    ///
    /// The requests may fail as invalid, for example because the key allows no backup yet. Vault
    /// checks the rights first and responds with 403 if one is missing, so a 400 or 500 proves that
    /// the token has the right.
    async fn try_rights(&self, name: &str, info: &TransitKeyInfo) -> Result<(), RemoteError> {
        let ignore_invalid_request = |result| match result {
            Err(RemoteError::Refused {
                status: 400 | 500, ..
            }) => Ok(()),
            result => result,
        };

        ignore_invalid_request(self.backup(name).await.map(drop))?;
        for operation in info.test_operations() {
            ignore_invalid_request(
                self.put(&[operation, name], &json!({}), operation)
                    .await
                    .map(drop),
            )?;
        }

        Ok(())
    }

    /// Returns whether each usable version of a key has its private key, or `None` if the token
    /// lacks the right to find out.
    ///
    /// A signing key that was imported into the engine may consist of public keys only. Its
    /// settings don't show that, so this function tries to sign `message` with each version.
    pub async fn has_private_keys(
        &self,
        name: &str,
        info: &TransitKeyInfo,
        message: &[u8],
    ) -> Result<Option<bool>, RemoteError> {
        if !info.imported_key || !info.supports_signing {
            return Ok(Some(true));
        }

        let first = info.min_encryption_version.max(info.min_decryption_version);
        for version in first.max(1)..=info.latest_version {
            let body = json!({"input": base64::encode(message), "key_version": version});
            match self.put(&["sign", name], &body, "sign").await {
                Err(RemoteError::Refused { status: 403, .. }) => return Ok(None),
                Err(RemoteError::Refused { message, .. }) if message.contains("private") => {
                    return Ok(Some(false));
                }
                // The version has signed, or was refused for a reason other than a missing private
                // key.
                Ok(_)
                | Err(RemoteError::Refused {
                    status: 400 | 500, ..
                }) => {}
                Err(error) => return Err(error),
            }
        }

        Ok(Some(true))
    }

    /// Allows backups and exports of a key. This can't be undone.
    pub async fn allow_backup(&self, name: &str) -> Result<(), RemoteError> {
        let settings = json!({"exportable": true, "allow_plaintext_backup": true});
        self.put(
            &["keys", name, "config"],
            &settings,
            "make the key exportable",
        )
        .await
        .map(drop)
    }

    /// Returns the backup of a key, in base64.
    pub async fn backup(&self, name: &str) -> Result<SecretString, RemoteError> {
        #[derive(Deserialize)]
        struct Backup {
            backup: SecretText,
        }

        let response = self
            .0
            .send(
                self.0.request(Method::GET, &["backup", name]),
                "read the backup",
            )
            .await?;
        Ok(data::<Backup>(&response)?.backup.0)
    }

    /// Encrypts a public `message` with a version of a key. Returns the ciphertext without its
    /// prefix.
    pub async fn encrypt(
        &self,
        name: &str,
        version: u32,
        message: &[u8],
        context: &[u8],
    ) -> Result<Vec<u8>, RemoteError> {
        let body = json!({
            "plaintext": base64::encode(message),
            "context": base64::encode(context),
            "key_version": version,
        });
        let text = data::<EncryptResponse>(&self.put(&["encrypt", name], &body, "encrypt").await?)?
            .ciphertext
            .0;

        let encoded = text.expose().strip_prefix(&format!("vault:v{version}:"));
        encoded
            .and_then(|encoded| base64::decode(encoded.as_bytes()).ok())
            .ok_or_else(|| {
                RemoteError::Malformed(format!(
                    "the response has no ciphertext of version {version}"
                ))
            })
    }

    /// Checks that a version of a key decrypts `ciphertext`, which has no prefix.
    pub async fn check_decrypts(
        &self,
        name: &str,
        version: u32,
        ciphertext: &[u8],
        context: &[u8],
    ) -> Result<(), RemoteError> {
        let body = json!({
            "ciphertext": format!("vault:v{version}:{}", base64::encode(ciphertext)),
            "context": base64::encode(context),
        });
        data::<DecryptResponse>(&self.put(&["decrypt", name], &body, "decrypt").await?).map(drop)
    }

    async fn put(
        &self,
        segments: &[&str],
        body: &Value,
        operation: &str,
    ) -> Result<RemoteResponse, RemoteError> {
        self.0
            .send(self.0.request(Method::PUT, segments).json(body)?, operation)
            .await
    }
}
