//! Remembers when rare events occurred, such as leader changes, so that a diagnosis can report the
//! recent ones.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum number of events that are kept. Older ones are dropped.
const EVENTS_MAX: usize = 1000;

/// The latest events of one kind, each with a value.
#[derive(Default)]
pub struct RecentEvents<T = ()>(Mutex<VecDeque<(Instant, T)>>);

impl<T: Clone> RecentEvents<T> {
    /// Records an event that has just occurred.
    pub fn record(&self, value: T) {
        let mut events = self.0.lock();
        if events.len() == EVENTS_MAX {
            events.pop_front();
        }
        events.push_back((Instant::now(), value));
    }

    /// Returns the values of the events that are at most `age` old, oldest first.
    pub fn within(&self, age: Duration) -> Vec<T> {
        self.0
            .lock()
            .iter()
            .filter(|(time, _)| time.elapsed() <= age)
            .map(|(_, value)| value.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn old_events_are_left_out_and_the_oldest_are_dropped() {
        let events = RecentEvents::default();
        (0..EVENTS_MAX).for_each(|number| events.record(number));
        tokio::time::advance(Duration::from_secs(2)).await;
        events.record(EVENTS_MAX);
        assert_eq!(events.within(Duration::from_secs(1)), [EVENTS_MAX]);
        assert_eq!(
            events.within(Duration::MAX),
            (1..=EVENTS_MAX).collect::<Vec<_>>()
        );
    }
}
