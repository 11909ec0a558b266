//! Limits the log lines about each client. There is no common limit that one client could use up for the others.

use std::collections::HashMap;
use std::fmt;
use std::hash::BuildHasher as _;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use super::{ClientProblem, entry_of};
use crate::base::identity::Identity;
use crate::wire::diagnosis::ClientProblemKind;

/// Period in which each topic is logged once, and to which the limits apply.
pub(super) const PERIOD: Duration = Duration::from_secs(60 * 60);

/// Maximum number of lines per period and kind of problem for a client with rights.
pub(super) const LINES_PER_IDENTITY_MAX: usize = 20;

/// Maximum number of lines per period and kind of problem for all clients without rights at one address.
pub(super) const LINES_PER_ADDRESS_MAX: usize = 100;

/// The client to which a limit applies.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum LimitedClient {
    /// A client with rights.
    Identity(Identity),
    /// The clients without rights at an IPv4 address, or in an IPv6 network of the size that one host usually has.
    Address(Option<IpAddr>),
}

impl fmt::Display for LimitedClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Identity(identity) => write!(f, "the client {identity}"),
            Self::Address(Some(IpAddr::V4(ip))) => write!(f, "the address {ip}"),
            Self::Address(Some(IpAddr::V6(ip))) => write!(f, "the network {ip}/64"),
            Self::Address(None) => f.write_str("a client without an address"),
        }
    }
}

/// Whether a problem is logged.
#[derive(PartialEq, Eq)]
pub(super) enum LogDecision {
    Log,
    /// The problem is the first one beyond the client's limit of `lines`.
    LimitExceeded {
        client: LimitedClient,
        lines: usize,
    },
    Skip,
}

/// Remembers what was logged about each client.
#[derive(Default)]
pub(super) struct LogLimiter(HashMap<(LimitedClient, ClientProblemKind), (Instant, LoggedTopics)>);

#[derive(Default)]
struct LoggedTopics {
    since: Option<Instant>,
    /// Hash of the identity and topic of each line, including the line that reports the limit.
    hashes: Vec<u64>,
}

impl LogLimiter {
    /// Decides whether to log `problem`, and counts the line.
    pub(super) fn decide(&mut self, problem: &ClientProblem<'_>, now: Instant) -> LogDecision {
        let (client, lines) = match problem.has_rights {
            true => (
                LimitedClient::Identity(problem.identity.clone()),
                LINES_PER_IDENTITY_MAX,
            ),
            false => (
                LimitedClient::Address(problem.ip.map(host_of)),
                LINES_PER_ADDRESS_MAX,
            ),
        };
        let hash = self.0.hasher().hash_one((problem.identity, problem.topic));
        let (used_at, logged) = entry_of(&mut self.0, (client.clone(), problem.kind), now);
        *used_at = now;
        if logged
            .since
            .is_none_or(|since| now.duration_since(since) >= PERIOD)
        {
            logged.since = Some(now);
            logged.hashes.clear();
        }
        if logged.hashes.len() > lines || logged.hashes.contains(&hash) {
            return LogDecision::Skip;
        }
        logged.hashes.push(hash);
        match logged.hashes.len() > lines {
            true => LogDecision::LimitExceeded { client, lines },
            false => LogDecision::Log,
        }
    }
}

/// Clears the half of an IPv6 address that a host can choose freely.
fn host_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
        ip @ IpAddr::V4(_) => ip,
    }
}
