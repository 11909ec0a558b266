//! Installs the signal handlers of a server.

use std::io;

use keswick_base::os::signals::{Signal, SignalKind, StopSignals};
use keswick_base::os::system;
use keswick_node::NodeError;

/// Listens for the signals that stop a server.
pub(super) fn listen_for_stop() -> Result<StopSignals, NodeError> {
    system::survive_file_size_limit().map_err(failed)?;
    StopSignals::listen().map_err(failed)
}

/// Listens for the signal that starts a reload.
pub(super) fn listen_for_reload() -> Result<Signal, NodeError> {
    Signal::listen(SignalKind::Hangup).map_err(failed)
}

fn failed(source: io::Error) -> NodeError {
    NodeError::System {
        what: "signal handling",
        source,
    }
}
