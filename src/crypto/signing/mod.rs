//! The signing keys of clients: ECDSA, Ed25519, RSA and ML-DSA.
//!
//! Start with [`VersionedSigningKey`]. No type of this module can encrypt, and only the stored form
//! of a version contains its private key.

mod algorithms;
mod key_type;
mod options;
mod private_key;
mod public_key;
#[cfg(test)]
mod tests;
mod version;
mod versioned;

pub(crate) use algorithms::Algorithm;
pub use key_type::SigningKeyType;
pub use options::{AwsAlgorithm, RsaPadding, SaltLength, SignatureError, SignatureOptions};
pub(crate) use private_key::PrivateKey;
pub use public_key::PublicKey;
pub use version::SigningKeyVersion;
pub use versioned::{VersionUse, VersionedSigningKey};
