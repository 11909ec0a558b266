//! Finds the members that have not yet wiped old records from their disks.

use keswick_crypto::at_rest::{Epoch, FIRST_EPOCH};
use keswick_raft::{ClusterView, ReportedMemberStatus};
use keswick_storage::NodeId;

/// Returns the names of members whose disks may still hold purged keys, or data encrypted with a
/// root key older than the current one. `epoch` is that of the current root key, and `purges` is
/// the number of purges so far.
///
/// Each member reports a *clean epoch*: the current epoch if its disk has neither kind of data, and
/// 0 otherwise. `own_clean_epoch` is this node's value. Members that are unreachable or report no
/// epoch are included in the result.
pub(crate) fn members_with_old_records(
    view: &ClusterView,
    reachable: &[ReportedMemberStatus],
    own_clean_epoch: Epoch,
    epoch: Epoch,
    purges: u64,
) -> Vec<String> {
    // Without a rotation of the root key or a purge, no disk has anything to wipe.
    if epoch == FIRST_EPOCH && purges == 0 {
        return Vec::new();
    }

    let is_clean = |id: NodeId| {
        let report = reachable.iter().find(|member| member.id == id);
        if id == view.node_id {
            own_clean_epoch == epoch
        } else {
            report.and_then(|member| member.clean_epoch) == Some(epoch)
        }
    };
    view.members
        .iter()
        .filter(|member| !is_clean(member.id))
        .map(|member| member.member.name.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use keswick_raft::{MemberView, OtherCopies, Role};
    use keswick_storage::Member;

    use super::*;

    #[test]
    fn members_that_do_not_confirm_the_epoch_may_have_old_records() {
        let member = |id: NodeId| MemberView {
            id,
            member: Member {
                name: format!("node{id}"),
                ..Member::default()
            },
            is_voter: true,
            matched: None,
        };
        let view = ClusterView {
            node_id: 1,
            role: Role::Follower,
            leader: None,
            term: 1,
            last_log_index: 9,
            applied_index: 9,
            members: (1..=5).map(member).collect(),
            failure: None,
        };

        let report = |id, clean_epoch| ReportedMemberStatus {
            id,
            is_disk_full: false,
            applied: None,
            version: String::new(),
            phase: String::new(),
            level: 0,
            clean_epoch,
            rejects_leader: false,
            other_copies: OtherCopies::default(),
        };

        // Node 5 doesn't respond, and node 4 runs an older release.
        let reachable = [report(2, Some(3)), report(3, Some(2)), report(4, None)];
        let with_old_records = |own_clean_epoch, epoch| {
            members_with_old_records(&view, &reachable, own_clean_epoch, epoch, 0)
        };
        assert_eq!(with_old_records(3, 3), ["node3", "node4", "node5"]);
        assert_eq!(with_old_records(0, 3), ["node1", "node3", "node4", "node5"]);
        assert_eq!(with_old_records(0, FIRST_EPOCH), Vec::<String>::new());
    }
}
