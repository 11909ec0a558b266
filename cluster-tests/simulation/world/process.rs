//! A simulated process: a tokio runtime whose clock only moves when the simulation runs a step of it.
//!
//! Each process has its own runtime, so it can be killed, paused and given a fast or slow clock. A process runs when it
//! has inputs, and at least every [`STEP_INTERVAL`]. Its timers fire in their exact order, but the rest of the world
//! sees their effects up to that much later.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keswick_base::clock::Clock;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;
use tokio::time::{Instant, advance, sleep_until};

use super::c_library::set_time_of_day;
use super::timeline::{self, Millis, ProcessId};

/// Longest time between two steps of a process.
pub(crate) const STEP_INTERVAL: Millis = 20;

/// Time since 1970 at which each run begins: 2027-01-15.
const START_OF_RUN: Millis = 1_800_000_000_000;

/// The clocks of a machine.
#[derive(Clone, Copy)]
pub(crate) struct MachineClock {
    /// How far the system clock is ahead, in milliseconds. Negative if it is behind.
    pub(crate) offset: i64,
    /// Microseconds by which the monotonic clocks advance in each millisecond.
    pub(crate) rate: u64,
}

impl MachineClock {
    pub(crate) const EXACT: Self = Self {
        offset: 0,
        rate: 1000,
    };
}

/// The way in which a process is paused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Pause {
    /// The process is stopped, as by SIGSTOP. All clocks keep running.
    Stopped,
    /// The machine is suspended. Its monotonic clock stands still, and its boot clock keeps running.
    Suspended,
}

/// A running process. Dropping it kills the process.
pub(crate) struct Process {
    pub(crate) id: ProcessId,
    /// Highest feature level that the process's release supports.
    pub(crate) level: u32,
    /// The runtime and the tasks of actors. `None` only while the process is dropped.
    executor: Option<(Runtime, LocalSet)>,
    started: Instant,
    /// Time that the monotonic clock has counted since `started`.
    elapsed: Duration,
    /// Simulated time of the last step.
    stepped_at: Millis,
    pause: Option<Pause>,
    /// Time by which the monotonic clock jumps at the next step, because the process was stopped.
    missed: Duration,
    boot_clock: Arc<BootClock>,
}

/// The clock that includes the time for which the machine was suspended.
struct BootClock {
    started: Instant,
    suspended: AtomicU64,
}

impl Clock for BootClock {
    fn elapsed(&self) -> Duration {
        // A machine has been running for a while when a process starts.
        let before_start = Duration::from_secs(600);
        before_start
            + self.started.elapsed()
            + Duration::from_millis(self.suspended.load(Ordering::Relaxed))
    }
}

impl Process {
    pub(crate) fn start(id: ProcessId, level: u32) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime");
        let started = runtime.block_on(async { Instant::now() });
        timeline::register(id);
        Self {
            id,
            level,
            executor: Some((runtime, LocalSet::new())),
            started,
            elapsed: Duration::ZERO,
            stepped_at: timeline::now(),
            pause: None,
            missed: Duration::ZERO,
            boot_clock: Arc::new(BootClock {
                started,
                suspended: AtomicU64::new(0),
            }),
        }
    }

    pub(crate) fn boot_clock(&self) -> Arc<dyn Clock> {
        Arc::<BootClock>::clone(&self.boot_clock)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    pub(crate) fn pause(&mut self, pause: Pause) {
        self.pause.get_or_insert(pause);
    }

    pub(crate) fn resume(&mut self) {
        let Some(pause) = self.pause.take() else {
            return;
        };
        let paused_for = timeline::now() - std::mem::replace(&mut self.stepped_at, timeline::now());
        match pause {
            Pause::Stopped => self.missed += Duration::from_millis(paused_for),
            Pause::Suspended => drop(
                self.boot_clock
                    .suspended
                    .fetch_add(paused_for, Ordering::Relaxed),
            ),
        }
    }

    /// Runs the process up to the current time if a step is due. Returns whether it has run.
    pub(crate) fn step(&mut self, clock: MachineClock) -> bool {
        if self.is_paused() {
            return false;
        }
        let (now, inputs) = (timeline::now(), timeline::take_inputs(self.id));
        if inputs.is_empty() && now < self.stepped_at + STEP_INTERVAL {
            return false;
        }

        let missed = std::mem::take(&mut self.missed);
        self.elapsed += missed + Duration::from_micros((now - self.stepped_at) * clock.rate);
        self.stepped_at = now;
        let due = self.started + self.elapsed;
        let step = async move {
            if !missed.is_zero() {
                advance(missed).await;
            }
            if !inputs.is_empty() && Instant::now() < due {
                sleep_until(due).await;
            }
            for input in inputs {
                input();
            }
            // The clock only advances when all tasks are idle, so this runs them.
            sleep_until(due.max(Instant::now()) + Duration::from_millis(1)).await;
        };

        set_time_of_day(Duration::from_millis(
            (START_OF_RUN + now).saturating_add_signed(clock.offset),
        ));
        act_as_release(self.level);
        timeline::set_current(Some(self.id));
        let (runtime, actors) = self.executor.as_ref().expect("a runtime");
        actors.block_on(runtime, step);
        timeline::set_current(None);
        true
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        timeline::halt(self.id);
        timeline::set_current(Some(self.id));
        if let Some((runtime, actors)) = self.executor.take() {
            let context = runtime.enter();
            drop(actors);
            drop(context);
        }
        timeline::set_current(None);
    }
}

/// Makes the program act as a release that supports the feature level `level`.
fn act_as_release(level: u32) {
    #[cfg(debug_assertions)]
    keswick_state_machine::level::override_supported(level);
    #[cfg(not(debug_assertions))]
    panic!("only a build with debug assertions can simulate feature level {level}");
}
