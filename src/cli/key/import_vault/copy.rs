//! Copies one key from a transit engine, and proves that the copy decrypts.

use keswick_base::name::is_valid_key_name;
use keswick_client::{Client, ClientError};
use keswick_crypto::vault::{
    BackupError, IMPORTED_VERSIONS_MAX, VaultBackup, VaultCipher, VaultKey,
};
use keswick_http_client::RemoteError;
use keswick_providers::vault::{TransitKeyInfo, TransitSource};
use keswick_wire::error::KEY_EXISTS;
use keswick_wire::transit::BackupRequest;

use super::args::ImportVaultArgs;

/// Plaintext and context of the ciphertexts that prove a copy.
const TEST_MESSAGE: &[u8] = b"kes key import-vault";

/// Why a key was not copied or not proven.
pub(super) enum CopyError {
    /// The problem concerns only this key.
    Key(String),
    /// The source or the cluster would fail for the other keys too.
    Server(String),
}

impl From<BackupError> for CopyError {
    fn from(error: BackupError) -> Self {
        Self::Key(error.to_string())
    }
}

impl From<RemoteError> for CopyError {
    fn from(error: RemoteError) -> Self {
        // Vault reports many problems of a single key with the status 500.
        match error.is_refusal() || matches!(error, RemoteError::Refused { status: 500, .. }) {
            true => Self::Key(format!("source: {error}")),
            false => Self::Server(format!("source: {error}")),
        }
    }
}

impl From<ClientError> for CopyError {
    fn from(error: ClientError) -> Self {
        match error.status() {
            // An older server takes the request for the import of a single secret, and misses the cipher.
            Some(406) => Self::Server("the server is too old to import keys from Vault".to_owned()),
            _ if error.is_refusal() => Self::Key(format!("cluster: {error}")),
            _ => Self::Server(format!("cluster: {error}")),
        }
    }
}

/// The two sides of a copy, and its options.
pub(super) struct Copier<'a> {
    pub(super) source: TransitSource,
    pub(super) cluster: &'a Client,
    pub(super) args: &'a ImportVaultArgs,
}

impl Copier<'_> {
    /// Copies the key `name`, or compares it with its earlier copy. Returns the result for the report.
    pub(super) async fn copy(&self, name: &str) -> Result<&'static str, CopyError> {
        let info = self.check_settings(name).await?;
        if !info.allows_backup() {
            // Look for obstacles in the cluster before the step that can't be undone. An earlier copy would have left the key
            // exportable, so an imported key with this name is another key.
            let settings = BackupRequest {
                is_protected: !info.deletion_allowed,
                has_retired_versions: info.has_retired_versions(),
                ..BackupRequest::default()
            };
            if self.cluster.compare_backup(name, &settings).await? {
                return Err(CopyError::Key(
                    "cluster: another imported key has this name".to_owned(),
                ));
            } else if !self.args.make_exportable {
                return Err(CopyError::Key(
                    "the key allows no backup; --make-exportable changes that permanently"
                        .to_owned(),
                ));
            }
            self.source.check_rights(name, &info).await?;
            if self.args.dry_run {
                return Ok("would be made exportable and copied");
            }
            self.source.allow_backup(name).await?;
        }
        let backup = VaultBackup::parse(self.source.backup(name).await?.expose())?;
        let key = backup.to_key(self.args.allow_convergent)?;
        let request = BackupRequest {
            backup: Some(backup.to_text()?),
            allow_convergent: self.args.allow_convergent,
            ..BackupRequest::default()
        };
        let exists = self.cluster.compare_backup(name, &request).await?;
        if self.args.dry_run {
            return Ok(if exists {
                "already copied"
            } else {
                "would be copied"
            });
        }
        let ciphertexts = self.test_ciphertexts(name, &key, &info).await?;
        if !exists {
            match self.cluster.import_backup(name, &request).await {
                // A retry of this request, or an interrupted run, may have created the key in the meantime.
                Err(error)
                    if error.is_api(400, KEY_EXISTS)
                        && self.cluster.compare_backup(name, &request).await? => {}
                imported => imported?,
            }
        }
        for (version, ciphertext) in ciphertexts {
            let problem = match self
                .cluster
                .decrypt_from_vault(name, version, &ciphertext, TEST_MESSAGE)
                .await
            {
                Ok(plaintext) if plaintext.expose() == TEST_MESSAGE => continue,
                Ok(_) => "wrong plaintext".to_owned(),
                Err(error) if error.is_refusal() => error.to_string(),
                Err(error) => return Err(error.into()),
            };
            return Err(CopyError::Key(format!(
                "the cluster has the key, but did not decrypt with version {version}: {problem}"
            )));
        }
        Ok(if exists { "already copied" } else { "copied" })
    }

    /// Returns the settings of the key at the source. Fails if they or the name rule out a copy.
    async fn check_settings(&self, name: &str) -> Result<TransitKeyInfo, CopyError> {
        if !is_valid_key_name(name) {
            return Err(CopyError::Key(
                "a name must have 1 to 80 letters, digits, '_', and inner '-' or '.'".to_owned(),
            ));
        }
        let info = self.source.info(name).await?;
        if !VaultCipher::ALL
            .iter()
            .any(|cipher| cipher.as_str() == info.kind)
        {
            Err(BackupError::Type(info.kind).into())
        } else if info.soft_deleted {
            Err(BackupError::Unsupported("that is soft-deleted").into())
        } else if info.latest_version > IMPORTED_VERSIONS_MAX {
            Err(BackupError::TooManyVersions.into())
        } else if info.convergent_encryption && !self.args.allow_convergent {
            Err(BackupError::Convergent.into())
        } else if info.auto_rotate_period > 0 {
            let hours = info.auto_rotate_period / 3600;
            Err(CopyError::Key(format!(
                "the source still rotates the key every {hours}h; set its auto_rotate_period to 0"
            )))
        } else {
            Ok(info)
        }
    }

    /// Returns a ciphertext of [`TEST_MESSAGE`] for each usable version, which the source has created or has decrypted.
    async fn test_ciphertexts(
        &self,
        name: &str,
        key: &VaultKey,
        info: &TransitKeyInfo,
    ) -> Result<Vec<(u32, Vec<u8>)>, CopyError> {
        let mut ciphertexts = Vec::new();
        for (&number, version) in key.versions.range(key.first_usable..) {
            if number >= info.min_encryption_version {
                ciphertexts.push((
                    number,
                    self.source
                        .encrypt(name, number, TEST_MESSAGE, TEST_MESSAGE)
                        .await?,
                ));
                continue;
            }
            // The source refuses to encrypt with this version.
            let ciphertext =
                key.format
                    .seal_test_message(version.key.bytes(), TEST_MESSAGE, TEST_MESSAGE);
            let ciphertext = ciphertext
                .ok_or_else(|| CopyError::Key("failed to encrypt a test message".to_owned()))?;
            self.source
                .check_decrypts(name, number, &ciphertext, TEST_MESSAGE)
                .await?;
            ciphertexts.push((number, ciphertext));
        }
        Ok(ciphertexts)
    }
}
