//! Reads the backup of a key from the transit engine of Vault or OpenBao, in order to import it.
//!
//! A backup is unencrypted JSON in base64, so no error quotes it. It lists the key's versions
//! twice: `policy.keys` has those that Vault currently uses, and `archived_keys` has all that were
//! not *trimmed*, which is Vault's term for deleting old versions. [`VaultBackup::parse`] merges
//! the two lists, and [`VaultBackup::to_key`] validates and decodes the result.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use keswick_base::clock::Timestamp;
use keswick_base::limits::SIGNING_KEY_VERSIONS_MAX;
use keswick_base::secret::{Key256, SecretString};
use keswick_base::text::base64;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use super::format::{Derivation, VaultCipher, VaultFormat};
use crate::any_key::AnyVersion;
use crate::cipher::SecretKey;
use crate::hmac::{self, HmacKey};
use crate::key_version::KeyVersion;
use crate::signing::{Algorithm, SigningKeyType, SigningKeyVersion};
use crate::vault::key_pairs::{self, Decimal, RsaKey};
use crate::version_mark::FIRST_VERSION;

/// Highest version number of an imported key. All versions must fit into one Raft log entry.
pub const IMPORTED_VERSIONS_MAX: u32 = 3000;

/// Maximum number of JSON objects and arrays in a backup. It lists each version twice, and the rest
/// is a generous margin.
const BRACKETS_MAX: usize = 10 * IMPORTED_VERSIONS_MAX as usize;

/// Maximum number of kept versions of an imported RSA or ML-DSA key. They must fit into one request
/// and one Raft log entry.
const LARGE_VERSIONS_MAX: u32 = 100;

const NANOS_PER_HOUR: u64 = 3600 * 1_000_000_000;

/// Why a backup can't be imported.
#[derive(thiserror::Error, Clone, PartialEq, Eq, Debug)]
pub enum BackupError {
    /// The text is not a backup.
    #[error("the backup is damaged, or is not the field 'backup' of a response to 'backup/NAME'")]
    Malformed,
    /// The version with this number is missing, has a wrong length, or differs between the two
    /// lists of the backup.
    #[error("the backup is damaged: version {0} is missing or invalid")]
    Version(u32),
    /// The key has this type, which is not supported.
    #[error(
        "keys of the type {0} cannot be imported; supported are AES-GCM, ChaCha20, XChaCha20, \
         ECDSA, Ed25519, RSA and ML-DSA"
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
        "the key uses convergent encryption, but new ciphertexts of equal data would differ, so \
         lookups by ciphertext would miss; to import it anyway, use --allow-convergent, or \
         'allow_convergent' in the API"
    )]
    Convergent,
    /// A signing key has more versions than this limit.
    #[error("a signing key of this type with more than {0} versions cannot be imported")]
    TooManySigningVersions(u32),
    /// The key is an RSA key, and the user has not accepted the consequence.
    #[error(
        "an RSA key only signs and verifies here, so data that was encrypted with it would stay \
         unreadable; to import it anyway, use --allow-sign-only, or 'allow_sign_only' in the API"
    )]
    SignOnly,
}

/// The abilities that a key may lose in an import, because the user has accepted that.
#[derive(Clone, Copy, Default)]
pub struct AcceptedLosses {
    /// Whether a convergent key may be imported, although its new ciphertexts are not convergent.
    pub convergence: bool,
    /// Whether an RSA key may be imported, although it no longer decrypts.
    pub rsa_decryption: bool,
}

/// Checks the settings of a signing key, which Vault also shows without a backup. `kept` are its
/// version numbers.
///
/// # Errors
///
/// [`BackupError`] if the key can't be imported.
pub fn check_signing_key(
    key_type: SigningKeyType,
    is_derived: bool,
    kept: RangeInclusive<u32>,
    accepted: AcceptedLosses,
) -> Result<(), BackupError> {
    let is_large = matches!(
        Algorithm::of(key_type),
        Algorithm::Rsa(_) | Algorithm::MlDsa(..)
    );

    if is_derived {
        Err(BackupError::Unsupported(
            "that derives signing keys from a context",
        ))
    } else if *kept.end() > SIGNING_KEY_VERSIONS_MAX {
        Err(BackupError::TooManySigningVersions(
            SIGNING_KEY_VERSIONS_MAX,
        ))
    } else if is_large && kept.end().saturating_sub(*kept.start()) >= LARGE_VERSIONS_MAX {
        Err(BackupError::TooManySigningVersions(LARGE_VERSIONS_MAX))
    } else if key_type.is_rsa() && !accepted.rsa_decryption {
        Err(BackupError::SignOnly)
    } else {
        Ok(())
    }
}

