//! Limits the log lines about each client. A client with rights has its own limit. Clients without
//! rights share the limits of their address.
//!
//! A client has rights if it is an admin or has a policy. Any other client can use a new identity
//! for each request, and so use up the limit of its address. To keep such a flood from hiding a
//! real client at the same address, an identity that keeps retrying may use further limits: one for
//! each of the `RETURNING_THRESHOLDS` that its number of problems has reached.
//!
//! The *topic* of a problem is a text that its repetitions have in common, such as the denied path.
//! Within a limit, each topic of an identity is logged once per period.

use std::collections::HashMap;
use std::fmt;
use std::hash::BuildHasher as _;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use keswick_base::identity::Identity;
use keswick_wire::diagnosis::ClientProblemKind;

use super::{ClientProblem, entry_of};

/// Period in which each topic is logged once, and to which the limits apply.
pub(super) const PERIOD: Duration = Duration::from_secs(60 * 60);

/// Maximum number of lines per period and kind of problem for a client with rights.
pub(super) const LINES_PER_IDENTITY_MAX: usize = 20;

/// Maximum number of lines per period and kind of problem for each [`ClientGroup`] at one address.
pub(super) const LINES_PER_ADDRESS_MAX: usize = 100;

/// Maximum number of lines per period about the malformed request bodies of a client with rights.
const INVALID_BODY_LINES_MAX: usize = 100;

/// Problem counts at which a client counts as returning. Each threshold has its own limit of lines,
/// so a client that keeps retrying reaches a limit that a flood of short-lived identities has not
/// used up.
const RETURNING_THRESHOLDS: [u64; 4] = [3, 10, 30, 100];

/// Clients without rights that share a limit. A limit for each identity would limit nothing,
/// because a client can use a new identity for each request. Such a client only exhausts the limit
/// for new identities.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ClientGroup {
    WithoutIdentity,
    NewIdentities,
    /// Identities that have had a problem at least this often, and that the limit for new
    /// identities has kept out of the log.
    ReturningIdentities(u64),
}

/// The client to which a limit applies.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum LimitedClient {
    /// A client with rights.
    Identity(Identity),
    /// A group of the clients without rights at an IPv4 address, or in an IPv6 /64 network, which
    /// is what one host usually has. The address is `None` if it is unknown.
    Address(Option<IpAddr>, ClientGroup),
}

impl fmt::Display for LimitedClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ip, group) = match self {
            Self::Identity(identity) => return write!(f, "the client {identity}"),
            Self::Address(ip, ClientGroup::WithoutIdentity) => (ip, "clients without an identity"),
            Self::Address(ip, ClientGroup::NewIdentities) => (ip, "new identities"),
            Self::Address(ip, ClientGroup::ReturningIdentities(_)) => (ip, "returning identities"),
        };

        match ip {
            Some(IpAddr::V4(ip)) => write!(f, "the address {ip} ({group})"),
            Some(IpAddr::V6(ip)) => write!(f, "the network {ip}/64 ({group})"),
            None => write!(f, "an unknown address ({group})"),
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
    /// The problem has been logged in this period.
    Repetition,
    /// The limit is exceeded, which has been reported.
    BeyondLimit,
}

/// Remembers what was logged about each client and kind of problem. The `Instant` is the last use
/// of the entry, by which a full table chooses the entry to drop.
#[derive(Default)]
pub(super) struct LogLimiter(HashMap<(LimitedClient, ClientProblemKind), (Instant, LoggedTopics)>);

#[derive(Default)]
struct LoggedTopics {
    /// Start of the current period, or `None` in a new entry.
    since: Option<Instant>,
    /// Hash of the identity and topic of each line.
    hashes: Vec<u64>,
    /// Whether [`LogDecision::LimitExceeded`] has been returned in this period.
    is_limit_reported: bool,
}

impl LogLimiter {
    /// Decides whether to log `problem`, and counts the line. The client has had `count` problems
    /// of this kind.
    pub(super) fn decide(
        &mut self,
        problem: &ClientProblem<'_>,
        count: u64,
        now: Instant,
    ) -> LogDecision {
        if problem.has_rights {
            let client = LimitedClient::Identity(problem.identity.clone());
            let lines = match problem.kind {
                ClientProblemKind::InvalidBody => INVALID_BODY_LINES_MAX,
                _ => LINES_PER_IDENTITY_MAX,
            };
            return self.take_line(client, lines, problem, now);
        }

        let mut take_line = |group| {
            let client = LimitedClient::Address(problem.ip.map(host_of), group);
            self.take_line(client, LINES_PER_ADDRESS_MAX, problem, now)
        };
        if problem.identity.is_unknown() {
            return take_line(ClientGroup::WithoutIdentity);
        }

        // Try the limit for new identities, and then that of each reached threshold, until one is
        // not yet known to be used up.
        let mut decision = take_line(ClientGroup::NewIdentities);
        for threshold in RETURNING_THRESHOLDS {
            if decision == LogDecision::BeyondLimit && count >= threshold {
                decision = take_line(ClientGroup::ReturningIdentities(threshold));
            }
        }
        decision
    }

    /// Uses one of the `lines` that `client` has in each period, unless `problem` is a repetition.
    fn take_line(
        &mut self,
        client: LimitedClient,
        lines: usize,
        problem: &ClientProblem<'_>,
        now: Instant,
    ) -> LogDecision {
        let hash = self.0.hasher().hash_one((problem.identity, problem.topic));
        let (used_at, logged) = entry_of(&mut self.0, (client.clone(), problem.kind), now);
        *used_at = now;

        let is_new_period = logged
            .since
            .is_none_or(|since| now.duration_since(since) >= PERIOD);
        if is_new_period {
            *logged = LoggedTopics {
                since: Some(now),
                ..LoggedTopics::default()
            };
        }

        // Log repeated malformed bodies too, as MinIO KES does: clients send them to test the
        // stream of the error log.
        if problem.kind != ClientProblemKind::InvalidBody && logged.hashes.contains(&hash) {
            return LogDecision::Repetition;
        }

        if logged.hashes.len() < lines {
            logged.hashes.push(hash);
            return LogDecision::Log;
        }

        if logged.is_limit_reported {
            return LogDecision::BeyondLimit;
        }
        logged.is_limit_reported = true;
        LogDecision::LimitExceeded { client, lines }
    }
}

/// Returns the part of `ip` that identifies a host: a whole IPv4 address, or the first 64 bits of
/// an IPv6 address, because a host can choose the other bits freely.
fn host_of(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & (u128::MAX << 64)).into(),
        ip @ IpAddr::V4(_) => ip,
    }
}
