//! A sharded counter that many threads can increment without contention.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Number of shards. If there are more threads than shards, some threads share one, which is slower
/// but still correct.
const SHARDS: usize = 32;

/// Shard index to assign to the next new thread. All counters share it, because it only distributes
/// threads across shards.
static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static SHARD: usize = NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % SHARDS;
}

/// A counter that is spread over several cache lines.
#[derive(Default)]
pub(super) struct Counter([Shard; SHARDS]);

/// One shard, aligned to two cache lines because processors fetch them in pairs.
#[derive(Default)]
#[repr(align(128))]
struct Shard(AtomicU64);

impl Counter {
    /// Adds one to this thread's shard. Hot path.
    pub(super) fn increment(&self) {
        let shard = SHARD.with(|shard| *shard);
        if let Some(shard) = self.0.get(shard) {
            shard.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn total(&self) -> u64 {
        self.0
            .iter()
            .map(|shard| shard.0.load(Ordering::Relaxed))
            .fold(0, u64::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_increment_is_lost() {
        let counter = Counter::default();
        std::thread::scope(|scope| {
            for _ in 0..SHARDS + 8 {
                scope.spawn(|| (0..1000).for_each(|_| counter.increment()));
            }
        });
        let threads = u64::try_from(SHARDS + 8).expect("a small number");
        assert_eq!(counter.total(), threads * 1000);
    }
}
