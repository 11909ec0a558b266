//! Simulated time, the events that are scheduled in it, and the inputs that wait for each process.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A point in simulated time, or a duration, in milliseconds.
pub(crate) type Millis = u64;

/// One second, in [`Millis`].
pub(crate) const SECOND: Millis = 1000;

/// Code that runs when an event occurs.
pub(crate) type Action = Box<dyn FnOnce()>;

/// Identifies one run of a node's program, from its start to its exit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct ProcessId {
    /// Index of the node.
    pub(crate) node: usize,
    /// Number of processes that the node has started before this one.
    pub(crate) generation: u32,
}

#[derive(Default)]
struct Timeline {
    /// Events by their time, and then in the order in which they were scheduled.
    events: BTreeMap<(Millis, u64), Action>,
    scheduled: u64,
    /// Inputs of each running process.
    inboxes: BTreeMap<ProcessId, Vec<Action>>,
}

/// The simulated time. The thread that looks for endless loops reads it, too.
static NOW: AtomicU64 = AtomicU64::new(0);

static IS_PROCESS_EXECUTING: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The process whose code is being executed.
    static CURRENT: Cell<Option<ProcessId>> = const { Cell::new(None) };
    static TIMELINE: RefCell<Timeline> = RefCell::default();
}

pub(crate) fn now() -> Millis {
    NOW.load(Ordering::Relaxed)
}

/// Schedules `action` to run outside all processes after `delay`, but in the next millisecond at the earliest.
pub(crate) fn after(delay: Millis, action: impl FnOnce() + 'static) {
    TIMELINE.with_borrow_mut(|timeline| {
        timeline.scheduled += 1;
        let key = (now() + delay.max(1), timeline.scheduled);
        timeline.events.insert(key, Box::new(action));
    });
}

/// Advances the time to the next event, but not beyond `limit`, and runs the events that are due.
pub(crate) fn advance(limit: Millis) {
    let next = TIMELINE.with_borrow(|timeline| timeline.events.keys().next().map(|key| key.0));
    NOW.store(
        next.unwrap_or(limit).min(limit).max(now() + 1),
        Ordering::Relaxed,
    );
    let next_due = |timeline: &mut Timeline| {
        let first = timeline.events.first_entry()?;
        (first.key().0 <= now()).then(|| first.remove())
    };
    while let Some(action) = TIMELINE.with_borrow_mut(next_due) {
        action();
    }
}

/// Queues `input` to run inside `process` at its next step. Drops `input` if the process has ended.
pub(crate) fn deliver(process: ProcessId, input: impl FnOnce() + 'static) {
    if is_running(process) {
        TIMELINE.with_borrow_mut(|timeline| {
            let inbox = timeline.inboxes.entry(process).or_default();
            inbox.push(Box::new(input));
        });
    }
}

/// Removes and returns the inputs that wait for `process`.
pub(super) fn take_inputs(process: ProcessId) -> Vec<Action> {
    let inputs =
        TIMELINE.with_borrow_mut(|timeline| timeline.inboxes.get_mut(&process).map(std::mem::take));
    inputs.unwrap_or_default()
}

pub(super) fn register(process: ProcessId) {
    TIMELINE.with_borrow_mut(|timeline| timeline.inboxes.insert(process, Vec::new()));
}

/// Ends `process` for the rest of the world. If its code is being executed, that code continues to the end of the step,
/// but nothing that it sends or responds arrives.
pub(crate) fn halt(process: ProcessId) {
    let inputs = TIMELINE.with_borrow_mut(|timeline| timeline.inboxes.remove(&process));
    drop(inputs);
}

pub(crate) fn is_running(process: ProcessId) -> bool {
    TIMELINE.with_borrow(|timeline| timeline.inboxes.contains_key(&process))
}

/// Returns the process whose code is being executed, or `None` between the steps of processes.
pub(crate) fn current() -> Option<ProcessId> {
    CURRENT.get()
}

pub(super) fn set_current(process: Option<ProcessId>) {
    CURRENT.set(process);
    IS_PROCESS_EXECUTING.store(process.is_some(), Ordering::Relaxed);
}

/// Returns whether the code of a process is being executed. Unlike [`current`], this works on any thread.
pub(crate) fn is_process_executing() -> bool {
    IS_PROCESS_EXECUTING.load(Ordering::Relaxed)
}
