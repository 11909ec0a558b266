//! Tests that messages survive a round trip, and that malformed ones are rejected.

use std::collections::{BTreeMap, BTreeSet};

use keswick_state_machine::{Command, Op, Proposal};
use keswick_storage::{
    Entry, LeaderHistory, LeaderId, LogId, Member, NodeId, SnapshotMeta, StoredMembership, Vote,
    new_log_id,
};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::type_config::alias::EntryPayloadOf;
use openraft::{EntryPayload, Membership};
use proptest::prelude::*;
use prost::Message as _;

use crate::transport::{convert, proto};

fn log_id() -> impl Strategy<Value = LogId> {
    (any::<u64>(), any::<u64>(), any::<u64>())
        .prop_map(|(term, node, index)| new_log_id(term, node, index))
}

fn vote() -> impl Strategy<Value = Vote> {
    prop_oneof![candidate(), leader()]
}

fn candidate() -> impl Strategy<Value = Vote> {
    (any::<u64>(), any::<u64>()).prop_map(|(term, node)| Vote::new(term, node))
}

fn leader() -> impl Strategy<Value = Vote> {
    (any::<u64>(), any::<u64>()).prop_map(|(term, node)| Vote::new_committed(term, node))
}

fn member() -> impl Strategy<Value = Member> {
    ("[a-z]{1,8}", "[a-z0-9.:]{0,20}", "[a-z0-9.:/]{0,20}").prop_map(
        |(name, cluster_address, api_address)| Member {
            name,
            cluster_address,
            api_address,
        },
    )
}

fn membership() -> impl Strategy<Value = Membership<NodeId, Member>> {
    let nodes = prop::collection::btree_map(1..=u64::MAX, member(), 1..6);
    nodes.prop_flat_map(|nodes: BTreeMap<NodeId, Member>| {
        let ids: Vec<NodeId> = nodes.keys().copied().collect();
        let all = ids.len();
        let set = prop::sample::subsequence(ids, 1..=all);
        prop::collection::vec(set, 1..=2).prop_map(move |configs| {
            let configs = configs
                .into_iter()
                .map(|set| set.into_iter().collect::<BTreeSet<_>>());
            Membership::new(configs.collect(), nodes.clone()).expect("a membership")
        })
    })
}

fn payload() -> impl Strategy<Value = EntryPayloadOf<keswick_storage::TypeConfig>> {
    let command = prop::collection::vec((any::<u128>(), "[a-z]{1,9}"), 0..4);
    prop_oneof![
        Just(EntryPayload::Blank),
        command.prop_map(|deletes| {
            let proposals = deletes.into_iter().map(|(request_id, name)| Proposal {
                request_id,
                op: Op::DeleteKey { name },
            });
            let command = Command {
                proposals: proposals.collect(),
            };
            EntryPayload::Normal(command.into())
        }),
        membership().prop_map(EntryPayload::Membership),
    ]
}

fn log_id_with_successors() -> impl Strategy<Value = LogId> {
    log_id().prop_filter("leaves room for the indexes of later entries", |id| {
        id.index < u64::MAX - 100
    })
}

/// The random parts of a log entry.
#[derive(Debug)]
struct EntrySample {
    /// By how much the term exceeds that of the previous entry.
    term_increase: u64,
    /// The node that leads if the term increases.
    node: NodeId,
    payload: EntryPayloadOf<keswick_storage::TypeConfig>,
}

fn entry_sample() -> impl Strategy<Value = EntrySample> {
    (0_u64..3, any::<u64>(), payload()).prop_map(|(term_increase, node, payload)| EntrySample {
        term_increase,
        node,
        payload,
    })
}

/// Builds the entries that follow `prev` in a valid log.
fn entries_after(prev: Option<LogId>, samples: Vec<EntrySample>) -> Vec<Entry> {
    let first_index = prev.map_or(0, |log_id| log_id.index + 1);
    let mut leader = prev.unwrap_or(keswick_storage::LOWEST_LOG_ID).leader_id;
    (first_index..)
        .zip(samples)
        .map(|(index, sample)| {
            // Leader IDs never decrease along the log.
            if sample.term_increase > 0 {
                let term = leader.term.saturating_add(sample.term_increase);
                leader = LeaderId {
                    term,
                    node_id: sample.node,
                }
                .max(leader);
            }
            Entry {
                log_id: LogId::new(leader, index),
                payload: sample.payload,
            }
        })
        .collect()
}

/// Encodes and decodes `message`, as if it were sent.
fn round_trip<M: prost::Message + Default>(message: &M) -> M {
    M::decode(&message.encode_to_vec()[..]).expect("a message")
}

