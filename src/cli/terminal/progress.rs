//! Shows at a terminal that a long activity is still in progress.

use std::cell::Cell;
use std::collections::HashMap;
use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::pin::pin;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use keswick_base::text::duration::display_seconds;
use keswick_base::text::units::size;
use keswick_client::{Client, Progress};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::output::print_stderr;
use super::progress_line::ProgressLine;

/// Time until the progress line appears, and between its updates.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Shortest time between two notices about the same slow server.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);

/// Shows the activities of other crates like [`with_progress_details`].
pub(crate) const PROGRESS_LINE: Progress =
    Progress(|activity, details| Box::pin(with_progress_details(activity, details, pending())));

/// Awaits `work`. If standard error is a terminal, shows a line there with `activity` and the
/// elapsed time, and erases it at the end.
pub(crate) fn with_progress<T>(
    activity: &str,
    work: impl Future<Output = T>,
) -> impl Future<Output = T> {
    // An `async fn` would keep a second copy of `work`, which can be large.
    with_progress_details(activity, String::new, work)
}

/// Awaits `request` like [`with_progress`], and also shows how much of a snapshot `client` has
/// transferred.
pub(crate) async fn with_transfer_progress<T>(
    activity: &str,
    client: &Client,
    request: impl Future<Output = T>,
) -> T {
    let transferred = || match client.snapshot_bytes() {
        0 => String::new(),
        bytes => format!(", {} transferred", size(bytes)),
    };
    with_progress_details(activity, transferred, request).await
}

/// Awaits `work` like [`with_progress`], and also shows how many of `total` items are `done`.
pub(crate) async fn with_count<T>(
    activity: &str,
    done: &Cell<usize>,
    total: usize,
    work: impl Future<Output = T>,
) -> T {
    PROGRESS_LINE.counting(activity, done, total, work).await
}

/// Runs `step` for one of the `items` after another until it fails, and shows the progress like
/// [`with_count`].
pub(crate) async fn each_with_progress<'a, T, E>(
    activity: &str,
    items: &'a [T],
    mut step: impl AsyncFnMut(&'a T) -> Result<(), E>,
) -> Result<(), E> {
    let done = Cell::new(0);
    let steps = async {
        for item in items {
            step(item).await?;
            done.set(done.get() + 1);
        }
        Ok(())
    };
    with_count(activity, &done, items.len(), steps).await
}

/// Awaits `work` like [`with_progress`], and ends the progress line with the text from `details`.
pub(crate) async fn with_progress_details<T>(
    activity: &str,
    details: impl Fn() -> String,
    work: impl Future<Output = T>,
) -> T {
    let mut work = pin!(work);
    if !io::stderr().is_terminal() {
        return work.await;
    }

    let began = Instant::now();
    let line = ProgressLine::new();
    loop {
        match timeout(UPDATE_INTERVAL, &mut work).await {
            Ok(result) => return result,
            Err(_elapsed) => line.show(&(progress_text(activity, began) + &details())),
        }
    }
}

/// Runs `work`, which blocks its thread, and shows the progress like [`with_progress`].
pub(crate) fn with_blocking_progress<T>(activity: &str, work: impl FnOnce() -> T) -> T {
    if !io::stderr().is_terminal() {
        return work();
    }

    let began = Instant::now();
    let line = ProgressLine::new();
    std::thread::scope(|scope| {
        // Nothing is ever sent. The sender is dropped when `work` returns or panics, which
        // disconnects the channel and so ends the thread.
        let (_sender, receiver) = mpsc::channel::<()>();
        let update = move || {
            while receiver.recv_timeout(UPDATE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                line.show(&progress_text(activity, began));
            }
        };
        // Ignore the error: if no thread can be started, the work runs without a progress line.
        let _ = std::thread::Builder::new().spawn_scoped(scope, update);

        work()
    })
}

/// Returns a callback that prints the address of a server that the command is waiting for. It
/// prints each server at most once per [`NOTICE_INTERVAL`], so that concurrent requests cause only
/// one notice.
pub(crate) fn slow_server_notices() -> impl Fn(&str) + Send + Sync {
    let noticed_at = Mutex::new(HashMap::<String, Instant>::new());
    move |server| {
        let mut noticed_at = noticed_at.lock();
        if noticed_at
            .get(server)
            .is_none_or(|at| at.elapsed() >= NOTICE_INTERVAL)
        {
            noticed_at.insert(server.to_owned(), Instant::now());
            print_stderr(&format!("waiting for {server}\n"));
        }
    }
}

fn progress_text(activity: &str, began: Instant) -> String {
    let elapsed = display_seconds(began.elapsed().as_secs());
    format!("{activity} ... {elapsed}")
}
