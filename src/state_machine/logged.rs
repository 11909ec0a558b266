//! Encoding of commands in the Raft log and between nodes.
//!
//! The format depends on the [feature level](crate::Level) that the command requires, which stands
//! for the oldest release that can apply it. The first format has no header, and the second has a
//! `Head`:
//!
//! ```text
//! level 0       `super::codec`, version 1: the command
//! from 1 on     version 2: the required level and release ‖ the ids of the requests ‖ their
//! operations ```
//!
//! With this layout, every release from feature level 1 on can report which release a newer command
//! requires, and can store and forward a command that it can't apply.

use std::fmt;

use keswick_crypto::at_rest::Epoch;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::{self, CodecError};
use crate::command::{Command, Op, Proposal, RequestId};
use crate::level::{Level, MinimumRelease, supported};
use crate::record::Sealed;

/// Encoding version for commands at feature level 1 or above. Later releases keep this version,
/// even if they encode the operations differently.
const VERSION: u8 = 2;

/// A command in the Raft log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoggedCommand {
    /// A command that this release can apply.
    Known(Command),
    /// A command that only a newer release can apply.
    Newer(NewerCommand),
}

/// Shows no content, because openraft displays commands in its log messages.
impl fmt::Display for LoggedCommand {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a command")
    }
}

/// A command that only a newer release can apply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewerCommand {
    head: Head,
    /// The complete encoding, as received.
    encoded: Vec<u8>,
}

/// Command header, which every release with feature level 1 or above can decode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Head {
    requirement: MinimumRelease,
    requests: Vec<RequestId>,
}

impl NewerCommand {
    /// Returns the feature level and release needed to apply this command.
    pub fn requirement(&self) -> &MinimumRelease {
        &self.head.requirement
    }
}

impl LoggedCommand {
    /// Returns the feature level needed to apply this command.
    pub fn level(&self) -> Level {
        match self {
            Self::Known(command) => command.level(),
            Self::Newer(newer) => newer.head.requirement.level,
        }
    }

    /// Returns the feature level and release needed to apply this command, or `None` if every
    /// release can.
    pub fn requirement(&self) -> Option<MinimumRelease> {
        match self {
            Self::Known(command) => MinimumRelease::of(command.level()),
            Self::Newer(newer) => Some(newer.head.requirement.clone()),
        }
    }

    /// Returns the request IDs of the command's proposals, in order.
    pub fn request_ids(&self) -> impl Iterator<Item = RequestId> {
        // One of the two slices is always empty. Chaining them gives both variants the same
        // iterator type.
        let (known, newer): (&[Proposal], &[RequestId]) = match self {
            Self::Known(command) => (&command.proposals, &[]),
            Self::Newer(newer) => (&[], &newer.head.requests),
        };
        known
            .iter()
            .map(|proposal| proposal.request_id)
            .chain(newer.iter().copied())
    }

    /// Returns the epoch of the oldest root key that this command's ciphertexts use. Returns `None`
    /// if the command has no ciphertexts or is too new to decode.
    pub fn oldest_epoch(&self) -> Option<Epoch> {
        let Self::Known(command) = self else {
            return None;
        };
        command
            .proposals
            .iter()
            .map(|proposal| &proposal.op)
            .flat_map(Op::sealed)
            .filter_map(Sealed::epoch)
            .min()
    }

    /// Encodes this command.
    ///
    /// # Errors
    ///
    /// [`CodecError`] if [`codec::encode`] fails, for example because the command is too large.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        match self {
            Self::Known(command) => command.encode(),
            Self::Newer(newer) => Ok(newer.encoded.clone()),
        }
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    ///
    /// [`CodecError`] if `bytes` is not a valid command of this or a newer release.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        // Any other version must be the format of level 0, or else `codec::decode` rejects it.
        if codec::version(bytes)? != VERSION {
            return codec::decode(bytes).map(Self::Known);
        }

        let (head, ops): (Head, _) = codec::decode_start(VERSION, bytes)?;
        if head.requirement.level > supported() {
            let encoded = bytes.to_owned();
            return Ok(Self::Newer(NewerCommand { head, encoded }));
        }

        decode_ops(&head, ops).map(Self::Known)
    }
}

/// Decodes the operations that follow `head`, and pairs each with its request ID.
fn decode_ops(head: &Head, ops: &[u8]) -> Result<Command, CodecError> {
    let ops: Vec<Op> = codec::decode_rest(ops)?;
    if ops.len() != head.requests.len() {
        return Err(CodecError::Unequal);
    }

    let proposals = head.requests.iter().zip(ops).map(|(id, op)| Proposal {
        request_id: *id,
        op,
    });
    Ok(Command {
        proposals: proposals.collect(),
    })
}

impl Command {
    /// Returns the feature level needed to apply this command.
    pub fn level(&self) -> Level {
        self.proposals
            .iter()
            .map(|proposal| proposal.op.level())
            .max()
            .unwrap_or_default()
    }

    /// Encodes this command in the oldest format that can represent it.
    ///
    /// # Errors
    ///
    /// [`CodecError`] if [`codec::encode`] fails, for example because the command is too large.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        // A command of level 0 has no requirement, and is encoded without a header.
        let Some(requirement) = MinimumRelease::of(self.level()) else {
            return codec::encode(self);
        };

        let proposals = self.proposals.iter();
        let requests = proposals.clone().map(|proposal| proposal.request_id);
        let head = Head {
            requirement,
            requests: requests.collect(),
        };
        let ops: Vec<&Op> = proposals.map(|proposal| &proposal.op).collect();
        codec::encode_as(VERSION, &(head, ops))
    }
}

impl From<Command> for LoggedCommand {
    fn from(command: Command) -> Self {
        Self::Known(command)
    }
}

/// Serializes the command inline, which is the log entry format at feature level 0. Fails for
/// higher levels.
impl Serialize for LoggedCommand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Known(command) if command.level() == 0 => command.serialize(serializer),
            _ => Err(serde::ser::Error::custom(
                "the command requires a higher feature level",
            )),
        }
    }
}

impl<'de> Deserialize<'de> for LoggedCommand {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Command::deserialize(deserializer).map(Self::Known)
    }
}

#[cfg(test)]
mod tests;
