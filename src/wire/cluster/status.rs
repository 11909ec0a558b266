//! The status of a cluster and its members, as `/v1/cluster/status` reports it.
//! `keswick_state_machine` explains essential keys (`EssentialMark`), and sites and takeovers
//! (`Sites`).

use std::collections::BTreeMap;

use keswick_base::absence::AbsenceCause;
use keswick_base::text::duration::display_seconds;
use serde::{Deserialize, Serialize};

use crate::migration::SkippedEntries;
use crate::status::reader;

/// Response body of `/v1/cluster/status`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClusterStatus {
    /// Cluster ID in hex; empty if the node belongs to no cluster.
    pub cluster_id: String,
    /// Name of the responding node. All other fields are that node's view.
    pub node: String,
    /// Name of the leader; empty if there is none.
    pub leader: String,
    /// State of the backup jobs. Absent if the node runs a release that doesn't know it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_job: Option<crate::backup_job::BackupJobStatus>,
    /// Current Raft term.
    pub term: u64,
    /// Health of the cluster.
    pub health: ClusterHealth,
    /// Index of the last entry that the node has applied.
    pub applied: u64,
    /// Index of the last entry that is known to be committed.
    pub committed: u64,
    /// Number of keys.
    pub keys: u64,
    /// Number of policies, excluding those from a configuration file.
    pub policies: u64,
    /// Number of identities, excluding those from a configuration file.
    pub identities: u64,
    /// Whether the keys are in an external keystore instead of the cluster.
    pub keys_elsewhere: bool,
    /// Status of the key migration; omitted if none is in progress.
    #[serde(skip_serializing_if = "MigrationStatus::is_none")]
    pub migration: MigrationStatus,
    /// Number of keys that are being created or deleted in the external keystore.
    pub pending: u64,
    /// Status of the root key.
    pub root_key: RootKeyStatus,
    /// All members of the cluster.
    pub members: Vec<MemberStatus>,
    /// Feature level, which decides the formats that the nodes write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level: Option<u64>,
    /// The next feature level and what is blocking it. Omitted if the node supports no higher
    /// level.
    #[serde(skip_serializing_if = "PendingFeatureLevel::is_none")]
    pub next_level: PendingFeatureLevel,
    /// Operator action needed to make the cluster fully functional; omitted if there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// Whether the node's data directory was deleted or moved; omitted if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub directory_lost: bool,
    /// Names of the essential keys; omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub essential_keys: Vec<String>,
    /// Names of the keys that are no longer marked as essential, while some members have yet to
    /// confirm that change; omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ending_essential_keys: Vec<String>,
    /// How far each other site is behind the node; omitted if there is no other site, or the node
    /// has no quorum.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub site_lags: BTreeMap<String, SiteLag>,
    /// Time up to which the node has all changes, in RFC 3339. Only a node with a site reports it,
    /// and only after it has lost the quorum.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub complete_as_of: String,
    /// Names of the members that were excluded when this site took over from another one. Omitted
    /// unless the operator has yet to end the takeover.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub takeover_excluded: Vec<String>,
    /// Hours within which the members begin to erase deleted and expired keys from their disks.
    /// Omitted if no erasure is scheduled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub erasure_in_hours: Option<u64>,
    /// Number of KV secrets among `keys`; omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kv_secrets: Option<u64>,
    /// A log index that covers all changes acknowledged before the request. Omitted if the node
    /// could not catch up with a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_index: Option<u64>,
    /// Names of the removed members that may still serve clients; omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_members: Vec<String>,
}

impl ClusterStatus {
    /// Returns the member called `name`, if there is one.
    pub fn member(&self, name: &str) -> Option<&MemberStatus> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Returns whether the responding node is a member of a cluster.
    pub fn is_from_member(&self) -> bool {
        !self.cluster_id.is_empty() && self.health != ClusterHealth::NotAMember
    }

    /// Returns whether the responding node is a member with a quorum, so that its view is current.
    pub fn has_quorum(&self) -> bool {
        self.is_from_member() && self.health != ClusterHealth::NoQuorum
    }
}

