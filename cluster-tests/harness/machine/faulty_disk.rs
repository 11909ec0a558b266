//! Makes the disk of a running server slow or failing, with a preloaded library (`faulty_disk.c`).

use std::process::Command;

use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

/// A fault of a server's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DiskFault {
    /// Each fsync takes one second.
    SlowFsyncs,
    /// Each fsync fails with `EIO`.
    FailingFsyncs,
    /// Each write to the database fails with `ENOSPC`.
    FailingWrites,
    /// Each fsync waits until the fault ends.
    HangingFsyncs,
}

impl DiskFault {
    /// The faults that the random rounds choose from.
    pub(crate) const RANDOM: [Self; 3] =
        [Self::SlowFsyncs, Self::FailingFsyncs, Self::FailingWrites];

    /// Returns the name of the file whose existence activates the fault.
    fn file(self) -> &'static str {
        match self {
            Self::SlowFsyncs => "slow-fsyncs",
            Self::FailingFsyncs => "failing-fsyncs",
            Self::FailingWrites => "failing-writes",
            Self::HangingFsyncs => "hanging-fsyncs",
        }
    }

    /// Starts the fault for the server in `run`, which must have started after [`preload_library`].
    pub(crate) fn begin(self, run: &TestDirectory) {
        run.write(self.file(), "");
    }

    /// Ends the fault, and returns whether it was active.
    pub(crate) fn end(self, run: &TestDirectory) -> bool {
        std::fs::remove_file(run.path(self.file())).is_ok()
    }
}

/// Compiles the library, and preloads it into all programs that start in the directories `runs` from now on.
pub(crate) fn preload_library(runs: &[&TestDirectory]) {
    let library = runs[0].path("faulty_disk.so");
    runs[0].write("faulty_disk.c", include_str!("faulty_disk.c"));
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "faulty_disk.c", "-o"]);
    let compiled = output_within(
        compiler.arg(&library).current_dir(runs[0].dir()),
        WAIT_TIMEOUT,
    );
    assert!(compiled.status.success(), "{compiled:?}");

    let others = std::env::var("LD_PRELOAD").unwrap_or_default();
    for run in runs {
        run.set_variable("LD_PRELOAD", &format!("{} {others}", library.display()));
    }
}
