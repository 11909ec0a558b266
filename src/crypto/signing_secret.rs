//! Derives the secrets that AWS KMS API clients use to sign their requests.
//!
//! Each secret is an HMAC computed with a key from the keystore, so nothing extra has to be stored. That key is as
//! durable as any other, and its HMACs never change.

use crate::base::base64;
use crate::base::identity::Identity;
use crate::base::secret::SecretString;

/// Creator name that marks the key used to derive AWS KMS client secrets. Only the admin may use such a key. The name
/// can't collide with a client identity, which is a public key hash.
pub const CLIENTS_KEY_CREATOR: &str = "aws-kms-clients";

/// Text that precedes a client's identity in the HMAC input for its signing secret.
const MESSAGE_PREFIX: &str = "aws-kms:";

/// Returns whether a key was created by a server itself rather than for a client.
///
/// Such a key has a non-empty creator that is not a public key hash. For example, a server without an admin records
/// `disabled` for predefined keys.
pub fn is_created_by_server(created_by: &str) -> bool {
    let creator = Identity::from(created_by);
    !creator.is_unknown() && !creator.is_key_hash()
}

/// Returns the HMAC input for deriving a client's signing secret.
pub fn message_for(identity: &str) -> String {
    format!("{MESSAGE_PREFIX}{identity}")
}

/// Returns the client whose signing secret is the HMAC of `message`, or `None` if the message has another form.
pub fn client_of(message: &[u8]) -> Option<Identity> {
    let client = std::str::from_utf8(message.strip_prefix(MESSAGE_PREFIX.as_bytes())?).ok()?;
    Some(Identity::from(client)).filter(Identity::is_key_hash)
}

/// Encodes an HMAC as an AWS secret access key.
pub fn secret_of(sum: &[u8]) -> SecretString {
    SecretString::new(base64::encode(sum))
}
