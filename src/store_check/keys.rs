//! Looks up the keys of an object store in the cluster, and chooses the command that repairs one.

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::clock::Timestamp;
use keswick_base::name::is_valid_key_name;
use keswick_client::concurrent_reads::ConcurrentReads;
use keswick_client::concurrent_reads::keys::{KEYSTORE_RATE, describe_each};
use keswick_client::{Client, ClientError};
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::{DeletedKeyDescription, KeyDescription, KeyState, KeyVersionDescription};

/// Advice that follows every repair of a key.
pub(crate) const RESTART_ADVICE: &str =
    "Then restart the store; see 'After a repair, restart MinIO' in deploy/minio.md";

/// Advice for a key version that the restore of an older snapshot has lost.
pub(crate) const MERGE_ADVICE: &str = "if a restore has lost a key version, try a newer \
                                       snapshot with 'kes cluster snapshot merge --dry-run FILE', \
                                       and then merge it";

/// Advice for a key that the cluster has never had.
pub(crate) const STATIC_KEY_ADVICE: &str = "If MinIO has had a static key \
                                            (MINIO_KMS_SECRET_KEY), import it; see 'If MinIO \
                                            started first' in deploy/from-static-key.md";

/// What the cluster knows about a key.
pub(crate) struct ClusterKey {
    /// The current key, `None` if there is none, or why that is unknown.
    pub(crate) current: Result<Option<KeyDescription>, ClientError>,
    /// Whether a removed key of this name is known to be restorable.
    pub(crate) has_removed_key: bool,
    /// Whether the current key was created after the removal of a restorable key of this name. The
    /// order matters, because a move of the keys to another keystore also leaves a removed key.
    /// That one is only a copy of the current key, and was removed after its creation.
    pub(crate) is_recreated: bool,
    /// Whether the cluster has confirmed that it has no restorable removed key of this name.
    lacks_removed_key: bool,
    /// Versions for which the cluster has recently refused requests, as far as it reports them.
    refused_versions: BTreeSet<u32>,
}

/// Queries the current and the removed keys with each of the `names`. An invalid name counts as a
/// missing key, without a request.
pub(crate) async fn look_up(
    client: &Client,
    names: BTreeSet<&str>,
) -> BTreeMap<String, ClusterKey> {
    let (valid, invalid): (Vec<_>, Vec<_>) = names
        .into_iter()
        .map(str::to_owned)
        .partition(|name| is_valid_key_name(name));
    let mut keys: BTreeMap<_, _> = invalid
        .into_iter()
        .map(|name| (name, ClusterKey::new(Ok(None))))
        .collect();

    let add_current = async |name: &str, key: Result<KeyDescription, ClientError>| {
        let current = match key {
            Ok(key) => Ok(Some(KeyDescription {
                name: name.to_owned(),
                ..key
            })),
            Err(ClientError::Api { message, .. }) if message.starts_with(KEY_NOT_FOUND) => Ok(None),
            Err(error) => Err(error),
        };
        keys.insert(name.to_owned(), ClusterKey::new(current));
        Ok::<_, !>(())
    };
    let Ok(()) = describe_each(client, &valid, KEYSTORE_RATE, add_current).await;

    let add_removed = async |name, removed: Result<Vec<_>, ClientError>| {
        let removed = match removed {
            // The server or its keystore keeps no removed keys.
            Err(error) if matches!(error.status(), Some(404 | 501)) => Some(Vec::new()),
            // Ignore any other error: it only makes the findings less specific.
            removed => removed.ok(),
        };
        if let (Some(key), Some(removed)) = (keys.get_mut(name), removed) {
            key.add_removed(name, &removed);
        }
        Ok::<_, !>(())
    };
    let Ok(()) = ConcurrentReads::new(client, "Reading the removed keys")
        .for_each(
            &valid,
            async |name| client.deleted_keys(name).await,
            add_removed,
        )
        .await;

    keys
}

