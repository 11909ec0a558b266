//! What the overview keeps of each key.

use std::collections::BTreeMap;

use keswick_wire::key::{KeyDescription, KeyState};
use serde::Serialize;

use crate::time::{DAY, HOUR, Period, Time};

/// The keys of a server.
#[derive(Serialize)]
pub struct Keys {
    /// Number of current keys.
    pub total: usize,
    /// Sorted names of the current keys.
    #[serde(skip)]
    pub(crate) names: Vec<String>,
    /// Name of the key from which the secrets of AWS KMS clients are derived, if it exists. It is
    /// never described.
    pub(crate) reserved: Vec<String>,
    /// Sorted names of the removed keys that can still be restored.
    pub(crate) removed: Vec<String>,
    /// The keys that were described, sorted by name.
    pub described: Vec<Key>,
}

impl Keys {
    pub(crate) fn exists(&self, name: &str) -> bool {
        !matching(&self.names, name).is_empty()
    }

    pub(crate) fn is_removed(&self, name: &str) -> bool {
        !matching(&self.removed, name).is_empty()
    }

    /// Returns the key `name`, or `None` if it was not described.
    pub(crate) fn get(&self, name: &str) -> Option<&Key> {
        let index = self.described.binary_search_by_key(&name, |key| &key.name);
        self.described.get(index.ok()?)
    }

    /// Returns the names of the described keys that meet the `condition`.
    pub(crate) fn names_with(&self, condition: fn(&Key) -> bool) -> Vec<String> {
        self.described
            .iter()
            .filter(|key| condition(key))
            .map(|key| key.name.to_string())
            .collect()
    }
}

/// Returns those of the sorted `names` that match `pattern`, which may end with `*`.
pub(crate) fn matching<'a>(names: &'a [String], pattern: &str) -> &'a [String] {
    let prefix = pattern.strip_suffix('*');
    let first = prefix.unwrap_or(pattern);
    let rest = &names[names.partition_point(|name| name.as_str() < first)..];
    let count = rest.partition_point(|name| match prefix {
        Some(prefix) => name.starts_with(prefix),
        None => name == pattern,
    });
    &rest[..count]
}

/// One key. It is much smaller than its [`KeyDescription`], because an overview may hold a million.
#[derive(Serialize)]
pub struct Key {
    /// Name of the key.
    pub name: Box<str>,
    pub(crate) algorithm: Box<str>,
    /// Number of the current version.
    pub version: u32,
    /// `None` if the keystore doesn't know the time.
    pub(crate) created_at: Option<Time>,
    /// Time of the last rotation, or `None` if there was none.
    pub rotated_at: Option<Time>,
    pub(crate) rotate_every_hours: Option<u32>,
    /// Whether the current version is older than the schedule allows.
    pub rotation_overdue: bool,
    pub(crate) deletion_protected: bool,
    pub(crate) disabled: bool,
    /// Whether a version is disabled, or removed and not yet purged.
    pub(crate) has_unusable_version: bool,
    /// Whether this is the default key of an object store.
    pub(crate) default_key: bool,
    /// Start of the hour of the last recorded use, or `None` if there is none.
    pub(crate) last_use: Option<Time>,
    /// Whether the key is known to have had no use, for at least a day since its creation.
    #[serde(skip)]
    pub(crate) is_never_used: bool,
    /// Whether the key was used in the last three days, but not in the last two hours.
    #[serde(skip)]
    pub(crate) was_used_recently: bool,
    /// Whether the key is a default key that lacks a protection which the keystore offers.
    #[serde(skip)]
    pub(crate) lacks_protection: bool,
    #[serde(flatten)]
    pub(crate) labels: Option<Box<Labels>>,
}

/// The free texts of a key.
#[derive(Serialize)]
pub(crate) struct Labels {
    pub(crate) description: String,
    /// Names and values. A map would take several times the memory.
    #[serde(serialize_with = "serialize_pairs")]
    pub(crate) tags: Vec<(String, String)>,
}

fn serialize_pairs<S: serde::Serializer>(
    pairs: &[(String, String)],
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().map(|(name, value)| (name, value)))
}

impl Labels {
    /// Returns `None` if there is neither a description nor a tag.
    fn new(description: String, tags: BTreeMap<String, String>) -> Option<Box<Self>> {
        (!description.is_empty() || !tags.is_empty()).then(|| {
            let mut tags = tags.into_iter().collect::<Vec<_>>();
            tags.shrink_to_fit();
            Box::new(Self { description, tags })
        })
    }
}

