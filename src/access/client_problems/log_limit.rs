//! Limits the log lines about the *problems* of clients, such as denied requests.
//!
//! A client *has rights* if it is an admin or has a policy. Such a client has its own *budget* of
//! lines per period. Clients without rights share the budgets of their address.
//!
//! A client without rights can use a new identity for each request, and so use up the budget of its
//! address. Such a flood must not hide a real client at the same address. An identity that keeps
//! retrying therefore gets access to further budgets: a second one after 3 problems, a third one
//! after 10, and so on.
//!
//! The *topic* of a problem is a text that its repetitions have in common, such as the denied path.
//! Within a budget, each topic of an identity is logged once per period.

use std::collections::HashMap;
use std::fmt;
use std::hash::BuildHasher as _;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use keswick_base::identity::Identity;
use keswick_wire::diagnosis::ClientProblemKind;

use super::{ClientProblem, entry_of};

/// Period in which each topic is logged once, and to which the budgets apply.
pub(super) const PERIOD: Duration = Duration::from_secs(60 * 60);

/// Maximum number of lines per period and kind of problem for a client with rights.
pub(super) const LINES_PER_IDENTITY_MAX: usize = 20;

/// Maximum number of lines per period and kind of problem for each [`ClientGroup`] at one address.
pub(super) const LINES_PER_ADDRESS_MAX: usize = 100;

/// Maximum number of lines per period about the malformed request bodies of a client with rights.
const INVALID_BODY_LINES_MAX: usize = 100;

/// Numbers of problems at which an identity gets access to a further budget. A flood of short-lived
/// identities can't use up these budgets.
const RETURNING_THRESHOLDS: [u64; 4] = [3, 10, 30, 100];

/// Clients without rights that share a budget. They get none of their own, because a client can use
/// a new identity for each request.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ClientGroup {
    WithoutIdentity,
    NewIdentities,
    /// Identities that have had a problem at least this often. They use this budget only after the
    /// earlier ones are used up.
    ReturningIdentities(u64),
}

/// The client to which a budget belongs.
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
    /// The problem is the first one beyond the client's budget of `lines`.
    FirstOverBudget {
        client: LimitedClient,
        lines: usize,
    },
    /// The problem has been logged in this period.
    Repetition,
    /// The budget is used up, and an earlier problem has reported that.
    StillOverBudget,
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
    /// Whether [`LogDecision::FirstOverBudget`] has been returned in this period.
    is_excess_reported: bool,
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

        // Begin with the budget for new identities. While the budget is used up, fall back to the
        // next one that the identity has access to.
        let mut decision = take_line(ClientGroup::NewIdentities);
        for threshold in RETURNING_THRESHOLDS {
            if decision != LogDecision::StillOverBudget || count < threshold {
                break;
            }
            decision = take_line(ClientGroup::ReturningIdentities(threshold));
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

        if logged.is_excess_reported {
            return LogDecision::StillOverBudget;
        }
        logged.is_excess_reported = true;
        LogDecision::FirstOverBudget { client, lines }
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