/// How far the most up-to-date member of a site is behind the responding node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SiteLag {
    /// Number of log entries that the site lacks. `None` if it has not responded since the node
    /// started.
    pub entries: Option<u64>,
    /// Seconds for which the site has lacked one of these entries.
    pub seconds: u64,
}

impl SiteLag {
    /// Describes the lag for people, as in `12 log entries behind, for 3m`.
    pub fn describe(self) -> String {
        let entries = match self.entries {
            None => "an unknown number of log entries behind".to_owned(),
            Some(0) => return "up to date".to_owned(),
            Some(1) => "1 log entry behind".to_owned(),
            Some(entries) => format!("{entries} log entries behind"),
        };

        match self.seconds {
            0 => entries,
            seconds => format!("{entries}, for {}", display_seconds(seconds)),
        }
    }
}

/// A feature level that is not in effect yet.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PendingFeatureLevel {
    /// Number of the level.
    pub level: u64,
    /// First release that supports the level.
    pub release: String,
    /// Names of the members that don't support the level or don't respond.
    pub members: Vec<String>,
    /// Seconds until the level takes effect, provided that all members keep supporting it.
    pub seconds: u64,
    /// Whether the configuration prevents the upgrade to this level.
    pub held: bool,
}

impl PendingFeatureLevel {
    /// Returns whether there is no next level.
    pub fn is_none(&self) -> bool {
        self.level == 0
    }
}

/// Health of a cluster, as one of its nodes sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ClusterHealth {
    /// All members are reachable and up to date.
    Healthy,
    /// The cluster has a quorum but needs attention. A member is unreachable, unable to serve or
    /// lagging, or the `problem` field is set.
    Degraded,
    /// The disk of a member is nearly full. If that member is the leader, writes fail.
    #[serde(rename = "disk full")]
    DiskFull,
    /// There is no quorum. Writes fail, and reads will soon fail too.
    #[serde(rename = "no quorum")]
    NoQuorum,
    /// The node is waiting to be added to the cluster, or has left it.
    #[serde(rename = "not a member")]
    NotAMember,
    /// A snapshot file is being restored.
    Restoring,
    /// A health value from a newer release that this one doesn't recognize.
    #[default]
    #[serde(other)]
    Unknown,
}

impl ClusterHealth {
    /// Returns the name used in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::DiskFull => "disk full",
            Self::NoQuorum => "no quorum",
            Self::NotAMember => "not a member",
            Self::Restoring => "restoring",
            Self::Unknown => "unknown",
        }
    }
}

/// Status of a key migration between the cluster and an external keystore.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MigrationStatus {
    /// Destination: `cluster` or `keystore`; empty if no migration is in progress.
    pub to: String,
    /// Current step: `starting`, `copying`, `complete`, `cutting over` or `rolling back`.
    pub step: String,
    /// Number of key names examined so far. Only the leader, which does the copying, reports
    /// `seen`, `copied`, `conflicts`, `problem` and `skipped`.
    pub seen: u64,
    /// Number of examined keys that had to be copied.
    pub copied: u64,
    /// Names of keys that conflict with a key at the destination. A long list is truncated.
    pub conflicts: Vec<String>,
    /// Reason why keys could not be copied, or why a cut-over or a roll-back was refused.
    pub problem: String,
    /// Entries that were not copied because they hold no usable key; omitted if there are none.
    #[serde(skip_serializing_if = "SkippedEntries::is_empty")]
    pub skipped: SkippedEntries,
}

impl MigrationStatus {
    /// Returns whether no migration is in progress.
    pub fn is_none(&self) -> bool {
        self.to.is_empty()
    }
}

/// Status of the current root key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RootKeyStatus {
    /// Sequence number of the root key, starting at 1.
    pub epoch: u32,
    /// ID of the root key in hex. It reveals nothing about the key.
    pub key_id: String,
    /// Whether a rotation is in progress, so that some keys are still encrypted with an older root
    /// key.
    pub rotating: bool,
    /// Explains why an unavailable root key would prevent this node from restarting. Omitted if all
    /// root keys are available.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
    /// Members that may still have purged keys on disk, or records encrypted with an older root
    /// key; omitted if empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub old_records: Vec<String>,
}

