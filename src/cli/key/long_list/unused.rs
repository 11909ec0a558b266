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
        // The server needs its reserved keys whether or not a client uses them.
        if key.created_by == CLIENTS_KEY_CREATOR || Salts::parse(&key.created_by).is_some() {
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

/// Returns whether `key` has not been used for `hours`, or `None` if that is unknown.
fn is_unused(key: &KeyDescription, hours: u32) -> Option<bool> {
    let seconds = |time: &str| Some(Timestamp::parse_rfc3339(time)?.seconds);
    let recorded_since = key.uses_recorded_since.as_deref().and_then(seconds);
    let server_time = recorded_since
        .zip(key.uses_recorded_hours)
        .map(|(start, hours)| start + i64::from(hours) * 3600);

    // Use the earlier of the two clocks, so that neither alone can make a key look unused.
    let since = Timestamp::now()
        .seconds
        .min(server_time.unwrap_or(i64::MAX))
        - i64::from(hours) * 3600;

    // The time of a use is rounded down to its hour.
    if let Some(last) = &key.last_use
        && seconds(&last.at)? + 3600 > since
    {
        return Some(false);
    }

    (server_time.and(recorded_since)? <= since && seconds(&key.created_at) <= Some(since))
        .then_some(true)
}
