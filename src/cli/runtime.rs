//! Runs the asynchronous part of a command.

use crate::failure::Failure;
use crate::terminal::progress::with_progress;

/// Runs a command on the current thread. Ctrl-C ends it silently, unless the command handles the
/// signal itself.
pub(crate) fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    block_on_without_ctrl_c_handler(async {
        // Poll the command first, so that its own Ctrl-C handler takes precedence.
        tokio::select! {
            biased;
            result = command => result,
            _ = tokio::signal::ctrl_c() => Err(Failure::Interrupted { context: None }),
        }
    })
}

/// Runs a command like [`block_on`]. At a terminal, shows the line "Working" with the elapsed time,
/// except while a step of the command shows its own progress line.
pub(crate) fn block_on_with_progress(
    command: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    block_on(with_progress("Working", Box::pin(command)))
}

/// Runs a command on the current thread and leaves Ctrl-C handling to the command.
pub(crate) fn block_on_without_ctrl_c_handler<T>(
    command: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| Failure::System {
            what: "failed to start the runtime",
            source,
        })?;
    runtime.block_on(command)
}
