//! Converts between openraft's types and the messages of `proto/kes/cluster/v1`.
//!
//! A function named `x_to` converts an `x` to its message, and `x_from` converts it back.
//!
//! Converting to a message fails only if the codec rejects a command. Incoming messages are
//! validated completely, because a peer may run another release, and openraft trusts its input or
//! panics on invalid values.

use std::collections::BTreeMap;

use bytes::Bytes;
use keswick_state_machine::LoggedCommand;
use keswick_state_machine::codec::{CodecError, DecodeErrorCause};
use keswick_storage::{
    Entry, EntryFingerprint, LeaderHistory, LogId, Member, NodeId, SnapshotMeta, StoredMembership,
    TypeConfig, Vote, new_log_id, snapshot_name,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, Membership};

use super::proto;
use crate::limits::CLUSTER_NODES_MAX;

/// Maximum length of a node's name or address, in bytes.
const MEMBER_TEXT_BYTES_MAX: usize = 256;

/// A message from another node is malformed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConvertError {
    /// A required field is missing.
    #[error("{0} is missing")]
    Missing(&'static str),
    /// A field has an invalid value.
    #[error("{0} is not valid")]
    Invalid(&'static str),
    /// A command can't be encoded or decoded.
    #[error("invalid command: {0}")]
    Command(#[from] CodecError),
}

pub(crate) fn vote_to(vote: &Vote) -> proto::Vote {
    proto::Vote {
        term: vote.leader_id.term,
        node_id: vote.leader_id.node_id,
        committed: vote.committed,
    }
}

pub(super) fn vote_from(vote: Option<proto::Vote>) -> Result<Vote, ConvertError> {
    let vote = vote.ok_or(ConvertError::Missing("the vote"))?;
    Ok(if vote.committed {
        Vote::new_committed(vote.term, vote.node_id)
    } else {
        Vote::new(vote.term, vote.node_id)
    })
}

/// Decodes the vote in a request. Its `committed` flag must be set for a leader, and unset for a
/// candidate.
fn checked_vote_from(vote: Option<proto::Vote>, committed: bool) -> Result<Vote, ConvertError> {
    let vote = vote_from(vote)?;
    if vote.committed == committed {
        Ok(vote)
    } else {
        Err(ConvertError::Invalid("the kind of the vote"))
    }
}

pub(crate) fn log_id_to(log_id: &LogId) -> proto::LogId {
    proto::LogId {
        term: log_id.leader_id.term,
        node_id: log_id.leader_id.node_id,
        index: log_id.index,
    }
}

pub(crate) fn log_id_from(log_id: proto::LogId) -> LogId {
    new_log_id(log_id.term, log_id.node_id, log_id.index)
}

pub(crate) fn member_to(id: NodeId, member: &Member) -> proto::NodeMember {
    proto::NodeMember {
        node_id: id,
        member: Some(proto::Member {
            name: member.name.clone(),
            cluster_address: member.cluster_address.clone(),
            api_address: member.api_address.clone(),
        }),
    }
}

pub(super) fn member_from(node: proto::NodeMember) -> Result<(NodeId, Member), ConvertError> {
    let member = node.member.ok_or(ConvertError::Missing("a member"))?;
    let member = Member {
        name: member.name,
        cluster_address: member.cluster_address,
        api_address: member.api_address,
    };

    let texts = [&member.name, &member.cluster_address, &member.api_address];
    let fits = texts.iter().all(|text| text.len() <= MEMBER_TEXT_BYTES_MAX);
    // No node has the ID 0, which is what protobuf yields for a missing field.
    if node.node_id != 0 && fits {
        Ok((node.node_id, member))
    } else {
        Err(ConvertError::Invalid("a member"))
    }
}

fn membership_to(membership: &Membership<NodeId, Member>) -> proto::Membership {
    let configs = membership.get_joint_config().iter();
    proto::Membership {
        configs: configs
            .map(|ids| proto::VoterSet {
                node_ids: ids.iter().copied().collect(),
            })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, member)| member_to(*id, member))
            .collect(),
    }
}

