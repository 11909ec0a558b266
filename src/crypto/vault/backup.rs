//! Reads the backup of a transit key, which is unencrypted JSON in base64. No error quotes the backup.

use std::collections::BTreeMap;

use keswick_base::clock::Timestamp;
use keswick_base::secret::{Key256, SecretString};
use keswick_base::text::base64;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use super::format::{Derivation, VaultCipher, VaultFormat};
use crate::cipher::SecretKey;
use crate::hmac::{self, HmacKey};
use crate::key_version::KeyVersion;
use crate::version_mark::FIRST_VERSION;

/// Highest version number of an imported key. All versions must fit into one Raft log entry.
pub const IMPORTED_VERSIONS_MAX: u32 = 3000;

/// Maximum number of JSON objects and arrays in a backup. It lists each version twice, and the rest is a generous margin.
const BRACKETS_MAX: usize = 10 * IMPORTED_VERSIONS_MAX as usize;

const NANOS_PER_HOUR: u64 = 3600 * 1_000_000_000;

/// Why a backup can't be imported.
#[derive(thiserror::Error, Clone, PartialEq, Eq, Debug)]
pub enum BackupError {
    /// The text is not a backup.
    #[error("the backup is damaged, or is not the field 'backup' of a response to 'backup/NAME'")]
    Malformed,
    /// The version with this number is missing, has a wrong length, or differs between the two lists of the backup.
    #[error("the backup is damaged: version {0} is missing or invalid")]
    Version(u32),
    /// The key has this type, which is not a supported cipher.
    #[error(
        "keys of the type {0} cannot be imported; supported are AES-GCM, ChaCha20 and XChaCha20"
    )]
    Type(String),
    /// The key has this unsupported property.
    #[error("a key {0} cannot be imported")]
    Unsupported(&'static str),
    /// The key has too many versions.
    #[error("a key with more than {IMPORTED_VERSIONS_MAX} versions cannot be imported")]
    TooManyVersions,
    /// The key is convergent, and the user has not accepted the consequence.
    #[error(
        "the key uses convergent encryption, but new ciphertexts of equal data would differ, so lookups by ciphertext \
         would miss; to import it anyway, use --allow-convergent, or 'allow_convergent' in the API"
    )]
    Convergent,
}

/// The parts of a backup that an import needs.
#[derive(Serialize, Deserialize)]
pub struct VaultBackup {
    policy: Settings,
    archived_keys: Archive,
}

#[derive(Serialize, Deserialize)]
struct Settings {
    #[serde(rename = "type")]
    kind: u32,
    /// The versions that can decrypt. Parsing moves them to the archive.
    keys: BTreeMap<u32, Entry>,
    derived: bool,
    kdf: u32,
    convergent_encryption: bool,
    latest_version: u32,
    min_decryption_version: u32,
    deletion_allowed: bool,
    #[serde(default)]
    convergent_version: i32,
    #[serde(default)]
    min_available_version: u32,
    /// Interval of automatic rotations, in nanoseconds.
    #[serde(default)]
    auto_rotate_period: u64,
    #[serde(default)]
    version_template: String,
    /// Only HMAC keys have a size.
    #[serde(default)]
    key_size: u32,
    /// Only OpenBao has this field.
    soft_deleted: Option<bool>,
}

/// All kept versions, starting with the number `min_available_version`. That is 0 for a key that was never trimmed.
#[derive(Serialize, Deserialize)]
struct Archive {
    keys: Vec<Entry>,
}

#[derive(Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
struct Entry {
    key: Option<String>,
    hmac_key: Option<String>,
    time: String,
}

/// The validated content of a backup.
pub struct VaultKey {
    /// The properties of all versions.
    pub format: VaultFormat,
    /// The versions that were not trimmed, by number. Never empty.
    pub versions: BTreeMap<u32, KeyVersion>,
    /// Number of the oldest version that may decrypt.
    pub first_usable: u32,
    /// Hours between automatic rotations, or `None` if there are none.
    pub rotate_every: Option<u32>,
    /// Whether the key may be deleted.
    pub deletion_allowed: bool,
}

impl VaultBackup {
    /// Parses the base64 text of a backup.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if `text` is not a backup, or contradicts itself.
    pub fn parse(text: &str) -> Result<Self, BackupError> {
        let json = base64::decode(text.trim().as_bytes()).map_err(|_| BackupError::Malformed)?;
        let json = Zeroizing::new(json);
        // Count first, because a parsed entry takes many times the size of its text. Every entry opens a bracket.
        let brackets = json.iter().filter(|byte| matches!(byte, b'{' | b'['));
        if brackets.count() > BRACKETS_MAX {
            return Err(BackupError::TooManyVersions);
        }
        let mut backup: Self = serde_json::from_slice(&json).map_err(|_| BackupError::Malformed)?;
        // Prefer the entries that Vault uses, because the archived entry of an old key may lack its HMAC key.
        for (number, entry) in std::mem::take(&mut backup.policy.keys) {
            let archived = backup
                .index_of(number)
                .and_then(|index| backup.archived_keys.keys.get_mut(index));
            let archived = archived.filter(|archived| archived.key == entry.key);
            *archived.ok_or(BackupError::Version(number))? = entry;
        }
        Ok(backup)
    }

    /// Encodes the backup for [`Self::parse`]. The result has about a quarter of the original size.
    ///
    /// # Errors
    ///
    /// [`BackupError::Malformed`] if a field is unusually long.
    pub fn to_text(&self) -> Result<SecretString, BackupError> {
        // Use a buffer that can't grow, because growing would leave copies of the keys in memory.
        let mut json = Zeroizing::new(vec![0; 1024 + 256 * self.archived_keys.keys.len()]);
        let mut unused = json.as_mut_slice();
        serde_json::to_writer(&mut unused, self).map_err(|_| BackupError::Malformed)?;
        let unused = unused.len();
        Ok(SecretString::new(base64::encode(
            &json[..json.len() - unused],
        )))
    }