/// Status of one member of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemberStatus {
    /// Name of the member.
    pub name: String,
    /// Node ID in hex. A node that lost its disk rejoins with a new ID.
    pub id: String,
    /// Address for other nodes, as `HOST:PORT`.
    pub address: String,
    /// Address for clients, as `https://HOST:PORT`; may be empty.
    pub api: String,
    /// Current Raft role.
    pub role: MemberRole,
    /// Whether the member counts towards the quorum.
    pub voter: bool,
    /// Index of the last entry that the member is known to have; omitted if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// Replication lag in log entries, relative to the newest entry known to the responding node.
    /// Omitted if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// Whether the member responds.
    pub reachable: bool,
    /// Why the responding node can't reach the member; omitted if it can.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// Cause of `error`: `stopped`, `lookup`, `clock`, `sealed`, `hung_disk`,
    /// `other_data_directory` or `other`. Omitted without an error.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cause: String,
    /// Whether the member's disk is too full for writes.
    pub disk_full: bool,
    /// Whether the member rejects the leader, because it has changes that the leader lacks; omitted
    /// if it doesn't.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rejects_leader: bool,
    /// Paths at which the node has copies of keys that an erasure doesn't delete.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_copies: Vec<String>,
    /// The paths in `other_copies` that are inside the data directory. Omitted without
    /// `other_copies`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copies_in_data_directory: Option<Vec<String>>,
    /// Program version of the member; empty if it doesn't respond.
    pub version: String,
    /// Highest feature level that the member supports; omitted if it doesn't respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub level: Option<u64>,
    /// The member's readiness, as in the `phase` field of `/v1/status`; omitted if not reported.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub phase: String,
    /// The member's `cluster.site`; omitted if it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub site: String,
}

impl MemberStatus {
    /// Returns the copies inside the member's data directory. An erasure or a root key rotation
    /// counts as unfinished until the operator deletes them.
    pub fn blocking_copies(&self) -> impl Iterator<Item = &String> {
        let inside = self.copies_in_data_directory.as_ref();
        inside.unwrap_or(&self.other_copies).iter()
    }

    /// Returns why the member doesn't respond.
    pub fn absence_cause(&self) -> AbsenceCause {
        AbsenceCause::named(&self.cause)
    }
}

/// Raft role of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// The member is the Raft leader.
    Leader,
    /// The member replicates the leader's log and votes.
    Follower,
    /// The member campaigns for leadership.
    Candidate,
    /// The member replicates the leader's log but doesn't vote.
    Learner,
    /// The role is unknown, or was added in a newer release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl MemberRole {
    /// Returns the name used in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Unknown => "unknown",
        }
    }
}

