//! Lets a command clean up before a signal ends it.

use std::io;

use keswick_base::os::signals::{Signal, SignalKind, StopSignals};
use keswick_base::os::system;

use super::failure::Failure;

/// Returns a future that completes when the process gets a signal to stop.
pub(crate) fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    let mut signals = StopSignals::listen().map_err(listening_failed)?;
    // Don't listen for SIGHUP if the process may ignore it, because a handler would defeat `nohup`.
    let hangup = (!system::may_ignore_hangup())
        .then(|| Signal::listen(SignalKind::Hangup))
        .transpose()
        .map_err(listening_failed)?;

    Ok(async move {
        let until_hangup = async move {
            match hangup {
                Some(mut signal) => signal.recv().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = signals.stop() => {}
            () = until_hangup => {}
        }
    })
}

/// Describes the failure to install a signal handler.
pub(crate) fn listening_failed(source: io::Error) -> Failure {
    Failure::System {
        what: "failed to listen for signals",
        source,
    }
}
