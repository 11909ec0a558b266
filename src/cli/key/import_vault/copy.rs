//! Copies one key from a transit engine of the [source server](crate::vault_source::Source), and
//! proves that the copy decrypts, or has the same public keys.
//!
//! The key travels as a Vault backup. If the source server allows no backup yet,
//! `--make-exportable` changes that, which cannot be undone, so all checks that are possible come
//! first. An encryption key is proven by letting the cluster decrypt a test ciphertext of each
//! version.
//!
//! [`CopyError::Single`] is an error that concerns only this key, so the other keys are still
//! copied.

use std::sync::Once;

use keswick_base::name::is_valid_key_name;
use keswick_base::text::quoting::quote;
use keswick_client::Client;
use keswick_crypto::signing::SigningKeyType;
use keswick_crypto::vault::{
    AcceptedLosses, BackupError, IMPORTED_VERSIONS_MAX, VaultBackup, VaultCipher, VaultKey,
    VaultVersions, check_signing_key,
};
use keswick_providers::vault::{TransitKeyInfo, TransitSource};
use keswick_wire::error::{KEY_EXISTS, KEY_REMOVED};
use keswick_wire::transit::BackupRequest;

use super::args::ImportVaultArgs;
use crate::terminal::output::print_note;
use crate::vault_source::{CopyError, CopyOutcome, CopyResult};

/// Plaintext and context of the ciphertexts that prove a copy.
const TEST_MESSAGE: &[u8] = b"kes key import-vault";

impl From<BackupError> for CopyError {
    fn from(error: BackupError) -> Self {
        Self::Single(error.to_string())
    }
}

/// The two sides of a copy, and its options.
pub(super) struct Copier<'a> {
    pub(super) source: TransitSource,
    pub(super) cluster: &'a Client,
    pub(super) args: &'a ImportVaultArgs,
}