/// Decodes and validates a membership. An empty membership is valid: it means that the cluster has
/// none yet.
fn membership_from(
    membership: proto::Membership,
) -> Result<Membership<NodeId, Member>, ConvertError> {
    let invalid = || ConvertError::Invalid("the membership");
    let sets = membership.configs;
    let nodes = membership.nodes;
    // A membership has one set of voters, or two while the voters change (the old and the new
    // ones). Only the empty membership has neither sets nor nodes.
    if nodes.len() > CLUSTER_NODES_MAX || sets.len() > 2 || sets.is_empty() != nodes.is_empty() {
        return Err(invalid());
    }

    let count = nodes.len();
    let nodes: BTreeMap<NodeId, Member> = nodes
        .into_iter()
        .map(member_from)
        .collect::<Result<_, _>>()?;
    // Reject duplicate node IDs, which the map would silently merge.
    if nodes.len() != count {
        return Err(invalid());
    }

    // With an empty set of voters, any decision would have a quorum.
    if sets.iter().any(|set| set.node_ids.is_empty()) {
        return Err(invalid());
    }

    let sets = sets
        .into_iter()
        .map(|set| set.node_ids.into_iter().collect());
    Membership::new(sets.collect(), nodes).map_err(|_| invalid())
}

fn stored_membership_to(stored: &StoredMembership) -> proto::StoredMembership {
    proto::StoredMembership {
        log_id: stored.log_id().as_ref().map(log_id_to),
        membership: Some(membership_to(stored.membership())),
    }
}

fn stored_membership_from(
    stored: proto::StoredMembership,
) -> Result<StoredMembership, ConvertError> {
    let membership = stored
        .membership
        .ok_or(ConvertError::Missing("the membership"))?;
    let membership = membership_from(membership)?;
    Ok(StoredMembership::new(
        stored.log_id.map(log_id_from),
        membership,
    ))
}

fn entry_to(entry: &Entry) -> Result<proto::Entry, ConvertError> {
    use proto::entry::Payload;

    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank(proto::Blank {}),
        EntryPayload::Normal(command) => Payload::Command(Bytes::from(command.encode()?)),
        EntryPayload::Membership(membership) => Payload::Membership(membership_to(membership)),
    };

    Ok(proto::Entry {
        log_id: Some(log_id_to(&entry.log_id)),
        payload: Some(payload),
    })
}

fn entry_from(entry: proto::Entry) -> Result<Entry, ConvertError> {
    use proto::entry::Payload;

    let log_id = entry
        .log_id
        .ok_or(ConvertError::Missing("the log position of an entry"))?;

    let payload = match entry
        .payload
        .ok_or(ConvertError::Missing("an entry's payload"))?
    {
        Payload::Blank(_) => EntryPayload::Blank,
        Payload::Command(bytes) => EntryPayload::Normal(LoggedCommand::decode(&bytes)?),
        // `membership_from` accepts the empty membership, but no log entry may contain it.
        Payload::Membership(membership) if membership.configs.is_empty() => {
            return Err(ConvertError::Invalid("a membership without voters"));
        }
        Payload::Membership(membership) => EntryPayload::Membership(membership_from(membership)?),
    };

    Ok(Entry {
        log_id: log_id_from(log_id),
        payload,
    })
}

