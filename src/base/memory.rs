//! Predicts the peak of a server's memory, and divides the rest of its limit into budgets.
//!
//! `state_bytes` is the most memory that a cluster's replicated state takes on a node. It is 0 for
//! a server that is not part of a cluster.
//!
//! While the state is small, the budgets are *overcommitted*: each may take nearly the whole limit,
//! so together they exceed it. This avoids refusing a request that would fit. As the state grows,
//! the budgets shrink to shares that fit into the limit together.

#[cfg(debug_assertions)]
use std::sync::OnceLock;

use crate::os::system;

const MIB: u64 = 1 << 20;

/// Largest limit under which memory [`is_scarce`].
const SCARCE_BYTES: u64 = 512 * MIB;

/// Memory of a server without keys and clients.
const IDLE_BYTES: u64 = 24 * MIB;

/// Further memory of a node, for its database and the other members. Many changes take this much
/// even if the state stays small.
const NODE_BYTES: u64 = 36 * MIB;

/// Memory for the caches of the database, for log entries in flight, and for freed memory that the
/// allocator keeps. It is modelled as two parts that grow with the state.
const CACHES: [CacheGrowth; 2] = [
    // The steep initial growth, which reaches its maximum at about 7 MiB of state.
    CacheGrowth {
        bytes_per_state_byte: 3,
        bytes_max: 20 * MIB,
    },
    // The cache of a second database, which is open while the state is copied into it.
    CacheGrowth {
        bytes_per_state_byte: 1,
        bytes_max: 48 * MIB,
    },
];

/// Memory that grows in proportion to the state, up to a maximum.
struct CacheGrowth {
    bytes_per_state_byte: u64,
    bytes_max: u64,
}

/// Most memory that [`needed_bytes`] plans for requests, connections, the key cache, and records
/// that change while a snapshot is written. Below this maximum, it plans three quarters of the
/// state.
const SERVING_BYTES: u64 = 64 * MIB;

/// Smallest sum of the budgets. It applies even if the predicted peak exceeds the limit.
const SPARE_BYTES_MIN: u64 = 32 * MIB;

/// Bytes by which an overcommitted budget shrinks for each byte of state. Overcommitting thus ends
/// before the state takes a quarter of the limit.
const OVERCOMMIT_DECREASE_PER_STATE_BYTE: u64 = 4;

/// Memory that is assumed for each open connection.
const BYTES_PER_CONNECTION: u64 = 48 << 10;

/// A limit that a test has set instead of the real one.
#[cfg(debug_assertions)]
static LIMIT_FOR_TESTS: OnceLock<u64> = OnceLock::new();

/// Makes [`limit`] return `bytes`. Only the first call has an effect.
#[cfg(debug_assertions)]
pub fn override_limit_for_tests(bytes: u64) {
    LIMIT_FOR_TESTS.get_or_init(|| bytes);
}

/// Returns the memory that this process may use, or `None` if no limit is known. The limit can
/// change while the process runs.
pub fn limit() -> Option<u64> {
    #[cfg(debug_assertions)]
    if let Some(bytes) = LIMIT_FOR_TESTS.get() {
        return Some(*bytes);
    }
    system::memory_limit()
}

/// Returns whether the limit is so small that caches and freed memory would take a large part of
/// it. A server then spends some CPU time on keeping both small.
pub fn is_scarce() -> bool {
    limit().is_some_and(|bytes| bytes <= SCARCE_BYTES)
}

/// Returns the memory that a node needs for a start or a snapshot while it serves clients.
pub fn needed_bytes(state_bytes: u64) -> u64 {
    // Even an empty state takes some memory.
    predicted_node_peak(state_bytes.max(1)) + SERVING_BYTES.min(state_bytes / 4 * 3)
}

/// Returns the peak of a server that has no clients.
fn predicted_peak(state_bytes: u64) -> u64 {
    if state_bytes == 0 {
        IDLE_BYTES
    } else {
        predicted_node_peak(state_bytes)
    }
}