/// The parts of a backup that an import needs.
#[derive(Serialize, Deserialize)]
pub struct VaultBackup {
    policy: Settings,
    archived_keys: Archive,
}

/// The settings of a key, which Vault calls its policy.
#[derive(Serialize, Deserialize)]
struct Settings {
    /// Vault's number for the type of the key.
    #[serde(rename = "type")]
    kind: u32,
    /// The versions that can decrypt. Parsing moves them to the archive.
    keys: BTreeMap<u32, Entry>,
    derived: bool,
    /// Vault's number for the key derivation function.
    kdf: u32,
    convergent_encryption: bool,
    latest_version: u32,
    min_decryption_version: u32,
    deletion_allowed: bool,
    /// Version of the scheme for convergent encryption. The current scheme is 3. Vault writes -1
    /// if each key version names its own scheme, which is then at least 3.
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

/// All kept versions, starting with the number `min_available_version`. That is 0 for a key that
/// was never trimmed.
#[derive(Serialize, Deserialize)]
struct Archive {
    keys: Vec<Entry>,
}

/// One version of a key.
#[derive(Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
struct Entry {
    key: Option<String>,
    hmac_key: Option<String>,
    time: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    ec_d: Option<Decimal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ec_x: Option<Decimal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ec_y: Option<Decimal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rsa_key: Option<RsaKey>,
}

/// The validated content of a backup.
pub struct VaultKey {
    /// The versions that were not trimmed.
    pub versions: VaultVersions,
    /// The numbers of those versions. Never empty.
    pub kept: RangeInclusive<u32>,
    /// Number of the oldest version that may decrypt or verify.
    pub first_usable: u32,
    /// Hours between automatic rotations, or `None` if there are none.
    pub rotate_every: Option<u32>,
    /// Whether the key may be deleted.
    pub deletion_allowed: bool,
}

/// The versions in a backup, by number.
pub enum VaultVersions {
    /// The versions of an encryption key, and the properties that they share.
    Encryption(VaultFormat, BTreeMap<u32, KeyVersion>),
    /// The versions of a signing key.
    Signing(BTreeMap<u32, SigningKeyVersion>),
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

        // Count first, because a parsed entry takes many times the size of its text. Every entry
        // opens a bracket.
        let brackets = json.iter().filter(|byte| matches!(byte, b'{' | b'['));
        if brackets.count() > BRACKETS_MAX {
            return Err(BackupError::TooManyVersions);
        }

        let mut backup: Self = serde_json::from_slice(&json).map_err(|_| BackupError::Malformed)?;
        // Prefer the entries that Vault uses, because the archived entry of an old key may lack its
        // HMAC key.
        for (number, entry) in std::mem::take(&mut backup.policy.keys) {
            let archived = backup
                .index_of(number)
                .and_then(|index| backup.archived_keys.keys.get_mut(index))
                .ok_or(BackupError::Version(number))?;
            // Both entries must have the same key. But an archived entry has no secret at all if
            // the private key was imported into Vault after its public key.
            if archived.has_secret() && archived.key != entry.key {
                return Err(BackupError::Version(number));
            }
            *archived = entry;
        }

        Ok(backup)
    }

