//! Installs the signal handlers of a server.

use keswick_node::NodeError;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signal that a process receives when it writes beyond its file size limit.
const FILE_SIZE_LIMIT_SIGNAL: rustix::process::Signal = rustix::process::Signal::XFSZ;

/// The signals that stop a server.
pub(super) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    pub(super) fn listen() -> Result<Self, NodeError> {
        // Install a handler for SIGXFSZ, so that a write beyond the file size limit (`ulimit -f`)
        // fails instead of ending the process.
        drop(listen_for(SignalKind::from_raw(
            FILE_SIZE_LIMIT_SIGNAL.as_raw(),
        ))?);
        Ok(Self {
            interrupt: listen_for(SignalKind::interrupt())?,
            terminate: listen_for(SignalKind::terminate())?,
        })
    }

    /// Waits for a signal that stops the server.
    pub(super) async fn stop(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

pub(super) fn listen_for(kind: SignalKind) -> Result<Signal, NodeError> {
    signal(kind).map_err(|source| NodeError::System {
        what: "signal handling",
        source,
    })
}
