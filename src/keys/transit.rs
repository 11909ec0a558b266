//! Key operations as the Vault transit API defines them. Unlike in the KES API, a request names a
//! key version, and has both a `context` and `associated_data`.
//!
//! [`Transit`] wraps a KES request. Most keys treat it like the KES request itself, with both
//! fields combined into one context. A key that was imported from Vault needs the separate fields,
//! and a *derived* key from Vault requires a `context`, from which it derives the actual key.
//!
//! An [edge server](keswick_keystore::kes::KesStore) forwards the requests to its central server.
//!
//! Hot path: for a key that is not from Vault, this costs one additional comparison.

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::hash::HashAlgorithm;
use keswick_crypto::signing_secret::requested_secret;
use keswick_crypto::vault::{VAULT_OVERHEAD_MIN, VaultFormat};
use keswick_crypto::version_mark::{FIRST_VERSION, version_of};
use keswick_crypto::versioned_key::{NoHmacKey, TransitContext, VersionedKey};
use keswick_keystore::StoreError;
use keswick_keystore::kes::KesStore;
use keswick_wire::transit::TransitQuery;

use crate::encryption::{decryption_error, generate, open, seal};
use crate::error::KeyError;
use crate::handle::Keys;
use crate::key_use::UseRequest;
use crate::operation::{
    DataKey, Decrypt, Decrypted, Encrypt, Encrypted, Generate, Hmac, KeyRequest, Operation, Rewrap,
};
use crate::permission::Permission;

/// Prefix for a KES context that combines Vault's `context` and `associated_data`. Chosen so that
/// no client sends it by accident.
const COMBINED_CONTEXT_PREFIX: &[u8] = b"kes:transit:context+associated_data:";

/// Value of [`TransitQuery::version`] if the request names no version.
const UNNAMED_VERSION: u32 = 0;

/// Version in an HMAC response of the central server if the requested version gives no HMACs.
const NO_HMAC_VERSION: u32 = 0;

/// The request `R` as a client of the transit API has sent it. The context in `R` is the result of
/// [`combine_context`]. The [`TransitQuery`] holds what `R` has no field for: the key version,
/// and the length of the original `context`.
pub struct Transit<R>(pub R, pub TransitQuery);

impl<R: KeyRequest> KeyRequest for Transit<R> {
    const OPERATION: Operation = R::OPERATION;

    type Target<'a> = R::Target<'a>;

    fn target(name: &str) -> Result<Self::Target<'_>, KeyError> {
        R::target(name)
    }
}

/// Combines Vault's `context` and `associated_data` into one KES context. If only one is set, it is
/// used unchanged, so that the KES API can decrypt the same ciphertext.
#[inline]
pub fn combine_context(context: Vec<u8>, associated_data: Vec<u8>) -> Vec<u8> {
    match (context.is_empty(), associated_data.is_empty()) {
        (_, true) => context,
        (true, false) => associated_data,
        (false, false) => {
            let length = (context.len() as u64).to_be_bytes();
            [COMBINED_CONTEXT_PREFIX, &length, &context, &associated_data].concat()
        }
    }
}

/// Reverses [`combine_context`]. Returns `None` if `query` doesn't fit `combined`.
fn split_context(combined: &[u8], query: TransitQuery) -> Option<TransitContext<'_>> {
    let length = usize::try_from(query.context_bytes).ok()?;
    let has_only_one_field = length == 0 || length == combined.len();
    let fields = if has_only_one_field {
        combined
    } else {
        // Skip the prefix and the encoded length.
        combined
            .strip_prefix(COMBINED_CONTEXT_PREFIX)?
            .get(size_of::<u64>()..)?
    };

    let (context, associated_data) = fields.split_at_checked(length)?;
    Some(TransitContext {
        context,
        associated_data,
        combined,
    })
}

impl<R> Transit<R> {
    fn request(&self) -> &R {
        &self.0
    }

    fn query(&self) -> TransitQuery {
        self.1
    }

    /// Returns whether `key` is a derived key and the request has no `context`.
    fn lacks_context(&self, key: &VersionedKey) -> bool {
        self.query().context_bytes == 0 && key.vault_format().is_some_and(VaultFormat::is_derived)
    }