/// Returns the peak of a cluster node that has no clients.
fn predicted_node_peak(state_bytes: u64) -> u64 {
    let caches =
        CACHES.map(|cache| (state_bytes * cache.bytes_per_state_byte).min(cache.bytes_max));
    IDLE_BYTES + NODE_BYTES + state_bytes + caches.iter().sum::<u64>()
}

/// The memory that a server may use for its clients. Each consumer also has its own fixed maximum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryBudgets {
    /// Large requests are accepted until all requests in flight take this many bytes.
    pub large_requests: usize,
    /// Size of a reserve beyond `large_requests` that only small requests may use. There are two
    /// such reserves, one of them only for clients with a policy.
    pub small_requests: usize,
    /// Bytes for the buffers of unknown clients and of clients that don't read their responses.
    pub connection_buffers: usize,
    /// Number of open connections.
    pub connections: usize,
    /// Bytes for decrypted keys.
    pub key_cache: usize,
}

impl MemoryBudgets {
    /// Divides the memory that `limit` leaves beside the predicted peak.
    ///
    /// Each budget is its share of that memory, or the overcommitted budget if that is larger.
    /// `small_requests` is never overcommitted.
    pub fn within(limit: Option<u64>, state_bytes: u64) -> Self {
        let limit = limit.unwrap_or(u64::MAX);
        let spare = limit
            .saturating_sub(predicted_peak(state_bytes))
            .max(SPARE_BYTES_MIN);
        let overcommitted_budget =
            limit.saturating_sub(IDLE_BYTES + OVERCOMMIT_DECREASE_PER_STATE_BYTE * state_bytes);

        // The shares add up to 16 sixteenths, because `small_requests` is available twice.
        let share = |sixteenths: u64| (spare / 16 * sixteenths).max(overcommitted_budget);
        let to_size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        Self {
            large_requests: to_size(share(4)),
            small_requests: to_size(spare / 16),
            connection_buffers: to_size(share(2)),
            connections: to_size(share(5) / BYTES_PER_CONNECTION),
            key_cache: to_size(share(3)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budgets_of_a_large_state_fit_beside_its_peak() {
        let limit = 1024 * MIB;
        let accepted = (256..)
            .map(|mebibytes| mebibytes * MIB)
            .take_while(|state| needed_bytes(*state) <= limit)
            .collect::<Vec<_>>();
        assert!(accepted.len() > 500);

        for state in accepted {
            let budgets = MemoryBudgets::within(Some(limit), state);
            let requests = budgets.large_requests + 2 * budgets.small_requests;
            let bytes = requests + budgets.connection_buffers + budgets.key_cache;
            let connections = budgets.connections as u64 * BYTES_PER_CONNECTION;
            assert!(predicted_peak(state) + bytes as u64 + connections <= limit);
            assert!(budgets.large_requests >= 16 << 20 && budgets.connections >= 400);
        }
    }

    #[test]
    fn a_small_state_leaves_each_budget_nearly_the_whole_limit() {
        let budgets = MemoryBudgets::within(Some(256 * MIB), MIB);
        assert!(budgets.large_requests >= 220 << 20 && budgets.connections >= 4000);
    }

    #[test]
    fn the_prediction_is_a_little_above_the_measured_peaks() {
        // Each pair is the size of a state in KiB, and the highest peak in MiB that
        // `memory-peaks` has measured.
        let secrets = [(2500, 59), (13_200, 101), (39_900, 137), (133_000, 227)];
        let keys = [
            (140, 37),
            (4100, 66),
            (17_200, 96),
            (54_800, 136),
            (137_000, 194),
            (274_000, 308),
        ];
        for (state, peak) in keys.into_iter().chain(secrets) {
            let predicted = needed_bytes(state << 10) / MIB;
            assert!(
                (peak..=peak * 3 / 2 + 40).contains(&predicted),
                "{state}: {predicted}"
            );
        }
    }

    #[test]
    fn a_state_that_exceeds_the_limit_leaves_enough_for_requests() {
        let budgets = MemoryBudgets::within(Some(256 * MIB), 1024 * MIB);
        assert!(budgets.large_requests >= 8 << 20 && budgets.connections >= 200);
    }
}