impl Copier<'_> {
    /// Copies the key `name`, or compares it with its earlier copy. The remark of the outcome says
    /// why the key was skipped, or which of its uses the copy doesn't support.
    pub(super) async fn copy(&self, name: &str) -> CopyResult {
        if !is_valid_key_name(name) {
            return Err(CopyError::Single(
                "a name must have 1 to 80 letters, digits, '_', and inner '-' or '.'".to_owned(),
            ));
        }

        let info = self.source.info(name).await?;
        if info.soft_deleted {
            let reason = "it is soft-deleted at the source; an earlier copy stays usable here";
            return Ok(CopyOutcome::skipped(reason));
        }
        self.check_settings(&info)?;
        print_differences(name, &info);

        let losses = match SigningKeyType::parse(&info.kind) {
            Some(key_type) if key_type.is_rsa() => {
                Some("it only signs and verifies here; its ciphertexts and HMACs do not move")
            }
            Some(_) => Some("it only signs and verifies here; its HMACs do not move"),
            None => None,
        };
        Ok(CopyOutcome {
            status: self.copy_checked(name, info).await?,
            remark: losses.map(str::to_owned),
        })
    }

    /// Returns the features that the user has agreed to lose in a copy.
    fn accepted_losses(&self) -> AcceptedLosses {
        AcceptedLosses {
            convergence: self.args.allow_convergent,
            rsa_decryption: self.args.allow_sign_only,
        }
    }

    /// Copies a key whose settings were checked, and proves the copy. Returns the status for the
    /// report, such as "copied".
    async fn copy_checked(
        &self,
        name: &str,
        info: TransitKeyInfo,
    ) -> Result<&'static str, CopyError> {
        let is_signing_key = SigningKeyType::parse(&info.kind).is_some();

        if !info.allows_backup() {
            self.check_may_become_exportable(name, &info, is_signing_key)
                .await?;
            if self.args.dry_run {
                return Ok("would be made exportable and copied");
            }
            self.source.allow_backup(name).await?;
        }

        let backup = VaultBackup::parse(self.source.backup(name).await?.expose())?;
        let key = backup.to_key(self.accepted_losses())?;
        check_public_keys(&key, &info)?;

        let request = BackupRequest {
            backup: Some(backup.to_text()?),
            allow_convergent: self.args.allow_convergent,
            allow_sign_only: self.args.allow_sign_only,
            ..BackupRequest::default()
        };
        let was_copied_before = self
            .cluster_has_match(name, &request, is_signing_key)
            .await?;
        if !self.args.dry_run {
            let ciphertexts = self.test_ciphertexts(name, &key, &info).await?;
            if !was_copied_before {
                self.import(name, &request, is_signing_key).await?;
            }
            if is_signing_key {
                self.check_signing_copy(name, &request).await?;
            }
            self.check_decrypts(name, ciphertexts).await?;
        }

        Ok(if was_copied_before {
            "already copied"
        } else if self.args.dry_run {
            "would be copied"
        } else {
            "copied"
        })
    }

    /// Looks for all obstacles to a copy that show without a backup, because allowing backups can't
    /// be undone.
    async fn check_may_become_exportable(
        &self,
        name: &str,
        info: &TransitKeyInfo,
        is_signing_key: bool,
    ) -> Result<(), CopyError> {
        self.check_name_is_free(name, info, is_signing_key).await?;
        if !self.args.make_exportable {
            return Err(CopyError::Single(
                "the key allows no backup; --make-exportable changes that permanently".to_owned(),
            ));
        }
        self.source.check_rights(name, info).await?;
        self.check_private_keys(name, info).await
    }

    /// Imports the backup in `request`. Also succeeds if the cluster has the same key by now, which
    /// a retry or an interrupted run may have created.
    async fn import(
        &self,
        name: &str,
        request: &BackupRequest,
        is_signing_key: bool,
    ) -> Result<(), CopyError> {
        let Err(error) = self.cluster.import_backup(name, request).await else {
            return Ok(());
        };
        if error.is_api(400, KEY_EXISTS)
            && self
                .cluster_has_match(name, request, is_signing_key)
                .await?
        {
            return Ok(());
        }
        Err(error.into())
    }

    /// Proves the copy of a signing key, which has no test ciphertexts, by comparing it with the
    /// backup in `request`.
    async fn check_signing_copy(
        &self,
        name: &str,
        request: &BackupRequest,
    ) -> Result<(), CopyError> {
        let is_signing_key = true;
        if self
            .cluster_has_match(name, request, is_signing_key)
            .await?
        {
            return Ok(());
        }
        Err(CopyError::Single(
            "the key was removed from the cluster during the copy".to_owned(),
        ))
    }

    /// Checks that the cluster could import the key `name`, which allows no backup yet.
    async fn check_name_is_free(
        &self,
        name: &str,
        info: &TransitKeyInfo,
        is_signing_key: bool,
    ) -> Result<(), CopyError> {
        // There is no backup to send yet. Without one, the cluster checks only that it could import
        // a key with these two settings, and any imported key of this name is a match.
        let settings = BackupRequest {
            is_protected: !info.deletion_allowed,
            has_retired_versions: info.has_retired_versions(),
            ..BackupRequest::default()
        };

        // A match can't be an earlier copy of this key, because copying needs a backup.
        let is_name_taken = self
            .cluster_has_match(name, &settings, is_signing_key)
            .await?;
        if is_name_taken {
            return Err(CopyError::Single(
                "cluster: another imported key has this name".to_owned(),
            ));
        }
        Ok(())
    }

    /// Compares `request` with the cluster, without changing anything. Returns `true` if the
    /// cluster has a matching key `name`, and `false` if it could import one. Fails if it has a
    /// different key, has removed the key, or could not import this one.
    async fn cluster_has_match(
        &self,
        name: &str,
        request: &BackupRequest,
        is_signing_key: bool,
    ) -> Result<bool, CopyError> {
        match self
            .cluster
            .compare_backup(name, request, is_signing_key)
            .await
        {
            Err(error) if error.is_api(404, KEY_REMOVED) => {
                if self.args.source.include_removed {
                    Ok(false)
                } else {
                    Err(CopyError::Removed)
                }
            }
            // A server that can't import signing keys may still import the encryption keys.
            Err(error) if is_signing_key && error.status() == Some(501) => {
                Err(CopyError::Single(format!("cluster: {error}")))
            }
            result => Ok(result?),
        }
    }

    /// Checks that the cluster decrypts the test ciphertext of each version of the key `name`.
    async fn check_decrypts(
        &self,
        name: &str,
        ciphertexts: Vec<(u32, Vec<u8>)>,
    ) -> Result<(), CopyError> {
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
            return Err(CopyError::Single(format!(
                "the cluster has the key, but did not decrypt with version {version}: {problem}. \
                 'kes key info' shows whether that version is disabled"
            )));
        }
        Ok(())
    }

    /// Checks that no version is only a public key, before the key becomes exportable for good. If
    /// the Vault token lacks the right to find that out by signing, only prints a note.
    async fn check_private_keys(&self, name: &str, info: &TransitKeyInfo) -> Result<(), CopyError> {
        let has_private_keys = self
            .source
            .has_private_keys(name, info, TEST_MESSAGE)
            .await?;
        if has_private_keys.is_none() {
            print_note(&format!(
                "{} cannot be copied if a version has no private key; to check that in advance, \
                 let the token sign with it",
                quote(name)
            ));
        }

        match has_private_keys {
            Some(false) => {
                Err(BackupError::Unsupported("with a version that has no private key").into())
            }
            _ => Ok(()),
        }
    }

    /// Fails if the settings of a key at the source server rule out a copy.
    fn check_settings(&self, info: &TransitKeyInfo) -> Result<(), CopyError> {
        if let Some(key_type) = SigningKeyType::parse(&info.kind) {
            check_signing_key(
                key_type,
                info.derived,
                info.kept_versions(),
                self.accepted_losses(),
            )?;
        } else if !VaultCipher::ALL
            .iter()
            .any(|cipher| cipher.as_str() == info.kind)
        {
            return Err(BackupError::Type(info.kind.clone()).into());
        }

        if info.latest_version > IMPORTED_VERSIONS_MAX {
            Err(BackupError::TooManyVersions.into())
        } else if info.convergent_encryption && !self.args.allow_convergent {
            Err(BackupError::Convergent.into())
        } else if info.auto_rotate_period > 0 {
            let hours = info.auto_rotate_period / 3600;
            Err(CopyError::Single(format!(
                "the source still rotates the key every {hours}h; set its auto_rotate_period to 0"
            )))
        } else {
            Ok(())
        }
    }

    /// Returns a ciphertext of [`TEST_MESSAGE`] for each usable version. The source server has
    /// created or decrypted each of them, so they are valid for the original key. A signing key has
    /// none.
    async fn test_ciphertexts(
        &self,
        name: &str,
        key: &VaultKey,
        info: &TransitKeyInfo,
    ) -> Result<Vec<(u32, Vec<u8>)>, CopyError> {
        let mut ciphertexts = Vec::new();
        let VaultVersions::Encryption(format, versions) = &key.versions else {
            return Ok(ciphertexts);
        };

        for (&number, version) in versions.range(key.first_usable..) {
            if number >= info.min_encryption_version {
                ciphertexts.push((
                    number,
                    self.source
                        .encrypt(name, number, TEST_MESSAGE, TEST_MESSAGE)
                        .await?,
                ));
                continue;
            }

            // The source server refuses to encrypt with this old version. So encrypt here, with the
            // key from the backup, and let the source server confirm the ciphertext by decrypting
            // it.
            let ciphertext = format
                .seal_test_message(version.key.bytes(), TEST_MESSAGE, TEST_MESSAGE)
                .ok_or_else(|| CopyError::Single("failed to encrypt a test message".to_owned()))?;
            self.source
                .check_decrypts(name, number, &ciphertext, TEST_MESSAGE)
                .await?;
            ciphertexts.push((number, ciphertext));
        }

        Ok(ciphertexts)
    }
}

