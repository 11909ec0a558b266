//! Selects the keys that `kes key ls --unused` lists.

use keswick_base::clock::Timestamp;
use keswick_base::text::quoting::quote;
use keswick_crypto::aws_secret_record::Salts;
use keswick_crypto::signing_secret::CLIENTS_KEY_CREATOR;
use keswick_wire::key::KeyDescription;

use crate::failure::Failure;
use crate::terminal::output::print_note;

/// Maximum number of keys with unknown uses that are named.
const NAMED_KEYS_MAX: usize = 10;

const SECONDS_PER_HOUR: i64 = 3600;

/// Accepts the keys that are known to be unused, and remembers those whose uses are unknown.
pub(super) struct UnusedFilter {
    /// Length of the period without a use.
    hours: u32,
    /// Number of keys whose uses were not recorded for the whole period.
    unknown_count: usize,
    /// Notes about the first of those keys.
    notes: Vec<String>,
}

impl UnusedFilter {
    pub(super) fn new(hours: u32) -> Self {
        Self {
            hours,
            unknown_count: 0,
            notes: Vec::new(),
        }
    }

    pub(super) fn accepts(&mut self, key: &KeyDescription) -> bool {
        if is_reserved(key) {
            return false;
        }
        if let Some(is_unused) = is_unused(key, self.hours) {
            return is_unused;
        }

        self.unknown_count += 1;
        if self.notes.len() < NAMED_KEYS_MAX {
            let name = quote(&key.name);
            self.notes.push(match &key.uses_recorded_since {
                Some(since) => format!("the uses of {name} are known only from {since}"),
                None => format!("the uses of {name} are unknown"),
            });
        }
        false
    }

    /// Names the keys whose uses are unknown, and fails if there are any.
    pub(super) fn report_unknown(self) -> Result<(), Failure> {
        if self.unknown_count == 0 {
            return Ok(());
        }

        for note in &self.notes {
            print_note(note);
        }
        Err(Failure::Refused(format!(
            "keys that are left out, because their uses were not recorded for the whole period: \
             {}. They are new, restored, merged, imported or in an external keystore; see 'Find \
             unused keys' in use/keys.md",
            self.unknown_count
        )))
    }
}

/// Returns whether the server itself needs `key`, whether or not a client uses it. The server marks
/// such keys in the field for the creator.
fn is_reserved(key: &KeyDescription) -> bool {
    let derives_aws_client_secrets = key.created_by == CLIENTS_KEY_CREATOR;
    // The salts of those secrets are stored as keys too, with the salts in place of the creator.
    let stores_aws_salts = Salts::parse(&key.created_by).is_some();
    derives_aws_client_secrets || stores_aws_salts
}

/// Returns whether `key` has not been used in the last `hours`, or `None` if that is unknown.
fn is_unused(key: &KeyDescription, hours: u32) -> Option<bool> {
    let seconds = |time: &str| Some(Timestamp::parse_rfc3339(time)?.seconds);
    let recorded_since = key.uses_recorded_since.as_deref().and_then(seconds);
    // The server counts the hours from the start of the recording until now, by its own clock.
    let server_now = recorded_since
        .zip(key.uses_recorded_hours)
        .map(|(start, recorded_hours)| start + i64::from(recorded_hours) * SECONDS_PER_HOUR);

    // Use the earlier of the two clocks, so that neither alone can make a key look unused.
    let local_now = Timestamp::now().seconds;
    let now = server_now.map_or(local_now, |server_now| server_now.min(local_now));
    let period_start = now - i64::from(hours) * SECONDS_PER_HOUR;

    // The time of a use is rounded down to its hour.
    if let Some(last) = &key.last_use
        && seconds(&last.at)? + SECONDS_PER_HOUR > period_start
    {
        return Some(false);
    }

    // No use is known in the period. That proves something only if all of it was recorded.
    let is_recorded_for_whole_period =
        server_now.is_some() && recorded_since.is_some_and(|start| start <= period_start);
    let is_created_in_period = seconds(&key.created_at).is_some_and(|time| time > period_start);
    if is_recorded_for_whole_period && !is_created_in_period {
        Some(true)
    } else {
        None
    }
}
