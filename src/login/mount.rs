//! One login path, with its issuer and its roles.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use serde_json::{Value, json};

use crate::error::LoginError;
use crate::issuer_client::IssuerClient;
use crate::jwt::JwtVerifier;
use crate::kubernetes::{Caller, TokenReviewer};
use crate::role::{Role, RoleDigest, service_account};
use crate::settings::{Method, MountSettings};
use crate::token::LoginToken;

/// A *login mount*: a login path of the Vault API, `auth/NAME/login`, which trusts one issuer of
/// JWTs.
pub struct Mount {
    name: String,
    method: Method,
    pub(crate) roles: BTreeMap<String, (Role, RoleDigest)>,
    verifier: Arc<Verifier>,
}

enum Verifier {
    Kubernetes(Box<TokenReviewer>),
    Jwt(JwtVerifier),
}

impl Mount {
    /// Reads the files of the mount. An error starts with the name of the setting.
    pub(crate) fn load(name: &str, settings: MountSettings) -> Result<Self, String> {
        let MountSettings { method, roles } = settings;
        let verifier = match &method {
            Method::Kubernetes { address, access } => Verifier::Kubernetes(Box::new(
                TokenReviewer::new(IssuerClient::new(address, access)?),
            )),
            Method::Jwt { issuer, keys } => Verifier::Jwt(JwtVerifier::new(issuer, keys)?),
        };

        let roles = roles.into_iter().map(|(name, role)| {
            let digest = role.digest(&method);
            (name, (role, digest))
        });

        Ok(Self {
            name: name.to_owned(),
            roles: roles.collect(),
            method,
            verifier: Arc::new(verifier),
        })
    }

    /// Takes over the cached keys and the rate limits of `previous`, if that mount verifies JWTs in
    /// the same way.
    pub(crate) fn inherit(&mut self, previous: &Self) {
        if self.method == previous.method {
            self.verifier = Arc::clone(&previous.verifier);
        }
    }

    /// Returns the name of the mount.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether the mount has the method `kubernetes`.
    pub fn is_kubernetes(&self) -> bool {
        matches!(self.method, Method::Kubernetes { .. })
    }

    /// Returns whether the mount has a role with this name.
    pub fn has_role(&self, name: &str) -> bool {
        self.roles.contains_key(name)
    }

    /// Verifies `jwt` for a role. Returns the content of a new token, and the `metadata` of Vault's
    /// response. `ip` is the client's address.
    ///
    /// # Errors
    ///
    /// [`LoginError`] if the role is unknown, or the JWT is rejected or can't be checked.
    pub async fn log_in(
        &self,
        role_name: &str,
        jwt: &str,
        ip: Option<IpAddr>,
    ) -> Result<(LoginToken, Value), LoginError> {
        let jwt = jwt.trim();
        let Some((role, digest)) = self.roles.get(role_name) else {
            // Don't repeat the name, because a client may have swapped the role and the JWT.
            let problem = if role_name.is_empty() {
                "missing role"
            } else {
                "invalid role name"
            };
            return Err(LoginError::InvalidRequest(problem));
        };
        if jwt.is_empty() {
            return Err(LoginError::InvalidRequest("missing jwt"));
        }

        let claims = match &*self.verifier {
            Verifier::Kubernetes(reviewer) => {
                reviewer.verify(jwt, role, Caller { ip, role_name }).await?
            }
            Verifier::Jwt(verifier) => verifier.verify(jwt, role).await?,
        };
        let subject = role.admit(&claims)?;

        let token = LoginToken {
            identity: Identity::of_login(&self.name, role_name, subject),
            expires_at: Timestamp::now().seconds.saturating_add_unsigned(role.ttl),
            role: *digest,
        };

        let metadata = match service_account(subject) {
            Some((namespace, name)) if self.is_kubernetes() => json!({
                "role": role_name,
                "service_account_name": name,
                "service_account_namespace": namespace,
                "service_account_secret_name": "",
                "service_account_uid": claims["uid"].as_str().unwrap_or_default(),
            }),
            _ => json!({ "role": role_name }),
        };

        Ok((token, metadata))
    }

    /// Contacts the issuer, to update its cached keys and [`Self::issuer_problem`].
    pub(crate) async fn probe(&self) {
        match &*self.verifier {
            Verifier::Kubernetes(reviewer) => reviewer.probe().await,
            Verifier::Jwt(verifier) => {
                if let Some(keys) = verifier.remote_keys() {
                    keys.refresh(|| true).await;
                }
            }
        }
    }

    /// Returns why the last request to the issuer failed, or `None` if it succeeded or there was no
    /// request.
    pub fn issuer_problem(&self) -> Option<String> {
        match &*self.verifier {
            Verifier::Kubernetes(reviewer) => reviewer.api_server.problem(),
            Verifier::Jwt(verifier) => verifier.remote_keys()?.client.problem(),
        }
    }
}