impl Key {
    pub(crate) fn new(key: KeyDescription, now: Time) -> Self {
        let current = key.current_version().filter(|current| current.version > 1);
        let created_at = Time::parse(&key.created_at);
        let rotated_at = current.and_then(|current| Time::parse(&current.created_at));

        // A schedule counts only the hours in which the cluster runs, and each restart can add an
        // hour. So allow a day of delay, unless the cluster itself says that the rotation is due.
        let is_too_old = rotated_at
            .or(created_at)
            .zip(key.rotate_every_hours)
            .is_some_and(|(time, hours)| now.seconds_since(time) > u64::from(hours) * HOUR + DAY);

        // The recording starts with the first full hour after the creation.
        let recorded_since = key.uses_recorded_since.as_deref().and_then(Time::parse);
        let is_recorded_from_start = recorded_since
            .zip(created_at)
            .is_some_and(|(start, creation)| start.seconds_since(creation) <= 2 * HOUR);
        let is_never_used =
            key.last_use.is_none() && is_recorded_from_start && key.uses_recorded_hours >= Some(24);

        let last_use = key.last_use.as_ref().and_then(|last| Time::parse(&last.at));
        let is_recent = |time| (2 * HOUR..3 * DAY).contains(&now.seconds_since(time));

        Self {
            is_never_used,
            was_used_recently: last_use.is_some_and(is_recent),
            version: current.map_or(1, |current| current.version),
            created_at,
            rotated_at,
            rotate_every_hours: key.rotate_every_hours,
            rotation_overdue: is_too_old || key.rotate_in_hours == Some(0),
            deletion_protected: key.deletion_protected,
            disabled: !key.state.is_enabled(),
            has_unusable_version: key
                .versions
                .iter()
                .any(|version| matches!(version.state, KeyState::Disabled | KeyState::Removed)),
            default_key: false,
            lacks_protection: false,
            last_use,
            name: key.name.into(),
            algorithm: key.algorithm.into(),
            labels: Labels::new(key.description, key.tags),
        }
    }

    /// Returns whether an operator should look at the key.
    pub fn needs_attention(&self) -> bool {
        self.rotation_overdue || self.has_alarming_state()
    }

    pub(crate) fn has_alarming_state(&self) -> bool {
        self.disabled || self.lacks_protection || (self.default_key && self.has_unusable_version)
    }

    /// Describes the time since the last use, which is recorded by the hour. Returns `None` if no
    /// use is recorded.
    pub fn time_since_use(&self, now: Time) -> Option<String> {
        Some(match now.seconds_since(self.last_use?) {
            ..HOUR => "this hour".to_owned(),
            seconds if seconds < 2 * HOUR => "last hour".to_owned(),
            seconds => format!("{} ago", Period::rounded(seconds).short()),
        })
    }

    /// Returns the time between two scheduled rotations, or `None` if there is no schedule.
    pub fn schedule(&self) -> Option<Period> {
        self.rotate_every_hours.map(Period::of_hours)
    }

    /// Describes the state and the protection in a few words. An ordinary key has none.
    pub fn state(&self) -> String {
        let words = [
            (self.disabled, "disabled"),
            (self.has_unusable_version, "version unusable"),
            (self.deletion_protected, "protected"),
            (self.lacks_protection, "unprotected"),
        ];
        words
            .into_iter()
            .filter_map(|(applies, word)| applies.then_some(word))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

#[cfg(test)]
mod tests {
    use keswick_wire::key::parse_key_description;

    use super::*;

    #[test]
    fn a_pattern_selects_its_range_of_the_names() {
        let names = ["a", "ab", "ac", "b"].map(str::to_owned);
        assert_eq!(matching(&names, "a"), ["a"]);
        assert_eq!(matching(&names, "a*"), ["a", "ab", "ac"]);
        assert_eq!(matching(&names, "*"), names);
        assert!(matching(&names, "aa").is_empty() && matching(&names, "c*").is_empty());
    }

    #[test]
    fn a_rotation_is_overdue_a_day_after_its_interval_or_if_the_cluster_says_so() {
        let is_overdue = |fields: &str, now: &str| {
            let json = format!(r#"{{"created_at":"2020-01-01T00:00:00Z",{fields}}}"#);
            let key = parse_key_description(json.as_bytes()).expect("JSON");
            Key::new(key, Time::parse(now).expect("a time")).rotation_overdue
        };
        // Version 3 is not in use yet, so it is no rotation.
        let rotated = r#""rotate_every_hours":48,"rotate_in_hours":9,"versions":[
            {"version":2,"created_at":"2027-01-01T00:00:00Z"},
            {"version":3,"created_at":"2027-01-04T00:00:00Z","state":"added"}]"#;

        assert!(!is_overdue(rotated, "2027-01-04T00:00:00Z"));
        assert!(is_overdue(rotated, "2027-01-04T00:00:01Z"));
        assert!(!is_overdue(
            r#""name":"unscheduled""#,
            "2027-01-04T00:00:00Z"
        ));

        let due = r#""rotate_every_hours":48,"rotate_in_hours":0"#;
        assert!(is_overdue(due, "2020-01-02T00:00:00Z"));
    }
}