    /// Validates the backup and decodes its versions.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the key is damaged or not supported.
    pub fn to_key(&self, allow_convergent: bool) -> Result<VaultKey, BackupError> {
        let (settings, format) = (&self.policy, self.policy.format()?);
        if settings.convergent_encryption && !allow_convergent {
            return Err(BackupError::Convergent);
        }
        let oldest = settings.min_available_version.max(FIRST_VERSION);
        let first_usable = settings.min_decryption_version.max(oldest);
        if first_usable > format.last_version {
            return Err(BackupError::Version(first_usable));
        }
        let versions = (oldest..=format.last_version).map(|number| {
            let entry = self
                .index_of(number)
                .and_then(|index| self.archived_keys.keys.get(index));
            Ok((
                number,
                entry
                    .and_then(|entry| entry.decode(format))
                    .ok_or(BackupError::Version(number))?,
            ))
        });
        let hours = u32::try_from(settings.auto_rotate_period / NANOS_PER_HOUR).unwrap_or(u32::MAX);
        Ok(VaultKey {
            format,
            versions: versions.collect::<Result<_, _>>()?,
            first_usable,
            rotate_every: (settings.auto_rotate_period > 0).then_some(hours.max(1)),
            deletion_allowed: settings.deletion_allowed,
        })
    }

    /// Returns the index of a version in the archive, or `None` if the key can't have that version.
    fn index_of(&self, number: u32) -> Option<usize> {
        let index = number.checked_sub(self.policy.min_available_version)?;
        usize::try_from(index)
            .ok()
            .filter(|_| number <= self.policy.latest_version)
    }
}

impl Settings {
    fn format(&self) -> Result<VaultFormat, BackupError> {
        let unsupported = |name: &str| Err(BackupError::Type(name.to_owned()));
        let cipher = match self.kind {
            _ if self.key_size != 0 => return unsupported("hmac"),
            0 => VaultCipher::Aes256,
            5 => VaultCipher::ChaCha20,
            8 => VaultCipher::Aes128,
            // In Vault, this number stands for an HMAC key.
            11 if self.soft_deleted.is_some() => VaultCipher::XChaCha20,
            1 | 6 | 7 => return unsupported("ecdsa"),
            2 => return unsupported("ed25519"),
            3 | 4 | 9 => return unsupported("rsa"),
            number => return unsupported(&number.to_string()),
        };
        let derivation = match (self.derived, self.kdf) {
            (false, _) => Derivation::None,
            (true, 0) => Derivation::Counter,
            (true, 1) => Derivation::Hkdf,
            (true, _) => return Err(BackupError::Unsupported("with an unknown key derivation")),
        };
        if self.soft_deleted == Some(true) {
            Err(BackupError::Unsupported("that is soft-deleted"))
        } else if !matches!(&*self.version_template, "" | "vault:v{{version}}:") {
            Err(BackupError::Unsupported("with its own ciphertext prefix"))
        } else if self.convergent_encryption && !matches!(self.convergent_version, -1 | 3) {
            Err(BackupError::Unsupported(
                "with an old scheme of convergent encryption",
            ))
        } else if self.latest_version > IMPORTED_VERSIONS_MAX {
            Err(BackupError::TooManyVersions)
        } else {
            Ok(VaultFormat {
                cipher,
                derivation,
                last_version: self.latest_version,
            })
        }
    }
}

impl Entry {
    /// Decodes the version. Returns `None` if a field is invalid.
    fn decode(&self, format: VaultFormat) -> Option<KeyVersion> {
        let decode = |text: &String, length: usize| {
            let (bytes, mut padded) = (
                Zeroizing::new(base64::decode(text.as_bytes()).ok()?),
                Zeroizing::new([0; 32]),
            );
            (bytes.len() == length).then(|| {
                padded[..length].copy_from_slice(&bytes);
                Key256::new(*padded)
            })
        };
        Some(KeyVersion {
            key: SecretKey::from_vault(
                format,
                decode(self.key.as_ref()?, format.cipher.key_bytes())?,
            ),
            hmac: match &self.hmac_key {
                Some(text) => Some(HmacKey::new(decode(text, 32)?)),
                None => None,
            },
            created_at: Timestamp::parse_rfc3339(&self.time)?,
            created_by: String::new(),
        })
    }
}

impl VaultKey {
    /// Returns version 1, or a placeholder if that version was trimmed. Returns `None` only for a key without versions.
    ///
    /// The placeholder is the same in every import, so that a merge of snapshots recognizes the key.
    pub fn first_version(&self) -> Option<KeyVersion> {
        let (number, oldest) = self.versions.first_key_value()?;
        let derive = |purpose: &[u8]| hmac::sum_with(&oldest.key.bytes()[..], purpose);
        Some(match *number {
            FIRST_VERSION => oldest.clone(),
            _ => KeyVersion {
                key: SecretKey::from_vault(self.format, derive(b"kes trimmed key")),
                hmac: Some(HmacKey::new(derive(b"kes trimmed hmac"))),
                ..oldest.clone()
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_counted_before_they_are_parsed() {
        let truncated = format!(
            r#"{{"archived_keys":{{"keys":[{}"#,
            r#"["a","a","a"],"#.repeat(BRACKETS_MAX)
        );
        let parsed = VaultBackup::parse(&base64::encode(truncated.as_bytes()));
        assert_eq!(parsed.err(), Some(BackupError::TooManyVersions));
    }
}