proptest! {
    #[test]
    fn votes_round_trip(
        candidate in candidate(), vote in vote(), last in prop::option::of(log_id()), granted: bool,
    ) {
        let request = VoteRequest::new(candidate, last);
        let decoded = convert::vote_request_from(round_trip(&convert::vote_request_to(&request)));
        prop_assert_eq!(decoded.expect("a request"), request);
        let response = VoteResponse { vote, vote_granted: granted, last_log_id: last };
        let message =
            convert::vote_response_to(&response, /* committed */ None, /* unconfirmed */ false);
        let decoded = convert::vote_response_from(round_trip(&message));
        prop_assert_eq!(decoded.expect("a response"), response);
    }

    #[test]
    fn entries_round_trip(
        vote in leader(),
        prev in prop::option::of(log_id_with_successors()),
        samples in prop::collection::vec(entry_sample(), 0..6),
        commit in prop::option::of(log_id()),
    ) {
        let entries = entries_after(prev, samples);
        let request = AppendEntriesRequest {
            vote, prev_log_id: prev, entries, leader_commit: commit,
        };
        let fingerprints = vec![1, 2];
        let no_size_limit = usize::MAX;
        let message =
            convert::append_request_to(&request, fingerprints, no_size_limit).expect("a message");
        let decoded = convert::append_request_from(round_trip(&message)).expect("a request");
        prop_assert_eq!(decoded.vote, request.vote);
        prop_assert_eq!(decoded.prev_log_id, request.prev_log_id);
        prop_assert_eq!(decoded.leader_commit, request.leader_commit);
        prop_assert_eq!(&decoded.entries, &request.entries);
        // With any size limit, the message has a prefix of the entries, and at least one entry.
        for bytes_max in [0, 40, 200] {
            let fingerprints = Vec::new();
            let message =
                convert::append_request_to(&request, fingerprints, bytes_max).expect("a message");
            let sent_entries = convert::append_request_from(message).expect("a request").entries;
            prop_assert!(request.entries.starts_with(&sent_entries));
            prop_assert_eq!(sent_entries.is_empty(), request.entries.is_empty());
        }
    }

    #[test]
    fn snapshot_headers_round_trip(
        vote in leader(), last in log_id(), at in prop::option::of(log_id()),
        membership in prop_oneof![membership(), Just(Membership::default())],
        bytes: u64,
        index_steps_by_term in prop::collection::btree_map(1..99_u64, 1..9_u64, 0..9),
    ) {
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(at, membership),
        };
        // A leader history lists the first entry of each leader, with rising terms and indexes.
        let mut index = 0;
        let first_entries = index_steps_by_term.into_iter().map(|(term, step)| {
            index += step;
            new_log_id(term, term, index)
        });
        let leaders = LeaderHistory::new(first_entries.collect()).expect("leaders of a log");
        let message = convert::snapshot_header_to(&vote, &meta, bytes, &leaders);
        let decoded = convert::snapshot_header_from(round_trip(&message)).expect("a header");
        prop_assert_eq!((decoded.vote, decoded.meta, decoded.image_bytes), (vote, meta, bytes));
        prop_assert_eq!(decoded.leaders, leaders);
    }

    #[test]
    fn malformed_messages_fail_without_a_panic(bytes: Vec<u8>) {
        if let Ok(message) = proto::AppendEntriesRequest::decode(&bytes[..]) {
            let _ = convert::append_request_from(message);
        }
        if let Ok(message) = proto::RequestVoteRequest::decode(&bytes[..]) {
            let _ = convert::vote_request_from(message);
        }
        if let Ok(message) = proto::SnapshotHeader::decode(&bytes[..]) {
            let _ = convert::snapshot_header_from(message);
        }
        if let Ok(message) = proto::NodeMember::decode(&bytes[..]) {
            let _ = convert::member_from(message);
        }
    }
}

const fn position(term: u64, index: u64) -> proto::LogId {
    proto::LogId {
        term,
        node_id: 1,
        index,
    }
}

fn entry(log_id: proto::LogId, payload: proto::entry::Payload) -> proto::Entry {
    proto::Entry {
        log_id: Some(log_id),
        payload: Some(payload),
    }
}

/// Returns a blank entry of `term` at `index`.
fn blank(term: u64, index: u64) -> proto::Entry {
    let payload = proto::entry::Payload::Blank(proto::Blank {});
    entry(position(term, index), payload)
}

fn append(entries: Vec<proto::Entry>) -> proto::AppendEntriesRequest {
    proto::AppendEntriesRequest {
        vote: Some(proto::Vote {
            term: 9,
            node_id: 1,
            committed: true,
        }),
        prev_log_id: None,
        entries,
        leader_commit: None,
        quorum_age_ms: 0,
        marks: Vec::new(),
    }
}