    /// Returns the part of the `combined` context that `key` binds to a new ciphertext.
    fn bound_context<'a>(
        &self,
        key: &VersionedKey,
        combined: &'a [u8],
    ) -> Result<&'a [u8], KeyError> {
        if !key.has_imported_versions() {
            return Ok(combined);
        }
        if self.lacks_context(key) {
            return Err(KeyError::MissingContext);
        }

        let fields = split_context(combined, self.query()).ok_or(KeyError::MissingContext)?;
        Ok(key.bound_context(fields))
    }

    /// Returns the version that the request names, or `None` if it names none.
    fn named_version(&self) -> Option<u32> {
        let version = self.query().version;
        (version != UNNAMED_VERSION).then_some(version)
    }

    /// Returns the version that the request names, or else the first. Vault also reads the
    /// ciphertext prefix `vault:v0:` as the first version.
    fn version_or_first(&self) -> u32 {
        self.named_version().unwrap_or(FIRST_VERSION)
    }

    /// Decrypts `ciphertext` with the version that the request names.
    fn open(
        &self,
        key: &VersionedKey,
        ciphertext: &[u8],
        combined: &[u8],
    ) -> Result<SecretBytes, KeyError> {
        if !key.has_imported_versions() {
            // A ciphertext of this server contains its version. The version in the request comes
            // from the prefix `vault:vN:`, and must agree with it.
            return if self.query().version == version_of(ciphertext) {
                Ok(open(key, ciphertext, combined)?.plaintext)
            } else {
                Err(KeyError::NotAuthentic)
            };
        }

        // A ciphertext from Vault contains no version, so only the request names it.
        let number = self.version_or_first();
        let fields = split_context(combined, self.query());
        match fields.and_then(|fields| key.open_for_transit(number, ciphertext, fields)) {
            Some(plaintext) => Ok(plaintext),
            None if key.has_disabled_version(number) => Err(KeyError::VersionDisabled(number)),
            None if self.lacks_context(key) => Err(KeyError::MissingContext),
            None => Err(decryption_error(key, number)),
        }
    }
}

/// Defines the methods of [`UseRequest`] that only pass the inner request on.
macro_rules! delegate_to_inner_request {
    () => {
        fn bytes(&self) -> usize {
            self.request().bytes()
        }

        async fn run_on_central(
            &self,
            central: &KesStore,
            name: &str,
        ) -> Result<Self::Output, StoreError> {
            self.request()
                .run_on_central(&central.for_transit(self.query()), name)
                .await
        }
    };
}

impl UseRequest for Transit<Encrypt> {
    type Output = Encrypted;

    delegate_to_inner_request!();

    fn run(&self, key: &VersionedKey) -> Result<Encrypted, KeyError> {
        seal(
            key,
            self.request().plaintext.expose(),
            self.bound_context(key, &self.request().context)?,
        )
    }
}

impl UseRequest for Transit<Generate> {
    type Output = DataKey;

    delegate_to_inner_request!();

    fn run(&self, key: &VersionedKey) -> Result<DataKey, KeyError> {
        generate(key, self.bound_context(key, &self.request().context)?)
    }
}

impl UseRequest for Transit<Decrypt> {
    type Output = Decrypted;

    delegate_to_inner_request!();

    fn version(&self) -> u32 {
        self.version_or_first()
    }

    fn is_malformed(&self) -> bool {
        self.request().ciphertext.len() < VAULT_OVERHEAD_MIN
    }

    fn run(&self, key: &VersionedKey) -> Result<Decrypted, KeyError> {
        let plaintext = self.open(key, &self.request().ciphertext, &self.request().context)?;
        Ok(Decrypted { plaintext })
    }
}

impl UseRequest for Transit<Rewrap> {
    type Output = Encrypted;

    delegate_to_inner_request!();

    fn version(&self) -> u32 {
        self.version_or_first()
    }

    fn is_malformed(&self) -> bool {
        self.request().ciphertext.len() < VAULT_OVERHEAD_MIN
    }

    fn run(&self, key: &VersionedKey) -> Result<Encrypted, KeyError> {
        let plaintext = self.open(key, &self.request().ciphertext, &self.request().context)?;
        seal(
            key,
            plaintext.expose(),
            self.bound_context(key, &self.request().context)?,
        )
    }
}

