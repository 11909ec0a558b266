//! Settings of a login mount.

use std::collections::BTreeMap;
use std::path::PathBuf;

use reqwest::Url;

use crate::role::Role;

/// Settings of one login path, `auth/NAME/login`.
#[derive(Clone)]
pub struct MountSettings {
    /// How JWTs are verified.
    pub method: Method,
    /// The roles, by name.
    pub roles: BTreeMap<String, Role>,
}

/// How a mount verifies JWTs.
#[derive(Clone, PartialEq, Eq)]
pub enum Method {
    /// The API server of Kubernetes reviews each JWT.
    Kubernetes {
        /// URL of the API server.
        address: Url,
        /// Files for requests to the API server.
        access: IssuerAccess,
    },
    /// This server verifies the signature with the issuer's public keys.
    Jwt {
        /// Required value of the claim `iss`.
        issuer: String,
        /// Where the public keys come from.
        keys: KeyLocation,
    },
}

/// Where the public keys of an issuer come from.
#[derive(Clone, PartialEq, Eq)]
pub enum KeyLocation {
    /// PEM files with public keys or certificates.
    Files(Vec<PathBuf>),
    /// The URL of a JSON Web Key Set.
    KeySet(Url, IssuerAccess),
    /// The URL of an OpenID discovery document, which names the URL of the key set.
    Discovery(Url, IssuerAccess),
}

/// Files for requests to an issuer. They are read again when they change.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct IssuerAccess {
    /// The CAs that verify the issuer's server, or `None` for those of the system.
    pub ca: Option<PathBuf>,
    /// The bearer token of this server, or `None` for anonymous requests.
    pub token_file: Option<PathBuf>,
}

impl Method {
    /// Returns the files that the method reads.
    pub fn files(&self) -> Vec<PathBuf> {
        let access = match self {
            Self::Kubernetes { access, .. } => access,
            Self::Jwt { keys, .. } => match keys {
                KeyLocation::Files(files) => return files.clone(),
                KeyLocation::KeySet(_, access) | KeyLocation::Discovery(_, access) => access,
            },
        };
        access
            .ca
            .iter()
            .chain(&access.token_file)
            .cloned()
            .collect()
    }
}