/// Records in `keys` the versions for which the cluster has refused requests. The objects
/// themselves don't reveal which version they need.
pub(crate) async fn add_refused_versions(client: &Client, keys: &mut BTreeMap<String, ClusterKey>) {
    if !keys.values().any(|key| matches!(key.current, Ok(Some(_)))) {
        return;
    }
    // Ignore the error: it only makes the advice less specific.
    let Ok(survey) = client.survey_any().await else {
        return;
    };

    let members = survey
        .members
        .iter()
        .filter_map(|member| member.report.as_ref());
    for problem in members
        .chain([&survey.server])
        .flat_map(|report| &report.clients)
    {
        // A client's problem lists several keys but only one version, which may belong to any of
        // them. `repair_of_objects` therefore also checks that the version is unusable.
        for (_, key) in keys
            .iter_mut()
            .filter(|(name, _)| problem.keys.contains(*name))
        {
            key.refused_versions.extend(problem.version);
        }
    }
}

impl ClusterKey {
    fn new(current: Result<Option<KeyDescription>, ClientError>) -> Self {
        Self {
            current,
            has_removed_key: false,
            is_recreated: false,
            lacks_removed_key: false,
            refused_versions: BTreeSet::new(),
        }
    }

    /// Records whether one of the `removed` keys is a restorable key with this `name`, and whether
    /// the current key was created after its removal.
    fn add_removed(&mut self, name: &str, removed: &[DeletedKeyDescription]) {
        // A time that cannot be parsed counts as earlier than all others.
        let seconds =
            |time: &str| Timestamp::parse_rfc3339(time).map_or(i64::MIN, |time| time.seconds);
        let is_restorable = |key: &DeletedKeyDescription| key.purge_in_hours.is_some();
        let first_removal = removed
            .iter()
            .filter(|key| key.name == name && is_restorable(key))
            .map(|key| seconds(&key.deleted_at))
            .min();

        self.has_removed_key = first_removal.is_some();
        self.lacks_removed_key = first_removal.is_none();
        if let (Some(removal), Ok(Some(key))) = (first_removal, &self.current) {
            self.is_recreated = removal <= seconds(&key.created_at);
        }
    }

    /// Returns when the first known key of this name was created. Returns `None` if that is
    /// unknown, as it is for a removed key until that is added to the current key.
    pub(crate) fn first_created_at(&self) -> Option<Timestamp> {
        let key = self.current.as_ref().ok()?.as_ref()?;
        let first = key
            .versions
            .iter()
            .map(|version| &version.created_at)
            .chain([&key.created_at])
            .map(|time| Timestamp::parse_rfc3339(time))
            .min()?;
        first.filter(|_| self.lacks_removed_key)
    }

    /// Returns the steps that make the key `name` usable, or `None` if the cluster shows no problem
    /// with the key.
    pub(crate) fn repair_of_key(&self, name: &str) -> Option<String> {
        let step = match self.current.as_ref().ok()? {
            Some(key) if key.state == KeyState::Disabled => format!("run 'kes key enable {name}'"),
            Some(_) => return None,
            None if self.has_removed_key => format!("run 'kes key restore {name}'"),
            None => {
                return Some(format!(
                    "if objects were encrypted with this key, bring it back with 'kes cluster \
                     snapshot merge', and do not create it. If none were, use 'kes key create'. \
                     {STATIC_KEY_ADVICE}. {RESTART_ADVICE}"
                ));
            }
        };
        Some(format!("{step}. {RESTART_ADVICE}"))
    }

    /// Returns a fingerprint of the key for the file of `--resume`: one string for the key itself,
    /// and one for each version. Returns `None` if the state of the key is unknown.
    ///
    /// The strings have the forms `key TIME STATE`, `1 STATE`, `2 TIME STATE` and so on.
    ///
    /// With `--resume`, a scan of the objects continues an earlier run, whose results are invalid
    /// if the key has changed. A rotation is harmless, and only adds a string. Any other change
    /// replaces a string, which the scan notices.
    pub(crate) fn version_states(&self) -> Option<BTreeSet<String>> {
        let Some(key) = self.current.as_ref().ok()? else {
            return Some(BTreeSet::from(["missing".to_owned()]));
        };

        let text = |state: &KeyState| String::from(state.clone());
        let mut states = BTreeSet::from([format!("key {} {}", key.created_at, text(&key.state))]);
        // A key lists its versions only after its first rotation. Version 1 has no date here, so
        // that its string is the same before and after that rotation.
        if key.versions.is_empty() {
            states.insert(format!("1 {}", text(&KeyState::Enabled)));
        }
        states.extend(key.versions.iter().map(|version| match version.version {
            1 => format!("1 {}", text(&version.state)),
            number => format!("{number} {} {}", version.created_at, text(&version.state)),
        }));
        Some(states)
    }