/// Prints the ways in which clients may use the key `name` only at the source server.
fn print_differences(name: &str, info: &TransitKeyInfo) {
    static HASH_NOTE: Once = Once::new();

    let name = quote(name);
    if info.allows_only_exports() {
        print_note(&format!(
            "{name} is already exportable, but the cluster exports no secret keys. If Ceph reads \
             objects that way, they become unreadable; see deploy/from-vault.md"
        ));
    }

    let Some(key_type) = SigningKeyType::parse(&info.kind) else {
        return;
    };
    if info.min_encryption_version > 1 {
        print_note(&format!(
            "min_encryption_version of {name} is not copied: every enabled version can sign"
        ));
    }
    // The note concerns only the key types that sign a digest, and is printed once for all keys.
    if key_type.default_hash().is_some() {
        HASH_NOTE.call_once(|| {
            print_note(
                "HashiCorp Vault ignores the field 'algorithm' of a request to sign. If a client \
                 has sent it, verify those signatures with sha2-256",
            );
        });
    }
}

/// Checks that the private keys in the backup of a signing key have the public keys that the source
/// server shows to its clients.
fn check_public_keys(key: &VaultKey, info: &TransitKeyInfo) -> Result<(), CopyError> {
    let VaultVersions::Signing(versions) = &key.versions else {
        return Ok(());
    };

    for (&number, version) in versions.range(key.first_usable..) {
        if info.public_key(number).map(str::trim) != Some(version.public_key.to_vault_text().trim())
        {
            return Err(CopyError::Single(format!(
                "source: version {number} of the backup does not have the public key that the \
                 source shows"
            )));
        }
    }
    Ok(())
}
