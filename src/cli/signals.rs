//! Lets a command clean up before a signal ends it.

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
    let (mut interrupt, mut terminate) = (
        listen(SignalKind::interrupt())?,
        listen(SignalKind::terminate())?,
    );
    // A handler would end the protection of `nohup`.
    let hangup = (!may_ignore_hangup()).then(|| listen(SignalKind::hangup()));
    let hangup = hangup.transpose()?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            Some(()) = async move { hangup?.recv().await } => {}
        }
    })
}

/// Returns whether this process ignores SIGHUP, or can't tell.
fn may_ignore_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    // The lowest bit stands for SIGHUP.
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_none_or(|mask| mask & 1 == 1)
}