reader!(parse_cluster_status -> ClusterStatus, "/v1/cluster/status");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::go_json::to_go_json;

    fn text(value: &impl Serialize) -> String {
        String::from_utf8(to_go_json(value)).expect("UTF-8")
    }

    fn status() -> ClusterStatus {
        ClusterStatus {
            cluster_id: "c1".to_owned(),
            node: "node1".to_owned(),
            leader: "node2".to_owned(),
            term: 7,
            health: ClusterHealth::NoQuorum,
            applied: 41,
            committed: 42,
            keys: 3,
            policies: 2,
            identities: 1,
            keys_elsewhere: true,
            migration: MigrationStatus::default(),
            pending: 5,
            root_key: RootKeyStatus {
                epoch: 1,
                key_id: "ab".to_owned(),
                rotating: false,
                problem: String::new(),
                old_records: Vec::new(),
            },
            members: vec![MemberStatus {
                name: "node1".to_owned(),
                id: "1f".to_owned(),
                address: "h:7374".to_owned(),
                api: String::new(),
                role: MemberRole::Follower,
                voter: true,
                applied: Some(41),
                lag: Some(1),
                reachable: true,
                version: "v".to_owned(),
                level: Some(3),
                phase: "ready".to_owned(),
                ..MemberStatus::default()
            }],
            level: Some(2),
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn a_status_is_written_as_documented() {
        let expected = "{\"cluster_id\":\"c1\",\"node\":\"node1\",\"leader\":\"node2\",\"term\":7,\"health\":\"no \
                        quorum\",\"applied\":41,\"committed\":42,\"keys\":3,\"policies\":2,\"identities\":1,\"keys_elsewhere\":true,\"pending\":5,\"root_key\":{\"epoch\":1,\"key_id\":\"ab\",\"rotating\":false},\"members\":[{\"name\":\"node1\",\"id\":\"1f\",\"address\":\"h:7374\",\"api\":\"\",\"role\":\"follower\",\"voter\":true,\"applied\":41,\"lag\":1,\"reachable\":true,\"disk_full\":false,\"version\":\"v\",\"level\":3,\"phase\":\"ready\"}],\"level\":2}\n";
        assert_eq!(text(&status()), expected);
        let parsed = parse_cluster_status(expected.as_bytes()).expect("JSON");
        assert_eq!(parsed, status());

        let migrating = ClusterStatus {
            migration: MigrationStatus {
                to: "cluster".to_owned(),
                step: "copying".to_owned(),
                seen: 3,
                copied: 2,
                conflicts: vec!["k".to_owned()],
                problem: "p".to_owned(),
                skipped: SkippedEntries::default(),
            },
            ..status()
        };
        let expected = expected.replace(
            "\"pending\"",
            "\"migration\":{\"to\":\"cluster\",\"step\":\"copying\",\"seen\":3,\"copied\":2,\
            \"conflicts\":[\"k\"],\"problem\":\"p\"},\"pending\"",
        );
        assert_eq!(text(&migrating), expected);
        let parsed = parse_cluster_status(expected.as_bytes()).expect("JSON");
        assert_eq!(parsed, migrating);

        let rotated = ClusterStatus {
            root_key: RootKeyStatus {
                old_records: vec!["node1".to_owned()],
                ..status().root_key
            },
            ..status()
        };
        let part = "\"rotating\":false,\"old_records\":[\"node1\"]}";
        assert!(text(&rotated).contains(part), "{}", text(&rotated));
        let parsed = parse_cluster_status(text(&rotated).as_bytes()).expect("JSON");
        assert_eq!(parsed, rotated);

        let waiting = ClusterStatus {
            next_level: PendingFeatureLevel {
                level: 3,
                release: "1.2.3".to_owned(),
                members: vec!["node2".to_owned()],
                ..PendingFeatureLevel::default()
            },
            ..status()
        };
        let expected = "\"level\":2,\"next_level\":{\"level\":3,\"release\":\"1.2.3\",\"members\":[\"node2\"],\"seconds\":0,\"held\":false}}\n";
        assert!(text(&waiting).ends_with(expected));
        let parsed = parse_cluster_status(text(&waiting).as_bytes()).expect("JSON");
        assert_eq!(parsed, waiting);
    }

    #[test]
    fn enum_values_round_trip_and_unknown_values_are_tolerated() {
        for health in [
            ClusterHealth::Healthy,
            ClusterHealth::Degraded,
            ClusterHealth::NoQuorum,
            ClusterHealth::NotAMember,
            ClusterHealth::DiskFull,
            ClusterHealth::Restoring,
            ClusterHealth::Unknown,
        ] {
            let word = format!("\"{}\"\n", health.as_str());
            assert_eq!(text(&health), word);
            assert_eq!(
                serde_json::from_str::<ClusterHealth>(&word).ok(),
                Some(health)
            );
        }

        for role in [
            MemberRole::Leader,
            MemberRole::Follower,
            MemberRole::Candidate,
            MemberRole::Learner,
            MemberRole::Unknown,
        ] {
            let word = format!("\"{}\"\n", role.as_str());
            assert_eq!(text(&role), word);
            assert_eq!(serde_json::from_str::<MemberRole>(&word).ok(), Some(role));
        }

        let newer = br#"{"health":"sleepy","members":[{"role":"witness","zone":"z"},{"role":null}],"root_key":null}"#;
        let parsed = parse_cluster_status(newer).expect("JSON");
        assert_eq!(parsed.health, ClusterHealth::Unknown);
        assert_eq!(parsed.members, vec![MemberStatus::default(); 2]);
    }
}