#[test]
fn entries_have_no_gap_and_leaders_come_in_order() {
    let good = append(vec![blank(1, 0), blank(1, 1), blank(2, 2)]);
    assert!(convert::append_request_from(good).is_ok());
    for entries in [
        // The log doesn't start at index 0.
        vec![blank(1, 1)],
        // An index is missing.
        vec![blank(1, 0), blank(1, 2)],
        // An index is repeated.
        vec![blank(1, 0), blank(1, 0)],
        // The term decreases.
        vec![blank(2, 0), blank(1, 1)],
    ] {
        assert!(convert::append_request_from(append(entries)).is_err());
    }

    // No entry can follow the highest index.
    let mut last = append(vec![blank(1, u64::MAX)]);
    last.prev_log_id = Some(position(1, u64::MAX));
    assert!(convert::append_request_from(last).is_err());
}

#[test]
fn only_leaders_have_a_committed_vote() {
    let request = |committed| proto::RequestVoteRequest {
        vote: Some(proto::Vote {
            term: 9,
            node_id: 1,
            committed,
        }),
        last_log_id: None,
    };
    assert!(convert::vote_request_from(request(false)).is_ok());
    assert!(convert::vote_request_from(request(true)).is_err());
    let mut uncommitted = append(Vec::new());
    uncommitted.vote = request(false).vote;
    assert!(convert::append_request_from(uncommitted).is_err());
    let mut without_vote = append(Vec::new());
    without_vote.vote = None;
    assert!(convert::append_request_from(without_vote).is_err());
}

#[test]
fn invalid_memberships_are_rejected() {
    let node = |node_id| proto::NodeMember {
        node_id,
        member: Some(proto::Member::default()),
    };
    let set = |node_ids: &[u64]| proto::VoterSet {
        node_ids: node_ids.to_vec(),
    };
    let is_accepted = |configs: Vec<proto::VoterSet>, nodes: Vec<proto::NodeMember>| {
        let membership = proto::Membership { configs, nodes };
        let payload = proto::entry::Payload::Membership(membership);
        let entries = vec![entry(position(1, 0), payload)];
        convert::append_request_from(append(entries)).is_ok()
    };

    assert!(is_accepted(
        vec![set(&[1, 2])],
        vec![node(1), node(2), node(3)]
    ));
    assert!(is_accepted(
        vec![set(&[1]), set(&[2])],
        vec![node(1), node(2)]
    ));

    for (configs, nodes) in [
        // No set of voters.
        (vec![], vec![]),
        (vec![], vec![node(1)]),
        // An empty set of voters.
        (vec![set(&[])], vec![node(1)]),
        (vec![set(&[1]), set(&[])], vec![node(1)]),
        // A voter that is not among the nodes.
        (vec![set(&[1, 2])], vec![node(1)]),
        // A duplicate node.
        (vec![set(&[1])], vec![node(1), node(1)]),
        // The node ID 0, which is never assigned.
        (vec![set(&[0])], vec![node(0)]),
        // More than the two sets of a joint configuration.
        (vec![set(&[1]), set(&[1]), set(&[1])], vec![node(1)]),
        // Too many nodes.
        (vec![set(&[1])], (1..100).map(node).collect()),
    ] {
        assert!(!is_accepted(configs, nodes));
    }
}

#[test]
fn entries_are_dropped_from_the_first_one_of_a_newer_release() {
    let command = |bytes: &'static [u8]| proto::entry::Payload::Command(bytes.into());
    // The first byte of a command is its encoding version. Version 9 belongs to a newer release,
    // whereas version 0 and an empty command are corrupted.
    for (bytes, is_newer) in [(&[9, 1][..], true), (&[0, 1], false), (&[], false)] {
        let entries = vec![
            blank(1, 0),
            entry(position(1, 1), command(bytes)),
            blank(1, 2),
        ];

        let result = convert::decodable_append_request_from(append(entries));
        assert_eq!(result.is_ok(), is_newer, "{bytes:?}");
        if let Ok((request, decode_error)) = result {
            assert_eq!(request.entries.len(), 1, "{bytes:?}");
            assert!(decode_error.is_some(), "{bytes:?}");
        }
    }
}

#[test]
fn an_entry_with_an_invalid_command_is_rejected() {
    // An empty command, an unknown encoding version, and invalid content in version 1.
    for bytes in [&b""[..], &[9], &[1, 0xff, 0xff]] {
        let payload = proto::entry::Payload::Command(bytes.into());
        let entries = vec![entry(position(1, 0), payload)];
        assert!(convert::append_request_from(append(entries)).is_err());
    }
    let mut without_payload = blank(1, 0);
    without_payload.payload = None;
    assert!(convert::append_request_from(append(vec![without_payload])).is_err());
}
