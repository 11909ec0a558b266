//! Roles, which bind service accounts or claims to a policy.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use keswick_base::text::printable::{is_deceptive, truncate};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::error::LoginError;
use crate::settings::Method;

/// Maximum length of a subject, which becomes part of an identity. Kubernetes needs up to 339
/// bytes.
const SUBJECT_BYTES_MAX: usize = 512;

/// Maximum length of a claim, and of its accepted values, in the log.
const LOGGED_BYTES_MAX: usize = 120;

/// Digest of the settings of a role that decide which client gets which rights.
pub(crate) type RoleDigest = [u8; 16];

/// A *login role*, which says which JWTs may log in, and what their tokens may do. The setting
/// `transit.login` lists the roles.
#[derive(Clone)]
pub struct Role {
    /// Required audience of the JWT. `None` stands for the audience of the Kubernetes API server.
    pub audience: Option<String>,
    /// The clients that may log in.
    pub binding: Binding,
    /// Name of the policy, from the configuration or from the cluster.
    pub policy: String,
    /// Lifetime of a token, in seconds.
    pub ttl: u64,
}

/// The *binding* of a role: the clients that the role admits.
#[derive(Clone)]
pub enum Binding {
    /// Kubernetes service accounts whose namespace and name both match.
    ServiceAccounts {
        /// Accepted namespaces.
        namespaces: Patterns,
        /// Accepted names.
        names: Patterns,
    },
    /// JWTs in which all these claims match. A name that starts with `/` is a JSON pointer.
    Claims(BTreeMap<String, Patterns>),
}

/// Accepted values. A pattern that ends with `*` matches every text that starts with the rest of
/// the pattern.
#[derive(Clone, Default)]
pub struct Patterns(pub BTreeSet<String>);

impl Patterns {
    /// Returns whether every text matches.
    pub fn matches_all(&self) -> bool {
        self.0.contains("*")
    }

    fn matches(&self, text: &str) -> bool {
        self.0
            .iter()
            .any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => text.starts_with(prefix),
                None => text == pattern,
            })
    }

    fn matches_claim(&self, claim: &Value) -> bool {
        match claim {
            Value::String(text) => self.matches(text),
            Value::Bool(_) | Value::Number(_) => self.matches(&claim.to_string()),
            Value::Array(items) => items.iter().any(|item| self.matches_claim(item)),
            Value::Null | Value::Object(_) => false,
        }
    }
}

impl fmt::Display for Patterns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(truncate(&json!(self.0).to_string(), LOGGED_BYTES_MAX))
    }
}

impl Role {
    /// Checks that the role admits a JWT with `claims`, and returns the subject of the JWT.
    pub(crate) fn admit<'a>(&self, claims: &'a Value) -> Result<&'a str, LoginError> {
        let is_usable = |subject: &&str| {
            (1..=SUBJECT_BYTES_MAX).contains(&subject.len())
                && !subject.contains(|char: char| char.is_control() || is_deceptive(char))
        };
        let subject = claims["sub"].as_str().filter(is_usable).ok_or_else(|| {
            LoginError::rejected("the subject is missing, too long or has invisible characters")
        })?;

        let mismatch = match &self.binding {
            Binding::ServiceAccounts { namespaces, names } => {
                service_account_mismatch(subject, namespaces, names)
            }
            Binding::Claims(required_claims) => required_claims
                .iter()
                .find_map(|(name, patterns)| claim_mismatch(claims, name, patterns)),
        };

        match mismatch {
            None => Ok(subject),
            Some(reason) => Err(LoginError::Rejected(format!(
                "the role does not admit the subject '{subject}': {reason}"
            ))),
        }
    }

    /// Returns the digest that ties a token to this role. The hashed fields must not change between
    /// releases, or an upgrade would invalidate all tokens.
    ///
    /// The lifetime, addresses and keys are left out, so that operators can change them without
    /// invalidating tokens.
    pub(crate) fn digest(&self, method: &Method) -> RoleDigest {
        let issuer = match method {
            Method::Kubernetes { .. } => None,
            Method::Jwt { issuer, .. } => Some(issuer),
        };
        let binding = match &self.binding {
            Binding::ServiceAccounts { namespaces, names } => json!([namespaces.0, names.0]),
            Binding::Claims(required_claims) => required_claims
                .iter()
                .map(|(name, patterns)| json!([name, patterns.0]))
                .collect(),
        };

        let hash = Sha256::digest(json!([issuer, self.audience, binding, self.policy]).to_string());
        std::array::from_fn(|index| hash[index])
    }
}

/// Returns why `subject` is not one of the accepted service accounts, or `None` if it is.
fn service_account_mismatch(
    subject: &str,
    namespaces: &Patterns,
    names: &Patterns,
) -> Option<String> {
    let Some((namespace, name)) = service_account(subject) else {
        return Some("it is not a service account".to_owned());
    };

    if !namespaces.matches(namespace) {
        Some(format!("its namespace is not in 'namespaces' {namespaces}"))
    } else if !names.matches(name) {
        Some(format!("its name is not in 'service_accounts' {names}"))
    } else {
        None
    }
}

/// Returns why the claim `name` of a JWT doesn't match `patterns`, or `None` if it matches.
fn claim_mismatch(claims: &Value, name: &str, patterns: &Patterns) -> Option<String> {
    let claim = if name.starts_with('/') {
        claims.pointer(name)
    } else {
        claims.get(name)
    };

    let value = match claim {
        Some(claim) if patterns.matches_claim(claim) => return None,
        Some(claim) => claim.to_string(),
        None => "missing".to_owned(),
    };
    Some(format!(
        "its claim '{name}' is {}, and the role requires one of {patterns}",
        truncate(&value, LOGGED_BYTES_MAX)
    ))
}

/// Returns the namespace and the name of a service account, or `None` if `subject` is another kind
/// of Kubernetes user.
pub(crate) fn service_account(subject: &str) -> Option<(&str, &str)> {
    let (namespace, name) = subject
        .strip_prefix("system:serviceaccount:")?
        .split_once(':')?;
    (!namespace.is_empty() && !name.is_empty() && !name.contains(':')).then_some((namespace, name))
}