    /// Returns the steps that make old objects of the key `name` readable, or `None` if the cluster
    /// shows no problem with the key.
    pub(crate) fn repair_of_objects(&self, name: &str) -> Option<String> {
        if let Some(steps) = self.repair_of_key(name) {
            return Some(steps);
        }

        let key = self.current.as_ref().ok()?.as_ref()?;
        let version_repair = key
            .versions
            .iter()
            .filter(|version| self.refused_versions.contains(&version.version))
            .find_map(|version| repair_of_version(name, version));

        let removed_key_repair = || {
            format!(
                "{MERGE_ADVICE}. Otherwise, {}",
                addition_of_removed_key(name)
            )
        };
        version_repair.or_else(|| self.has_removed_key.then(removed_key_repair))
    }
}

/// Returns the steps that restore the removed key `name` although a new key has taken its name.
/// `kes key restore --add` merges the two, so that the current key also decrypts the ciphertexts of
/// the removed key.
pub(crate) fn addition_of_removed_key(name: &str) -> String {
    format!(
        "if the store has used the removed key of this name, run 'kes key restore --add {name}'. \
         That cannot be undone, so never add a compromised key. {RESTART_ADVICE}"
    )
}

/// Returns the steps that make `version` of the key `name` usable, or `None` if it is usable.
pub(crate) fn repair_of_version(name: &str, version: &KeyVersionDescription) -> Option<String> {
    let number = version.version;
    let command = |verb| format!("'kes key version {verb} {name} {number}'");
    match version.state {
        KeyState::Disabled => Some(format!("run {}. {RESTART_ADVICE}", command("enable"))),
        KeyState::Removed => Some(format!(
            "run {} and {}. {RESTART_ADVICE}",
            command("restore"),
            command("enable")
        )),
        KeyState::Erased => Some(format!(
            "version {number} was purged, which no merge undoes. Keep an earlier snapshot, and \
             restore it into a separate cluster; see 'Rehearse a restore' in operate/restore.md"
        )),
        _ => None,
    }
}

#[cfg(test)]
impl ClusterKey {
    /// Returns an enabled key that is protected against removal.
    pub(crate) fn protected(name: &str, has_removed_key: bool) -> Self {
        Self {
            current: Ok(Some(KeyDescription {
                name: name.to_owned(),
                deletion_protected: true,
                ..KeyDescription::default()
            })),
            has_removed_key,
            is_recreated: false,
            lacks_removed_key: !has_removed_key,
            refused_versions: BTreeSet::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_key_of_the_same_name_may_be_older() {
        let (earlier, later) = ("2026-01-01T00:00:00Z", "2027-01-01T00:00:00Z");
        let key = |versions| {
            ClusterKey::new(Ok(Some(KeyDescription {
                created_at: later.to_owned(),
                versions,
                ..KeyDescription::default()
            })))
        };

        // The listing of the removed keys has failed.
        let mut only = key(Vec::new());
        assert_eq!(only.first_created_at(), None);

        only.add_removed("a", &[]);
        assert_eq!(only.first_created_at(), Timestamp::parse_rfc3339(later));

        let mut removed = DeletedKeyDescription {
            name: "a".to_owned(),
            id: String::new(),
            deleted_at: later.to_owned(),
            purge_in_hours: Some(1),
            restorable_versions: Vec::new(),
        };
        only.add_removed("a", std::slice::from_ref(&removed));
        assert_eq!(only.first_created_at(), None);

        // The removed key has become a version of the current key.
        removed.purge_in_hours = None;
        let version = serde_json::json!({"version": 2, "created_at": earlier, "state": "added"});
        let mut merged = key(vec![serde_json::from_value(version).unwrap()]);
        merged.add_removed("a", &[removed]);
        assert_eq!(merged.first_created_at(), Timestamp::parse_rfc3339(earlier));
    }

    #[test]
    fn the_harmless_merge_comes_before_the_final_addition_of_a_removed_key() {
        // Adding the removed key can't be undone, so the advice names it last.
        let steps = ClusterKey::protected("a", /* has_removed_key */ true)
            .repair_of_objects("a")
            .unwrap();

        let (before, after) = steps.split_once("kes key restore --add a").unwrap();
        assert!(before.contains("merge --dry-run"));
        assert!(after.contains("cannot be undone") && after.contains("compromised"));
    }
}
