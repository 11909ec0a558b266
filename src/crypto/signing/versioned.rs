//! A signing key with all its versions, ready for use.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use super::key_type::SigningKeyType;
use super::options::{SignatureError, SignatureOptions};
use super::private_key::PrivateKey;
use super::public_key::PublicKey;
use super::version::SigningKeyVersion;
use crate::version_mark::FIRST_VERSION;

/// All versions of a signing key.
pub struct VersionedSigningKey {
    /// The first version without its private key.
    first: SigningKeyVersion,
    versions: BTreeMap<u32, Box<Version>>,
    /// Copies of this key that were rotated separately, and that the merge of a snapshot has added.
    /// Their versions can have the same numbers as those of this key. They verify, but never sign.
    pub added: Vec<Self>,
    /// Whether the whole key is disabled.
    pub is_disabled: bool,
}

/// What a version may be used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionUse {
    /// The version is enabled.
    SignAndVerify,
    /// A rotation has added the version, but other nodes may not have it yet.
    Verify,
    /// The version is disabled, removed or erased.
    Nothing,
}

struct Version {
    allowed_use: VersionUse,
    /// `None` if the version is erased.
    stored: Option<SigningKeyVersion>,
    /// The private key, which is parsed at its first use. `None` if it is invalid.
    private_key: OnceLock<Option<PrivateKey>>,
}

impl Version {
    fn public_key(&self) -> Option<&PublicKey> {
        self.stored.as_ref().map(|stored| &stored.public_key)
    }
}

impl VersionedSigningKey {
    /// Creates a key that has only its first version.
    pub fn new(first: SigningKeyVersion, allowed_use: VersionUse) -> Self {
        let mut key = Self {
            first: first.without_private_key(),
            versions: BTreeMap::new(),
            added: Vec::new(),
            is_disabled: false,
        };
        key.add(FIRST_VERSION, Some(first), allowed_use);
        key
    }

    /// Adds version `number`. `stored` is `None` if the version is erased.
    pub fn add(&mut self, number: u32, stored: Option<SigningKeyVersion>, allowed_use: VersionUse) {
        let private_key = OnceLock::new();
        self.versions.insert(
            number,
            Box::new(Version {
                allowed_use,
                stored,
                private_key,
            }),
        );
    }

    pub(crate) fn first(&self) -> &SigningKeyVersion {
        &self.first
    }

    /// Returns the type of all versions.
    pub fn key_type(&self) -> SigningKeyType {
        self.first.public_key.key_type
    }

    pub(crate) fn highest_version(&self) -> u32 {
        self.versions
            .keys()
            .next_back()
            .copied()
            .unwrap_or(FIRST_VERSION)
    }

    pub(crate) fn has_version(&self, number: u32) -> bool {
        self.versions_numbered(number).next().is_some()
    }

    /// Returns version `number` of this key and of each added key.
    fn versions_numbered(&self, number: u32) -> impl Iterator<Item = &Version> {
        std::iter::once(self)
            .chain(&self.added)
            .filter_map(move |key| key.versions.get(&number).map(Box::as_ref))
    }

    /// Signs `input` with version `number`, or with the latest enabled version if `number` is
    /// `None`. Returns the version number and the signature.
    ///
    /// # Errors
    ///
    /// [`SignatureError`] if the version is not enabled, or if the options or a digest don't fit
    /// the key.
    pub fn sign(
        &self,
        number: Option<u32>,
        input: &[u8],
        options: SignatureOptions,
    ) -> Result<(u32, Vec<u8>), SignatureError> {
        let options = options.resolve(self.key_type(), input)?;

        let entry = match number {
            Some(number) => self.versions.get_key_value(&number),
            None => self
                .versions
                .iter()
                .rfind(|(_, version)| version.allowed_use == VersionUse::SignAndVerify),
        };
        let (number, version) = entry.ok_or(SignatureError::UnknownVersion)?;
        let stored = match (&version.stored, version.allowed_use) {
            (Some(stored), VersionUse::SignAndVerify) => stored,
            // Other nodes may not have a new version yet, so treat it as unknown here, too.
            (_, VersionUse::Verify) => return Err(SignatureError::UnknownVersion),
            _ => return Err(SignatureError::DisabledVersion),
        };

        let key = version
            .private_key
            .get_or_init(|| PrivateKey::parse(self.key_type(), stored.private_key.expose()).ok())
            .as_ref()
            .ok_or(SignatureError::Failed)?;
        Ok((*number, key.sign(input, options)?))
    }

    /// Checks that version `number` of this key, or of an added key, has made `signature` for
    /// `input`.
    ///
    /// # Errors
    ///
    /// [`SignatureError::Mismatch`] for a wrong signature, and otherwise as for [`Self::sign`].
    pub fn verify(
        &self,
        number: u32,
        input: &[u8],
        signature: &[u8],
        options: SignatureOptions,
    ) -> Result<(), SignatureError> {
        let options = options.resolve(self.key_type(), input)?;

        let is_disabled = |version: &Version| version.allowed_use == VersionUse::Nothing;
        // Disabling a version also stops added versions of that number, which cannot be disabled on
        // their own.
        if self
            .versions
            .get(&number)
            .is_some_and(|own| is_disabled(own))
        {
            return Err(SignatureError::DisabledVersion);
        }

        let usable = self
            .versions_numbered(number)
            .filter(|version| !is_disabled(version));
        for key in usable.filter_map(Version::public_key) {
            if key.verifies(input, signature, options)? {
                return Ok(());
            }
        }

        if self.has_version(number) {
            Err(SignatureError::Mismatch)
        } else {
            Err(SignatureError::UnknownVersion)
        }
    }
}