    /// Encodes the backup for [`Self::parse`]. The result has about a quarter of the original size.
    ///
    /// # Errors
    ///
    /// [`BackupError::Malformed`] if a field is unusually long.
    pub fn to_text(&self) -> Result<SecretString, BackupError> {
        // Upper bounds for the JSON of one version. Key pairs are much larger than secret keys.
        let is_signing_key = self.policy.signing_type().is_some();
        let version_bytes = if is_signing_key { 6 * 1024 } else { 256 };

        // Use a buffer that can't grow, because growing would leave copies of the keys in memory.
        let settings_bytes = 1024;
        let capacity = settings_bytes + version_bytes * self.archived_keys.keys.len();
        let mut json = Zeroizing::new(vec![0; capacity]);

        // Writing to a slice shrinks the slice to its unused part.
        let mut unused = json.as_mut_slice();
        serde_json::to_writer(&mut unused, self).map_err(|_| BackupError::Malformed)?;
        let length = capacity - unused.len();
        Ok(SecretString::new(base64::encode(&json[..length])))
    }

    /// Validates the backup and decodes its versions.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if the key is damaged or not supported.
    pub fn to_key(&self, accepted: AcceptedLosses) -> Result<VaultKey, BackupError> {
        let settings = &self.policy;
        let kept = settings.min_available_version.max(FIRST_VERSION)..=settings.latest_version;
        let versions = if let Some(key_type) = settings.signing_type() {
            settings.check()?;
            check_signing_key(key_type, settings.derived, kept.clone(), accepted)?;

            let mut entries = kept.clone().filter_map(|number| self.entry(number));
            if entries.any(|entry| !entry.has_secret()) {
                return Err(BackupError::Unsupported(
                    "with a version that has no private key",
                ));
            }
            VaultVersions::Signing(
                self.decode_all(kept.clone(), |entry| entry.decode_signing(key_type))?,
            )
        } else {
            let format = settings.format()?;
            settings.check()?;
            if settings.convergent_encryption && !accepted.convergence {
                return Err(BackupError::Convergent);
            }
            VaultVersions::Encryption(
                format,
                self.decode_all(kept.clone(), |entry| entry.decode(format))?,
            )
        };

        let first_usable = settings.min_decryption_version.max(*kept.start());
        if first_usable > settings.latest_version {
            return Err(BackupError::Version(first_usable));
        }

        let hours = u32::try_from(settings.auto_rotate_period / NANOS_PER_HOUR).unwrap_or(u32::MAX);
        Ok(VaultKey {
            versions,
            kept,
            first_usable,
            rotate_every: (settings.auto_rotate_period > 0).then_some(hours.max(1)),
            deletion_allowed: settings.deletion_allowed,
        })
    }

    fn decode_all<V>(
        &self,
        numbers: RangeInclusive<u32>,
        decode: impl Fn(&Entry) -> Option<V>,
    ) -> Result<BTreeMap<u32, V>, BackupError> {
        let mut versions = BTreeMap::new();
        for number in numbers {
            let version = self
                .entry(number)
                .and_then(&decode)
                .ok_or(BackupError::Version(number))?;
            versions.insert(number, version);
        }
        Ok(versions)
    }

    fn entry(&self, number: u32) -> Option<&Entry> {
        self.archived_keys.keys.get(self.index_of(number)?)
    }

    /// Returns the index of a version in the archive, or `None` if the key can't have that version.
    fn index_of(&self, number: u32) -> Option<usize> {
        if number > self.policy.latest_version {
            return None;
        }
        let index = number.checked_sub(self.policy.min_available_version)?;
        usize::try_from(index).ok()
    }
}

impl Settings {
    fn is_from_openbao(&self) -> bool {
        self.soft_deleted.is_some()
    }

    /// Returns the type of a signing key, or `None` for any other key.
    fn signing_type(&self) -> Option<SigningKeyType> {
        Some(match self.kind {
            1 => SigningKeyType::P256,
            6 => SigningKeyType::P384,
            7 => SigningKeyType::P521,
            2 => SigningKeyType::Ed25519,
            3 => SigningKeyType::Rsa2048,
            9 => SigningKeyType::Rsa3072,
            4 => SigningKeyType::Rsa4096,
            // In Vault, the following numbers stand for other types.
            12 if self.is_from_openbao() => SigningKeyType::MlDsa44,
            13 if self.is_from_openbao() => SigningKeyType::MlDsa65,
            14 if self.is_from_openbao() => SigningKeyType::MlDsa87,
            _ => return None,
        })
    }

