//! Provides facts about the cluster and its keys for a diagnosis. Needs no leader and no quorum.

use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::limits::CLUSTER_VERSIONS_MAX;
use keswick_crypto::at_rest::RootKeyId;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{State, VersionStage};
use keswick_wire::diagnosis::{
    FormerData, LoadedSecrets, MemberFacts, NodeReport, ReportScope, SecretFacts, SurveyedMember,
    Usage,
};

use crate::admin::ClusterAdmin;
use crate::keys::removed_keys::removed_keys_newest_first;
use crate::secrets::secret_limit_diagnosis;

impl ClusterAdmin {
    /// Returns the facts about this node as a member of its cluster. `kv_mounts` is its setting
    /// `transit.kv_mount`. Reads every key.
    pub fn facts(&self, kv_mounts: &[String]) -> MemberFacts {
        let availability = self.root_key_availability();
        let state = self.raft().local().state();
        // Leave out the keys for which an operator has ended the essential mark.
        let essential = state
            .essential_keys()
            .filter(|(_, mark)| mark.ended_by.is_none());
        let backed_up = self.backups().coverage.count_in(&state);
        let a_day_ago = Timestamp::from_seconds(Timestamp::now().seconds - 24 * 3600);
        let site = self.raft().local().settings().site.clone();
        // Only a node that belongs to a site can have rejoined after a takeover.
        let has_site = !site.is_empty();

        MemberFacts {
            restart_problem: availability
                .problem()
                .or_else(|| availability.join_secret_problem()),
            unseal_errors: availability.service_errors(),
            secrets: self.secret_facts(&state),
            versions: Usage {
                used: state.counts().versions as u64,
                limit: Some(CLUSTER_VERSIONS_MAX as u64),
            },
            keys_near_version_limit: keys_near_version_limit(&state),
            kv_limit: secret_limit_diagnosis(&state, kv_mounts),
            snapshots: self.scheduled_snapshots(),
            snapshot_downloaded: self.backups().last_download(),
            newest_used_key: state.newest_used_key(a_day_ago).map(|time| time.seconds),
            keys_with_backup: Some(backed_up.verified),
            keys_only_downloaded: Some(backed_up.only_downloaded),
            // The setting has no effect on keys in an external keystore, which need no quorum.
            decrypts_without_quorum: self.raft().local().settings().decrypts_without_quorum
                && !state.keys_elsewhere(),
            essential_keys: essential.map(|(name, _)| name.to_owned()).collect(),
            site_lags: self.raft().peers().site_lags(),
            complete_as_of: self.complete_as_of().map(|time| time.seconds),
            takeover_excluded: state.sites().takeover.clone().unwrap_or_default(),
            former_data: has_site.then(|| FormerData::clone(&self.former_data.load())),
            site,
            ..self.raft().facts()
        }
    }

    /// Returns the facts about this node's root keys and join secrets, or `None` if the cluster has
    /// no root key yet.
    fn secret_facts(&self, state: &State) -> Option<SecretFacts> {
        let root = state.current_root()?;
        let raft = self.raft();
        let active = RootKeyId(root.key_id);
        let former = raft
            .root_keys()
            .used_root_keys()
            .into_iter()
            .filter(|id| *id != active);

        // Only a clean disk reports the epoch of the current root key.
        let is_disk_clean = raft.old_records().clean_epoch() == root.epoch;

        Some(SecretFacts {
            active_root_key: active.to_string(),
            rotation_is_unfinished: state.roots().len() > 1,
            runs_rotation: self.runs_rotation(),
            has_old_records: !is_disk_clean,
            erasure_in_hours: state.hours_until_erasure(),
            root_keys: LoadedSecrets {
                loaded: self
                    .seals()
                    .keyring()
                    .keys()
                    .iter()
                    .map(|key| key.id().to_string())
                    .collect(),
                former: former.map(|id| id.to_string()).collect(),
            },
            join_secrets: self.root_key_availability().join_secrets(),
        })
    }

    /// Registers the callback that provides this node's report to other members. Only the first
    /// call has an effect.
    pub fn set_report_source(
        &self,
        source: impl Fn(ReportScope) -> Option<NodeReport> + Send + Sync + 'static,
    ) {
        self.raft().set_report_source(source);
    }

