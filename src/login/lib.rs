//! Logins with a JSON Web Token (JWT), such as the token of a Kubernetes service account.
//!
//! A [`Mount`] trusts one issuer of JWTs. Each of its [`Role`]s says which JWTs get which policy. A
//! login returns a signed [`LoginToken`], so servers store nothing.
//!
//! Start with [`Logins`]. `kubernetes.rs` and `jwt.rs` are the two ways to verify a JWT.

mod error;
mod issuer_client;
mod jwt;
mod key_set;
mod kubernetes;
mod logins;
mod mount;
mod public_key;
mod rate_limit;
mod role;
mod settings;
mod token;

pub use error::{LoginError, TokenError};
pub use issuer_client::parse_url;
pub use logins::Logins;
pub use mount::Mount;
pub use role::{Binding, Patterns, Role};
pub use settings::{IssuerAccess, KeyLocation, Method, MountSettings};
pub use token::LoginToken;