pub(super) fn vote_request_to(request: &VoteRequest<TypeConfig>) -> proto::RequestVoteRequest {
    proto::RequestVoteRequest {
        vote: Some(vote_to(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(log_id_to),
    }
}

pub(crate) fn vote_request_from(
    request: proto::RequestVoteRequest,
) -> Result<VoteRequest<TypeConfig>, ConvertError> {
    let vote = checked_vote_from(request.vote, false)?;
    Ok(VoteRequest::new(vote, request.last_log_id.map(log_id_from)))
}

/// Encodes a vote response. `committed` is the last entry that this node knows to be committed.
/// `unconfirmed` is true if this node has not been a follower or leader since it started.
pub(crate) fn vote_response_to(
    response: &VoteResponse<TypeConfig>,
    committed: Option<LogId>,
    unconfirmed: bool,
) -> proto::RequestVoteResponse {
    proto::RequestVoteResponse {
        vote: Some(vote_to(&response.vote)),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(log_id_to),
        committed: committed.as_ref().map(log_id_to),
        unconfirmed,
    }
}

pub(super) fn vote_response_from(
    response: proto::RequestVoteResponse,
) -> Result<VoteResponse<TypeConfig>, ConvertError> {
    Ok(VoteResponse {
        vote: vote_from(response.vote)?,
        vote_granted: response.granted,
        last_log_id: response.last_log_id.map(log_id_from),
    })
}

/// Encodes an append request with as many entries as fit into `bytes_max`, but at least one.
/// `marks` are fingerprints of the preceding entries, which let the follower detect a diverging
/// log.
pub(super) fn append_request_to(
    request: &AppendEntriesRequest<TypeConfig>,
    marks: Vec<EntryFingerprint>,
    bytes_max: usize,
) -> Result<proto::AppendEntriesRequest, ConvertError> {
    let mut entries = Vec::with_capacity(request.entries.len());
    let mut bytes = 0;
    for entry in &request.entries {
        let entry = entry_to(entry)?;
        bytes += prost::Message::encoded_len(&entry);
        if bytes > bytes_max && !entries.is_empty() {
            break;
        }
        entries.push(entry);
    }

    Ok(proto::AppendEntriesRequest {
        vote: Some(vote_to(&request.vote)),
        prev_log_id: request.prev_log_id.as_ref().map(log_id_to),
        entries,
        leader_commit: request.leader_commit.as_ref().map(log_id_to),
        marks,
        // The caller sets this field, because openraft's request doesn't have it.
        quorum_age_ms: 0,
    })
}

pub(super) fn append_request_from(
    request: proto::AppendEntriesRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, ConvertError> {
    let prev_log_id = request.prev_log_id.map(log_id_from);
    let mut entries: Vec<Entry> = Vec::with_capacity(request.entries.len());
    for entry in request.entries {
        let entry = entry_from(entry)?;
        let previous = entries.last().map(|entry| entry.log_id).or(prev_log_id);
        if !follows(&entry.log_id, previous.as_ref()) {
            return Err(ConvertError::Invalid("the order of the entries"));
        }
        entries.push(entry);
    }

    Ok(AppendEntriesRequest {
        vote: checked_vote_from(request.vote, true)?,
        prev_log_id,
        entries,
        leader_commit: request.leader_commit.map(log_id_from),
    })
}

/// Decodes an append request up to the first entry that needs a newer release. That entry and all
/// later ones are dropped, and its decoding error is returned along with the request.
pub(crate) fn decodable_append_request_from(
    mut request: proto::AppendEntriesRequest,
) -> Result<(AppendEntriesRequest<TypeConfig>, Option<CodecError>), ConvertError> {
    // Cloning is cheap, because the bytes of the entries are shared.
    match append_request_from(request.clone()) {
        // A command that is undecodable but not damaged comes from a newer release.
        Err(ConvertError::Command(error)) if error.likely_cause() != DecodeErrorCause::Damaged => {
            let is_known = |entry: &&proto::Entry| entry_from((*entry).clone()).is_ok();
            let known = request.entries.iter().take_while(is_known).count();
            request.entries.truncate(known);
            Ok((append_request_from(request)?, Some(error)))
        }
        converted => Ok((converted?, None)),
    }
}

/// Returns whether `entry` may directly follow `previous`, or start the log if `previous` is
/// `None`.
fn follows(entry: &LogId, previous: Option<&LogId>) -> bool {
    match previous {
        None => entry.index == 0,
        Some(previous) => {
            previous.index.checked_add(1) == Some(entry.index)
                && previous.leader_id <= entry.leader_id
        }
    }
}

/// Encodes the response to an append request. `is_partial` is true if this node has left out the
/// last entries of the request.
pub(crate) fn append_response_to(
    response: &AppendResult<TypeConfig>,
    is_partial: bool,
) -> proto::AppendEntriesResponse {
    use proto::append_entries_response::{ConflictHint, Outcome, PartialSuccess};

    let mut conflict_hint = None;
    let outcome = match response {
        Ok(matching) if is_partial => {
            let matching = matching.as_ref().map(log_id_to);
            Outcome::PartialSuccess(PartialSuccess { matching })
        }
        Ok(_) => Outcome::Success(proto::Blank {}),
        Err(AppendError::Conflict { log_id: _, hint }) => {
            conflict_hint = hint.as_ref().map(|hint| ConflictHint {
                log_ids: hint.log_ids.iter().map(log_id_to).collect(),
            });
            Outcome::Conflict(proto::Blank {})
        }
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to(vote)),
    };

    proto::AppendEntriesResponse {
        outcome: Some(outcome),
        conflict_hint,
    }
}

/// Decodes the response to `request`, of which the entries in `sent` were sent, and checks that it
/// is a possible one.
pub(super) fn append_response_from(
    request: &AppendEntriesRequest<TypeConfig>,
    sent: &[Entry],
    response: proto::AppendEntriesResponse,
) -> Result<AppendResult<TypeConfig>, ConvertError> {
    use proto::append_entries_response::Outcome;

    let prev_log_id = request.prev_log_id;
    let last_sent = sent.last().map(|entry| entry.log_id).or(prev_log_id);
    let invalid = |what| Err(ConvertError::Invalid(what));

    match response
        .outcome
        .ok_or(ConvertError::Missing("the outcome"))?
    {
        Outcome::Success(_) => Ok(Ok(last_sent)),
        Outcome::PartialSuccess(partial) => match partial.matching.map(log_id_from) {
            None => invalid("a partial success without a log position"),
            matching if (prev_log_id..=last_sent).contains(&matching) => Ok(Ok(matching)),
            Some(_) => invalid("a partial success for entries that were not sent"),
        },
        Outcome::Conflict(_) => {
            let Some(log_id) = prev_log_id else {
                return invalid("a conflict at the start of the log");
            };
            // Ignore an impossible hint. The follower's log now ends before the conflict.
            let hint = response
                .conflict_hint
                .map(|hint| ConflictHint::new(hint.log_ids.into_iter().map(log_id_from).collect()))
                .filter(|hint| {
                    let log_ids = hint.log_ids.iter().chain([&log_id]);
                    log_ids.is_sorted_by(|earlier, later| earlier.index < later.index)
                });
            Ok(Err(AppendError::Conflict { log_id, hint }))
        }
        Outcome::HigherVote(vote) => match vote_from(Some(vote))? {
            vote if vote > request.vote => Ok(Err(AppendError::HigherVote(vote))),
            _ => invalid("a higher vote that is not higher"),
        },
    }
}

pub(super) fn snapshot_header_to(
    vote: &Vote,
    meta: &SnapshotMeta,
    image_bytes: u64,
    leaders: &LeaderHistory,
) -> proto::SnapshotHeader {
    proto::SnapshotHeader {
        vote: Some(vote_to(vote)),
        last_log_id: meta.last_log_id.as_ref().map(log_id_to),
        last_membership: Some(stored_membership_to(&meta.last_membership)),
        snapshot_id: snapshot_name(meta.last_log_id),
        image_bytes,
        leaders: leaders.first_entries().iter().map(log_id_to).collect(),
    }
}

/// Decoded header of a Raft snapshot.
pub(crate) struct DecodedSnapshotHeader {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// Size of the snapshot's data, which follows the header.
    pub(crate) image_bytes: u64,
    /// The first log entry of each leader, with which the receiver detects a diverging log.
    pub(crate) leaders: LeaderHistory,
}

pub(super) fn snapshot_header_from(
    header: proto::SnapshotHeader,
) -> Result<DecodedSnapshotHeader, ConvertError> {
    let membership = header
        .last_membership
        .ok_or(ConvertError::Missing("the membership"))?;
    let last_log_id = header
        .last_log_id
        .ok_or(ConvertError::Missing("the log position of the snapshot"))?;
    let meta = SnapshotMeta {
        last_log_id: Some(log_id_from(last_log_id)),
        last_membership: stored_membership_from(membership)?,
    };

    let leaders = header.leaders.into_iter().map(log_id_from).collect();
    Ok(DecodedSnapshotHeader {
        vote: checked_vote_from(header.vote, true)?,
        meta,
        image_bytes: header.image_bytes,
        leaders: LeaderHistory::new(leaders).ok_or(ConvertError::Invalid("the leaders"))?,
    })
}
