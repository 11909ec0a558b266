//! Request and response bodies of `/v1/cluster/`, an API that MinIO KES doesn't have.

mod maintenance;
mod membership;
mod snapshot;
mod status;

pub use maintenance::{
    ErasureSummary, KeyShareStatus, RotationSummary, UpgradeSummary, parse_erasure_summary,
    parse_key_share_status, parse_rotation_summary, parse_upgrade_summary,
};
pub use membership::{
    JoinRequest, MemberChangeRequest, join, member_change, parse_join, parse_member_change,
};
pub use snapshot::{
    MergeSummary, RESTORE_CHUNK_BYTES_MAX, RestoreBeginResponse, RestoreSummary,
    SNAPSHOT_CONTENT_TYPE, SnapshotSummary, TruncatedKeyList, parse_merge_summary,
    parse_restore_begun, parse_restore_summary, parse_snapshot_summary,
};
pub use status::{
    ClusterHealth, ClusterStatus, MemberRole, MemberStatus, MigrationStatus, PendingFeatureLevel,
    RootKeyStatus, SiteLag, parse_cluster_status,
};

use crate::routes;

/// Header with the ID of the cluster that a request is meant for. It is sent by an edge server,
/// which is a server that uses a cluster as its keystore.
///
/// A cluster with a different ID rejects the request, unless its keys are in an external keystore.
/// To learn the ID, the edge server sends the header empty to `/v1/ready`, and the cluster responds
/// with its ID in the same header.
pub const CLUSTER_ID_HEADER: &str = "kes-cluster-id";

/// Header with which a node detects a circular dependency at startup. The node's unseal service,
/// which decrypts its root key, may itself be a cluster, and may need the same root key to start.
///
/// The node sends the header to the service. If the service is a cluster, a successful response has
/// the header too, with the comma-separated IDs of the root keys that the service needs to start.
pub const REQUIRED_ROOT_KEYS_HEADER: &str = "kes-required-root-keys";

/// Path prefixes of the routes that only cluster nodes serve.
const CLUSTER_ONLY_PATHS: [&str; 5] = [
    routes::CLUSTER_PREFIX,
    routes::POLICY_WRITE,
    routes::POLICY_ASSIGN,
    routes::POLICY_DELETE,
    routes::IDENTITY_DELETE,
];

/// Returns whether only cluster nodes serve `path`.
pub fn is_cluster_only_path(path: &str) -> bool {
    CLUSTER_ONLY_PATHS
        .iter()
        .any(|prefix| path.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;
    use crate::go_json::to_go_json;

    fn text(value: &impl Serialize) -> String {
        String::from_utf8(to_go_json(value)).expect("UTF-8")
    }

    #[test]
    fn restore_merge_and_rotation_responses_are_written_as_documented() {
        let begin_response = RestoreBeginResponse { id: "7".to_owned() };
        assert_eq!(text(&begin_response), "{\"id\":\"7\"}\n");
        assert_eq!(
            parse_restore_begun(b"{\"id\":\"7\"}").ok(),
            Some(begin_response)
        );

        let summary = RestoreSummary {
            keys: 3,
            policies: 2,
            identities: 1,
        };
        let expected = "{\"keys\":3,\"policies\":2,\"identities\":1}\n";
        assert_eq!(text(&summary), expected);
        let parsed = parse_restore_summary(expected.as_bytes());
        assert_eq!(parsed.ok(), Some(summary));

        let merge_summary = MergeSummary {
            missing: TruncatedKeyList::of(&["a".to_owned()].into()),
            same: 7,
            ..MergeSummary::default()
        };
        let expected = "{\"missing\":{\"count\":1,\"names\":[\"a\"]},\"deleted\":{\"count\":0,\"names\":[]},\"conflicts\":{\"count\":0,\"names\":[]},\"same\":7,\"removed\":{\"count\":0,\"names\":[]},\"reasons\":[]}\n";
        assert_eq!(text(&merge_summary), expected);
        let parsed = parse_merge_summary(expected.as_bytes());
        assert_eq!(parsed.ok(), Some(merge_summary));

        let rotation = RotationSummary {
            epoch: 2,
            key_id: "ab".to_owned(),
            resealed: 9,
        };
        let expected = "{\"epoch\":2,\"key_id\":\"ab\",\"resealed\":9}\n";
        assert_eq!(text(&rotation), expected);
        let parsed = parse_rotation_summary(expected.as_bytes());
        assert_eq!(parsed.ok(), Some(rotation));
    }
}
