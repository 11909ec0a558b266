//! Derives the secrets that AWS KMS API clients use to sign their requests.
//!
//! Each secret is an HMAC of the client's identity and a salt, so nothing is stored for a client.
//! The HMAC is computed with a key from the keystore, the *clients key* (`aws_kms.clients_key`).
//! That key is as durable as any other, and its HMACs never change. To replace all secrets, a new
//! salt is added to the HMAC input.
//!
//! An edge server gets a secret with an HMAC request to its central server. The message of the
//! request names the client, and whether its current or its old secret is needed.

use keswick_base::identity::Identity;
use keswick_base::secret::SecretString;
use keswick_base::text::base64;

/// Creator name that marks the key used to derive AWS KMS client secrets. Only the admin may use
/// such a key. The name can't collide with a client identity, which is a hash.
pub const CLIENTS_KEY_CREATOR: &str = "aws-kms-clients";

/// Text that precedes a client's identity in the HMAC input for its signing secret.
const MESSAGE_PREFIX: &str = "aws-kms:";

/// Text that precedes a client's identity when an edge server asks its central server for the
/// client's old secret.
const OLD_MESSAGE_PREFIX: &str = "aws-kms-old:";

/// Which of a client's secrets is meant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SecretAge {
    /// The secret that `kes identity aws` prints.
    Current,
    /// The secret from before the last replacement.
    Old,
}

/// Returns whether a key was created by a server itself rather than for a client.
///
/// Such a key has a non-empty creator that is neither a public key hash nor a login. For example, a
/// server without an admin records `disabled` for predefined keys.
pub fn is_created_by_server(created_by: &str) -> bool {
    let creator = Identity::from(created_by);
    !creator.is_unknown() && !creator.is_key_hash() && creator.login_role().is_none()
}

/// Returns the message of an HMAC request for a client's current secret. Until the secrets are
/// replaced for the first time, this is also the HMAC input.
pub fn unsalted_message_for(identity: &str) -> String {
    format!("{MESSAGE_PREFIX}{identity}")
}

/// Returns the message of an HMAC request for a client's old secret.
pub fn old_message_for(identity: &str) -> String {
    format!("{OLD_MESSAGE_PREFIX}{identity}")
}

/// Returns the HMAC input for a client's secret after a replacement that has chosen `salt`.
pub fn salted_message_for(identity: &str, salt: u128) -> String {
    format!("{MESSAGE_PREFIX}{identity}:{salt:032x}")
}

/// Returns which secret of which client an HMAC request with `message` asks for, or `None` if the
/// message has another form. A salt in the message is ignored.
pub fn requested_secret(message: &[u8]) -> Option<(Identity, SecretAge)> {
    let (rest, age) = match message.strip_prefix(MESSAGE_PREFIX.as_bytes()) {
        Some(rest) => (rest, SecretAge::Current),
        None => (
            message.strip_prefix(OLD_MESSAGE_PREFIX.as_bytes())?,
            SecretAge::Old,
        ),
    };

    let client = Identity::from(std::str::from_utf8(rest).ok()?.split(':').next()?);
    client.is_key_hash().then_some((client, age))
}

/// Encodes an HMAC as an AWS secret access key.
pub fn secret_of(sum: &[u8]) -> SecretString {
    SecretString::new(base64::encode(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_counts_as_a_server() {
        assert!(is_created_by_server("disabled"));
        for client in [
            Identity::from_spki(b"key"),
            Identity::of_login("a", "b", "c"),
        ] {
            assert!(!is_created_by_server(client.as_str()), "{client}");
        }
    }
}
