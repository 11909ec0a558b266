//! Liveness heartbeats for the threads that serve no requests: the actor thread and the runtime's
//! workers.

use std::time::Duration;

use keswick_base::tasks::pulse::ThreadHeartbeat;
use keswick_base::tasks::task;

/// Interval between two [thread heartbeats](super::pulse).
const PULSE_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the heartbeats for the actor thread and the runtime. Must be called on the actor thread.
pub(crate) fn start() -> Vec<ThreadHeartbeat> {
    let actors = ThreadHeartbeat::start();
    let runtime = ThreadHeartbeat::start();

    // The first task runs on the actor thread, the second on any free worker of the runtime.
    actix::spawn(beat(actors.clone()));
    task::spawn(beat(runtime.clone()));
    vec![actors, runtime]
}

async fn beat(pulse: ThreadHeartbeat) {
    let mut interval = tokio::time::interval(PULSE_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        pulse.beat();
    }
}
