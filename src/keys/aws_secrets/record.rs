//! The record of a change to the secrets of AWS KMS clients.
//!
//! ```text
//! name      clients key ‖ "--aws-secrets-" ‖ number, starting at 1
//! creator   "aws-secrets " ‖ current salt ‖ " " ‖ old salt ‖ " " ‖ time at which the old secrets end
//! ```
//!
//! A record is an ordinary key, so that every keystore can store it, and snapshots and migrations include it. Only its
//! creator field has a meaning. Clients can't choose that field. The salts are not secret.

use crate::base::clock::Timestamp;

const NAME_INFIX: &str = "--aws-secrets-";
const TEXT_PREFIX: &str = "aws-secrets ";

/// The salts of the secrets after a change. The secrets from before the first replacement have the salt 0.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Salts {
    pub(super) current: u128,
    pub(super) old: u128,
    /// Time from which the secrets with the old salt are rejected.
    pub(super) old_until: Timestamp,
}

impl Salts {
    /// The salts before the first replacement.
    pub(super) const INITIAL: Self = Self {
        current: 0,
        old: 0,
        old_until: Timestamp::ZERO,
    };

    /// Parses the creator of a record. Returns `None` for any other creator.
    pub(super) fn parse(creator: &str) -> Option<Self> {
        let mut words = creator.strip_prefix(TEXT_PREFIX)?.split(' ');
        Some(Self {
            current: u128::from_str_radix(words.next()?, 16).ok()?,
            old: u128::from_str_radix(words.next()?, 16).ok()?,
            old_until: Timestamp::parse_rfc3339(words.next()?)?,
        })
    }

    pub(super) fn to_creator(self) -> String {
        let until = self.old_until.to_rfc3339();
        format!("{TEXT_PREFIX}{:x} {:x} {until}", self.current, self.old)
    }

    pub(super) fn accepts_old_secrets(self) -> bool {
        Timestamp::now() < self.old_until
    }
}

/// Returns the name of the record with this `number`. The name is not valid if `clients_key` is too long.
pub(super) fn name_of(clients_key: &str, number: u32) -> String {
    format!("{clients_key}{NAME_INFIX}{number}")
}

/// Returns whether `name` has the form of a record's name, in any case.
pub(in crate::keys) fn is_record_name(name: &str) -> bool {
    let start = name.trim_end_matches(|char: char| char.is_ascii_digit());
    start.len() < name.len() && start.to_ascii_lowercase().ends_with(NAME_INFIX)
}
