//! All [login mounts](crate::Mount) of a server, and the secrets that sign their tokens.
//!
//! A token has a digest of its role's settings. It is therefore rejected once its role is changed
//! or removed, or the secret that has signed it is no longer configured.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use keswick_base::identity::Identity;
use keswick_base::secret::SecretString;
use keswick_crypto::at_rest::{RootKey, RootKeyId};
use keswick_crypto::hmac::HmacKey;
use sha2::{Digest as _, Sha256};

use crate::error::TokenError;
use crate::mount::Mount;
use crate::role::RoleDigest;
use crate::settings::MountSettings;
use crate::token::{LoginToken, signing_key};

/// The logins of one configuration. The default has no mounts, and accepts no token.
#[derive(Default)]
pub struct Logins {
    mounts: Vec<Mount>,
    /// The first key signs tokens, and all keys verify them.
    keys: Vec<HmacKey>,
    secret_ids: Vec<RootKeyId>,
    roles_digest: u64,
    digest: u64,
}

impl Logins {
    /// Reads the files of `mounts`, without contacting an issuer. The first of `secrets` signs
    /// tokens.
    ///
    /// # Errors
    ///
    /// A message that names the setting, if a file is missing or invalid.
    pub fn load(
        mounts: &BTreeMap<String, MountSettings>,
        secrets: &[RootKey],
    ) -> Result<Self, String> {
        let mounts = mounts
            .iter()
            .map(|(name, settings)| {
                Mount::load(name, settings.clone())
                    .map_err(|error| format!("transit.login.{name}.{error}"))
            })
            .collect::<Result<Vec<_>, _>>()?;

        let secret_ids = secrets.iter().map(RootKey::id).collect::<Vec<_>>();
        let mut hash = Sha256::new();
        for mount in &mounts {
            for (name, (role, digest)) in &mount.roles {
                hash.update(format!("{}:{name}:{}:", mount.name(), role.ttl));
                hash.update(digest);
            }
        }
        let roles_digest = short_digest(hash.clone());

        // The full digest covers the roles, and also the secrets.
        for id in &secret_ids {
            hash.update(id.0);
        }

        Ok(Self {
            mounts,
            keys: secrets.iter().map(signing_key).collect(),
            secret_ids,
            roles_digest,
            digest: short_digest(hash),
        })
    }

    /// Takes over the cached keys of unchanged issuers from the `previous` configuration, so that
    /// logins continue if a server is reloaded during an outage of an issuer.
    pub fn inherit(&mut self, previous: &Self) {
        for mount in &mut self.mounts {
            if let Some(previous) = previous.mount(mount.name()) {
                mount.inherit(previous);
            }
        }
    }

    /// Returns a warning for each role or secret of the `previous` configuration whose tokens this
    /// one rejects.
    pub fn ended_tokens(&self, previous: &Self) -> Vec<String> {
        let mut warnings = Vec::new();
        let lacks_signing_secret = previous
            .secret_ids
            .first()
            .is_some_and(|id| !self.secret_ids.contains(id));
        if !self.mounts.is_empty() && lacks_signing_secret {
            warnings.push(
                "'transit.token_secrets' lacks the secret that has signed so far, so its tokens \
                 end now"
                    .to_owned(),
            );
        }

        for mount in &previous.mounts {
            for (name, (_, digest)) in &mount.roles {
                let change = match self.role_digest(mount.name(), name) {
                    Some(current) if current == digest => continue,
                    Some(_) => {
                        "was changed, so its tokens end now; restart the agents and applications \
                         that keep such a token"
                    }
                    None => "was removed, so its tokens end now",
                };
                warnings.push(format!(
                    "'transit.login.{}.roles.{name}' {change}",
                    mount.name()
                ));
            }
        }

        warnings
    }

    /// Returns all mounts, sorted by name.
    pub fn mounts(&self) -> &[Mount] {
        &self.mounts
    }

    /// Returns the mount with this name, or `None` if it is not configured.
    pub fn mount(&self, name: &str) -> Option<&Mount> {
        self.mounts.iter().find(|mount| mount.name() == name)
    }

    /// Returns the IDs of the token secrets, which don't reveal them.
    pub fn secret_ids(&self) -> &[RootKeyId] {
        &self.secret_ids
    }

    /// Returns a digest of all roles, for comparing servers.
    pub fn roles_digest(&self) -> u64 {
        self.roles_digest
    }

    /// Returns a digest of the roles and secrets. A result of [`Self::verify`] stays valid until
    /// this digest changes.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// Returns the text of `token`, or `None` if no token secret is configured.
    pub fn sign(&self, token: &LoginToken) -> Option<SecretString> {
        Some(token.sign(self.keys.first()?))
    }

    /// Verifies the signature and the role of the token `text`, but not its expiry.
    ///
    /// # Errors
    ///
    /// [`TokenError`] if the token is not authentic, or its role was removed or changed.
    pub fn verify(&self, text: &str) -> Result<LoginToken, TokenError> {
        let token = LoginToken::verify(text, &self.keys).ok_or(TokenError::NotAuthentic)?;
        let (mount, role) = token.identity.login_role().ok_or(TokenError::RoleChanged)?;
        if self.role_digest(mount, role) == Some(&token.role) {
            Ok(token)
        } else {
            Err(TokenError::RoleChanged)
        }
    }

    /// Returns the digest of the settings of `role`, or `None` if `mount` has no such role.
    fn role_digest(&self, mount: &str, role: &str) -> Option<&RoleDigest> {
        let (_role, digest) = self.mount(mount)?.roles.get(role)?;
        Some(digest)
    }

    /// Returns the lifetime of new tokens for the role of `identity` in seconds, or `None` if it
    /// has no role.
    pub fn ttl_of(&self, identity: &Identity) -> Option<u64> {
        let (mount, role) = identity.login_role()?;
        let (role, _) = self.mount(mount)?.roles.get(role)?;
        Some(role.ttl)
    }

    /// Contacts all issuers, to update their cached keys and [`Self::issuer_problems`].
    pub async fn probe(&self) {
        join_all(self.mounts.iter().map(Mount::probe)).await;
    }

    /// Returns a message for each issuer whose last request has failed.
    pub fn issuer_problems(&self) -> impl Iterator<Item = String> {
        self.mounts.iter().filter_map(|mount| {
            Some(format!(
                "transit.login.{}: {}",
                mount.name(),
                mount.issuer_problem()?
            ))
        })
    }
}

/// Returns the first eight bytes of the hash as a number.
fn short_digest(hash: Sha256) -> u64 {
    let bytes = hash.finalize();
    u64::from_be_bytes(std::array::from_fn(|index| bytes[index]))
}