    /// Requests the reports of all other members, and waits up to `timeout` for them.
    pub async fn collect_reports(
        &self,
        scope: ReportScope,
        timeout: Duration,
    ) -> Vec<SurveyedMember> {
        self.raft().peers().collect_reports(scope, timeout).await
    }

    /// Describes when this node will stop serving keys for lack of a quorum. Returns `None` if no
    /// such stop is imminent.
    pub fn read_deadline_warning(&self) -> Option<String> {
        self.raft().reads().read_deadline_warning()
    }

    /// Returns why this node is not a member yet. Returns `None` if it is one, or has only just
    /// started to wait.
    pub fn bootstrap_wait_reason(&self) -> Option<String> {
        self.raft().bootstrapper().bootstrap_wait_reason()
    }

    /// Sets the memory that this node may use.
    pub fn set_memory_limit(&self, bytes: Option<u64>) {
        self.raft().peers().set_memory_limit(bytes);
    }

    /// Returns the most memory that this node needs for its state.
    pub fn state_memory_bytes(&self) -> u64 {
        self.raft().local().with_state(State::peak_memory_bytes)
    }

    /// Returns whether this node's disk is too full to accept changes.
    pub fn is_disk_full(&self) -> bool {
        self.raft().local().is_disk_full()
    }

    /// Returns whether this node rejects changes because its disk hangs.
    pub fn is_disk_hung(&self) -> bool {
        self.raft().local().is_disk_hung()
    }

    /// Returns whether this node's state has a key `name`. Removed keys don't count.
    pub fn has_key(&self, name: &str) -> bool {
        self.raft()
            .local()
            .with_state(|state| state.key(name).is_some())
    }

    /// Returns whether this node's state has a current key `name` that is not disabled.
    pub fn has_enabled_key(&self, name: &str) -> bool {
        self.has_key(name)
            && !self
                .raft()
                .local()
                .with_state(|state| state.settings(name).is_disabled)
    }

    /// Returns when the key `name` was last removed, and for how many more hours it can be
    /// restored. Returns `None` if no key with this name can be restored.
    pub fn latest_removal(&self, name: &str) -> Option<(Timestamp, u64)> {
        let removed = self
            .raft()
            .local()
            .with_state(|state| removed_keys_newest_first(state, name));
        removed.iter().find_map(|key| {
            // Skip a key that doesn't expire. An operator has attached it to the current key of the
            // same name, so that its ciphertexts decrypt again.
            let hours_left = key.hours?;
            Some((key.deleted_at, hours_left))
        })
    }

    /// Returns whether the key `name` has the version `number`, and that version can decrypt.
    pub fn has_usable_version(&self, name: &str, number: u32) -> bool {
        match self.version_stage(name, number) {
            Some(stage) => matches!(stage, VersionStage::Added | VersionStage::Used),
            // The first version of a key may have no record of its own.
            None => number == FIRST_VERSION && self.has_key(name),
        }
    }

    /// Returns the stage of a version of the key `name`, or `None` if the cluster has no record of
    /// that version.
    pub fn version_stage(&self, name: &str, number: u32) -> Option<VersionStage> {
        self.raft()
            .local()
            .with_state(|state| Some(state.version(name, number)?.stage))
    }

    /// Returns when the key `name` was created, or `None` if the cluster has no such key.
    pub fn key_created_at(&self, name: &str) -> Option<Timestamp> {
        self.raft()
            .local()
            .with_state(|state| Some(state.key(name)?.created_at))
    }

    /// Returns when a version of the key `name` was created, or `None` if the cluster has no record
    /// of that version.
    pub fn version_created_at(&self, name: &str, number: u32) -> Option<Timestamp> {
        self.raft()
            .local()
            .with_state(|state| Some(state.version(name, number)?.created_at))
    }
}

/// Returns the first ten keys whose schedule reaches the limit of versions within 30 days.
pub(crate) fn keys_near_version_limit(state: &State) -> Vec<String> {
    state
        .all_settings()
        .filter_map(|(name, settings)| {
            // Skip the usual schedules of a week or more. They need decades to reach the limit, and
            // a lookup for every key would take too long.
            let interval_hours = settings.schedule?.every;
            if interval_hours >= 7 * 24 {
                return None;
            }

            let (newest, _) = state.versions_of(name).next_back()?;
            let versions_left = state.key(name)?.versions_max().saturating_sub(newest);
            (versions_left * interval_hours < 30 * 24).then(|| name.to_owned())
        })
        .take(10)
        .collect()
}
