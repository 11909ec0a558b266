//! A disk that a test can make slow, full, broken or dead.

use std::io;
use std::sync::{Mutex, MutexGuard};

use keswick::internals::{DiskFile, DiskHooks};

use crate::faults::test_cluster::DiskFault;

/// Fault state of a node's disk. Each start of the node gets a new one.
#[derive(Default)]
pub(super) struct Disk(Mutex<State>);

#[derive(Default)]
struct State {
    fault: Option<DiskFault>,
    /// Whether an I/O error was returned to the node, which makes it shut down.
    has_failed: bool,
    is_dead: bool,
}

impl Disk {
    pub(super) fn inject_fault(&self, fault: DiskFault) {
        self.state().fault = Some(fault);
    }

    /// Clears the fault. Returns whether the fault has made the node shut down.
    pub(super) fn heal(&self) -> bool {
        let mut state = self.state();
        state.fault = None;
        state.has_failed
    }

    /// Makes all further writes and fsyncs fail.
    pub(super) fn fail_permanently(&self) {
        self.state().is_dead = true;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a disk")
    }

    fn fail_if(&self, fault: DiskFault) -> io::Result<()> {
        let mut state = self.state();
        if state.is_dead {
            return Err(io::Error::other("the node was killed"));
        }
        if state.fault == Some(fault) {
            state.has_failed = true;
            return Err(io::Error::other("the test wants it"));
        }
        Ok(())
    }
}

impl DiskHooks for Disk {
    fn before_write(&self, _: DiskFile) -> io::Result<()> {
        self.fail_if(DiskFault::WriteFails)
    }

    fn before_fsync(&self, _: DiskFile) -> io::Result<()> {
        let fault = self.state().fault;
        if let Some(DiskFault::Slow(fsync)) = fault {
            // Nothing unparks the disk thread, and a spurious wakeup only shortens the delay.
            std::thread::park_timeout(fsync);
        }
        self.fail_if(DiskFault::FsyncFails)
    }

    fn free_bytes(&self, actual: u64) -> u64 {
        match self.state().fault {
            Some(DiskFault::Full) => 0,
            _ => actual,
        }
    }
}
