//! Requests about keys from the transit engine of Vault.

use keswick_base::secret::SecretBytes;
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::routes;
use keswick_wire::transit::{
    BackupRequest, COMPARE_BACKUP_QUERY, COMPARE_SIGNING_BACKUP_QUERY, IMPORT_BACKUP_QUERY,
    TransitQuery,
};
use keswick_wire::{request, response};

use crate::transport::Call;
use crate::{Client, ClientError, RESPONSE_BYTES_MAX, post};

impl Client {
    /// Creates the key `name` from a backup.
    pub async fn import_backup(
        &self,
        name: &str,
        backup: &BackupRequest,
    ) -> Result<(), ClientError> {
        self.send_expecting_success(vault_call(
            routes::KEY_IMPORT,
            name,
            IMPORT_BACKUP_QUERY,
            backup.encode(),
        )?)
        .await
    }

    /// Returns whether the key `name` exists. Fails if it differs from the backup, or if the server
    /// can't import it.
    pub async fn compare_backup(
        &self,
        name: &str,
        backup: &BackupRequest,
        is_signing_key: bool,
    ) -> Result<bool, ClientError> {
        let query = if is_signing_key {
            COMPARE_SIGNING_BACKUP_QUERY
        } else {
            COMPARE_BACKUP_QUERY
        };

        match self
            .send_expecting_success(vault_call(
                routes::KEY_IMPORT,
                name,
                query,
                backup.encode(),
            )?)
            .await
        {
            Err(error) if error.is_api(404, KEY_NOT_FOUND) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Returns the mounts of the transit API. Fails if that API is not served at this address.
    pub async fn transit_mounts(&self) -> Result<Vec<String>, ClientError> {
        self.get(
            "/v1/sys/mounts",
            RESPONSE_BYTES_MAX,
            keswick_wire::transit::parse_mounts,
        )
        .await
    }

    /// Decrypts a ciphertext of Vault, which had `version` in its prefix.
    pub async fn decrypt_from_vault(
        &self,
        name: &str,
        version: u32,
        ciphertext: &[u8],
        context: &[u8],
    ) -> Result<SecretBytes, ClientError> {
        let query = TransitQuery {
            version,
            context_bytes: context.len().try_into().unwrap_or(u32::MAX),
        };
        let call = vault_call(
            routes::KEY_DECRYPT,
            name,
            &query.to_string(),
            request::decrypt(ciphertext, context),
        )?;

        self.send_and_parse(&call, RESPONSE_BYTES_MAX, response::parse_plaintext)
            .await
    }
}

/// Builds a request with `query` for the key `name`, which may have dots as in Vault.
fn vault_call(route: &str, name: &str, query: &str, body: Vec<u8>) -> Result<Call, ClientError> {
    let mut call = post(route, name, body)?;
    call.path = format!("{}?{query}", call.path);
    call.allows_dotted_name = true;
    Ok(call)
}
