//! The *AWS secret record*, which stores a change to the secrets of AWS KMS clients.
//!
//! The secret access key of a client is derived from the [clients key](crate::signing_secret) and a
//! salt. To replace all secrets, a server chooses a new salt and stores it in a new, numbered
//! record:
//!
//! ```text
//! name      clients key ‖ "--aws-secrets-" ‖ number, starting at 1
//! creator   "aws-secrets " ‖ current salt ‖ " " ‖ old salt ‖ " " ‖ time when the old secrets expire
//! ```
//!
//! A record is stored as an ordinary key, so that every keystore can store it, and snapshots and
//! migrations include it. The key material of a record is unused. Its data is in the field for the
//! key's creator, which clients can't choose. The salts are not secret.

use keswick_base::clock::Timestamp;

/// Maximum number of records. A server reads all of them at its first request.
pub const RECORDS_MAX: u32 = 1000;

const NAME_INFIX: &str = "--aws-secrets-";
const TEXT_PREFIX: &str = "aws-secrets ";

/// The salts of the secrets after a change. The secrets from before the first replacement have the
/// salt 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Salts {
    /// Salt of the secrets that `kes identity aws` prints.
    pub current: u128,
    /// Salt of the secrets from before the last replacement.
    pub old: u128,
    /// Time from which the secrets with the old salt are rejected.
    pub old_until: Timestamp,
}

impl Salts {
    /// The salts before the first replacement.
    pub const INITIAL: Self = Self {
        current: 0,
        old: 0,
        old_until: Timestamp::ZERO,
    };

    /// Parses the creator of a record. Returns `None` for any other creator.
    pub fn parse(creator: &str) -> Option<Self> {
        let mut words = creator.strip_prefix(TEXT_PREFIX)?.split(' ');
        Some(Self {
            current: u128::from_str_radix(words.next()?, 16).ok()?,
            old: u128::from_str_radix(words.next()?, 16).ok()?,
            old_until: Timestamp::parse_rfc3339(words.next()?)?,
        })
    }

    /// Returns the creator field of a record with these salts.
    pub fn to_creator(self) -> String {
        let until = self.old_until.to_rfc3339();
        format!("{TEXT_PREFIX}{:x} {:x} {until}", self.current, self.old)
    }

    /// Returns whether the secrets with the old salt still work.
    pub fn accepts_old_secrets(self) -> bool {
        Timestamp::now() < self.old_until
    }
}

/// Returns the name of the record with this `number`. The name is not valid if `clients_key` is too
/// long.
pub fn name_of(clients_key: &str, number: u32) -> String {
    format!("{clients_key}{NAME_INFIX}{number}")
}

/// Returns the clients key and the number in a record's name, ignoring ASCII case. Returns `None`
/// for a name of another form.
pub fn parse_name(name: &str) -> Option<(&str, u32)> {
    let start = name.trim_end_matches(|char: char| char.is_ascii_digit());
    let number = name.get(start.len()..)?.parse().ok()?;
    let infix_start = start.len().checked_sub(NAME_INFIX.len())?;
    let (clients_key, infix) = start.split_at_checked(infix_start)?;
    let is_record = infix.eq_ignore_ascii_case(NAME_INFIX) && (1..=RECORDS_MAX).contains(&number);
    is_record.then_some((clients_key, number))
}