    /// Returns the ciphertext format of an encryption key. Fails for any other type of key.
    fn format(&self) -> Result<VaultFormat, BackupError> {
        let unsupported = |name: &str| Err(BackupError::Type(name.to_owned()));
        if self.key_size != 0 {
            return unsupported("hmac");
        }

        let cipher = match self.kind {
            0 => VaultCipher::Aes256,
            5 => VaultCipher::ChaCha20,
            8 => VaultCipher::Aes128,
            // In Vault, this number stands for an HMAC key.
            11 if self.is_from_openbao() => VaultCipher::XChaCha20,
            number => return unsupported(&number.to_string()),
        };

        let derivation = match (self.derived, self.kdf) {
            (false, _) => Derivation::None,
            (true, 0) => Derivation::Counter,
            (true, 1) => Derivation::Hkdf,
            (true, _) => return Err(BackupError::Unsupported("with an unknown key derivation")),
        };

        Ok(VaultFormat {
            cipher,
            derivation,
            last_version: self.latest_version,
        })
    }

    /// Rejects the settings that rule out an import for every type of key.
    fn check(&self) -> Result<(), BackupError> {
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
            Ok(())
        }
    }
}

impl Entry {
    fn has_secret(&self) -> bool {
        self.key.as_ref().is_some_and(|key| !key.is_empty())
            || self.ec_d.is_some()
            || self.rsa_key.is_some()
    }

    /// Decodes the version of a signing key. Returns `None` if a field is invalid.
    fn decode_signing(&self, key_type: SigningKeyType) -> Option<SigningKeyVersion> {
        let seed = Zeroizing::new(
            base64::decode(self.key.as_deref().unwrap_or_default().as_bytes()).ok()?,
        );
        let key = key_pairs::private_key(
            key_type,
            &seed,
            [&self.ec_d, &self.ec_x, &self.ec_y],
            self.rsa_key.as_ref(),
        )?;
        SigningKeyVersion::new(key_type, &key, Timestamp::parse_rfc3339(&self.time)?)
    }

    /// Decodes the version. Returns `None` if a field is invalid.
    fn decode(&self, format: VaultFormat) -> Option<KeyVersion> {
        // Decodes a key of `length` bytes, and pads it with zeros to 256 bits.
        let decode = |text: &String, length: usize| {
            let bytes = Zeroizing::new(base64::decode(text.as_bytes()).ok()?);
            let mut padded = Zeroizing::new([0; 32]);
            (bytes.len() == length).then(|| {
                padded[..length].copy_from_slice(&bytes);
                Key256::from(&*padded)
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
    /// Returns version `number`, or `None` if the backup doesn't have it.
    pub fn version(&self, number: u32) -> Option<AnyVersion> {
        match &self.versions {
            VaultVersions::Encryption(_, versions) => {
                versions.get(&number).cloned().map(AnyVersion::Encryption)
            }
            VaultVersions::Signing(versions) => {
                versions.get(&number).cloned().map(AnyVersion::Signing)
            }
        }
    }

    /// Returns version 1 with `creator`, or a placeholder if that version was trimmed. Returns
    /// `None` only for a key without versions.
    ///
    /// Every key of ours needs a version 1, so the placeholder is derived from the oldest version
    /// that was kept. It is the same in every import, so that a merge of snapshots recognizes the
    /// key.
    pub fn first_version(&self, creator: &str) -> Option<AnyVersion> {
        let mut first = self.version(*self.kept.start())?;
        let is_trimmed = !self.kept.contains(&FIRST_VERSION);

        match &mut first {
            AnyVersion::Encryption(version) => {
                if is_trimmed {
                    let derive = |purpose: &[u8]| {
                        Key256::from(&*hmac::sum_with(&version.key.bytes()[..], purpose))
                    };
                    version.hmac = Some(HmacKey::new(derive(b"kes trimmed hmac")));
                    version.key = SecretKey::from_vault(
                        version.key.vault_format()?,
                        derive(b"kes trimmed key"),
                    );
                }
                version.created_by = creator.to_owned();
            }
            AnyVersion::Signing(version) => {
                if is_trimmed {
                    *version = version.without_private_key();
                }
                version.created_by = creator.to_owned();
            }
        }

        Some(first)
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
