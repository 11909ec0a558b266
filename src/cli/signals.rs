//! Lets a command clean up before a signal ends it.

use keswick_base::os::system;
use tokio::signal::unix::{SignalKind, signal};

use super::failure::Failure;

/// Returns a future that completes when the process gets a signal to stop.
pub(crate) fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    let listen = |kind| {
        signal(kind).map_err(|source| Failure::System {
            what: "failed to listen for signals",
            source,
        })
    };

    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    // A handler would end the protection of `nohup`.
    let hangup = (!system::may_ignore_hangup()).then(|| listen(SignalKind::hangup()));
    let hangup = hangup.transpose()?;

    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            Some(()) = async move { hangup?.recv().await } => {}
        }
    })
}
