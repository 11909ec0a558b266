//! A value that is encrypted with a root key.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use keswick_crypto::at_rest::{self, Epoch};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use super::Digest32;

/// *Sealed data*: data encrypted with a root key by [`keswick_crypto::at_rest`]. It is not secret,
/// but doesn't belong in logs, so `Debug` shows only the length. Clones share the bytes.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Sealed(Arc<[u8]>);

impl Sealed {
    /// Returns the SHA-256 digest of the ciphertext. [`crate::Op::Reseal`] uses it to identify the
    /// value to replace.
    pub fn digest(&self) -> Digest32 {
        Sha256::digest(&self.0).into()
    }

    /// Returns the epoch of the root key that encrypted this data, or `None` if the bytes are not a
    /// valid ciphertext.
    pub fn epoch(&self) -> Option<Epoch> {
        at_rest::epoch_of(&self.0)
    }
}

impl From<Vec<u8>> for Sealed {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl Deref for Sealed {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealed({} bytes)", self.0.len())
    }
}

impl Serialize for Sealed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Sealed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Serde would read a plain `Vec<u8>` byte by byte. This is faster, and the encoding is the
        // same.
        deserializer.deserialize_bytes(BytesVisitor).map(Self)
    }
}

struct BytesVisitor;

impl serde::de::Visitor<'_> for BytesVisitor {
    type Value = Arc<[u8]>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Arc<[u8]>, E> {
        Ok(bytes.into())
    }
}