/// Computes an HMAC by the rules of the transit API.
pub struct TransitHmac {
    /// The input.
    pub message: Vec<u8>,
    /// The hash function.
    pub hash: HashAlgorithm,
}

impl KeyRequest for TransitHmac {
    const OPERATION: Operation = Hmac::OPERATION;

    type Target<'a> = KeyName<'a>;

    fn target(name: &str) -> Result<KeyName<'_>, KeyError> {
        Hmac::target(name)
    }
}

impl Keys {
    /// Computes an HMAC with `version`, or with the key's default version if that is 0. Returns the
    /// version and the HMAC, or `None` if the requested version gives no HMACs.
    ///
    /// # Errors
    ///
    /// [`KeyError::ClientsKey`] if the message has the form from which the secret of an AWS KMS
    /// client is derived, and the errors of [`Self::use_key`].
    pub async fn transit_hmac(
        &self,
        permission: Permission<'_, TransitHmac>,
        hmac: TransitHmac,
        version: u32,
    ) -> Result<Option<(u32, Vec<u8>)>, KeyError> {
        // The secret of an AWS KMS client is the HMAC of a certain message. Reject such messages
        // for every key and client, because another server may derive its secrets from this key.
        // Don't leave this check to a central server: that server lets its admin request these
        // HMACs, and this server may forward all requests as that admin.
        if requested_secret(&hmac.message).is_some() {
            return Err(KeyError::ClientsKey);
        }

        let request = Transit(
            hmac,
            TransitQuery {
                version,
                context_bytes: 0,
            },
        );
        match self.use_key(permission.for_transit(), request).await {
            // `run` returns this case as an error, so that `use_key` reloads a key that may be
            // outdated before it gives up.
            Err(KeyError::NoHmacVersion) => Ok(None),
            result => result,
        }
    }
}

impl UseRequest for Transit<TransitHmac> {
    /// The version and the HMAC, or `None` if the central server has no HMAC for the requested
    /// version.
    type Output = Option<(u32, Vec<u8>)>;

    fn bytes(&self) -> usize {
        self.request().message.len()
    }

    fn version(&self) -> u32 {
        self.version_or_first()
    }

    fn default_version(&self, key: &VersionedKey) -> Option<u32> {
        self.named_version()
            .is_none()
            .then(|| key.transit_hmac_version())
    }

    fn run(&self, key: &VersionedKey) -> Result<Self::Output, KeyError> {
        let number = self
            .named_version()
            .unwrap_or_else(|| key.transit_hmac_version());
        let TransitHmac { message, hash } = self.request();
        match key.transit_hmac(number) {
            Ok(hmac) => Ok(Some((number, hmac.sum_by(*hash, message)))),
            Err(NoHmacKey::OtherVersion) => Err(KeyError::NoHmacVersion),
            Err(NoHmacKey::Disabled) => Err(KeyError::VersionDisabled(number)),
            Err(NoHmacKey::Missing) => Err(KeyError::NoHmacKey),
        }
    }

    async fn run_on_central(
        &self,
        central: &KesStore,
        name: &str,
    ) -> Result<Self::Output, StoreError> {
        let (version, sum) = central
            .for_transit(self.query())
            .hmac_by(name, self.request().hash, &self.request().message)
            .await?;
        if version == NO_HMAC_VERSION {
            return Ok(None);
        }

        // An older central server ignores the requested version, so check which one it has used.
        let is_requested_version = self.named_version().is_none_or(|named| named == version);
        Ok(is_requested_version.then_some((version, sum)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combined_contexts_do_not_collide_and_can_be_split() {
        let combine = |context: &str, associated: &str| {
            let combined = combine_context(context.into(), associated.into());
            let context_bytes = context.len().try_into().expect("a length");
            let fields = split_context(
                &combined,
                TransitQuery {
                    version: UNNAMED_VERSION,
                    context_bytes,
                },
            )
            .expect("fields");
            assert_eq!(
                (fields.context, fields.associated_data),
                (context.as_bytes(), associated.as_bytes())
            );
            combined
        };
        assert_eq!(combine("ab", ""), b"ab");
        assert_eq!(combine("", "ab"), b"ab");
        assert_ne!(combine("ab", "c"), combine("a", "bc"));
        assert_ne!(combine("ab", "c"), combine("abc", ""));
    }
}
