//! Lets a library tell its program that a long activity is still in progress.

use std::cell::Cell;
use std::future::pending;
use std::pin::{Pin, pin};

use futures_util::future::{Either, select};

/// A callback that displays an activity, followed by details that change over time. The display
/// ends when the returned future is dropped.
pub type DisplayActivity = for<'a> fn(
    activity: &'a str,
    details: &'a dyn Fn() -> String,
) -> Pin<Box<dyn Future<Output = !> + 'a>>;

/// Displays long activities. The default displays nothing.
#[derive(Clone, Copy)]
pub struct Progress(pub DisplayActivity);

impl Default for Progress {
    fn default() -> Self {
        Self(|_, _| Box::pin(pending()))
    }
}

impl Progress {
    /// Awaits `work`, and displays `activity` and the text from `details` in the meantime.
    pub async fn during<T>(
        self,
        activity: &str,
        details: impl Fn() -> String,
        work: impl Future<Output = T>,
    ) -> T {
        match select(self.0(activity, &details), pin!(work)).await {
            Either::Left((never, _)) => match never {},
            Either::Right((result, _)) => result,
        }
    }

    /// Awaits `work` like [`Self::during`], and displays how many of `total` items are `done`.
    pub async fn counting<T>(
        self,
        activity: &str,
        done: &Cell<usize>,
        total: usize,
        work: impl Future<Output = T>,
    ) -> T {
        let count = || match total {
            0 | 1 => String::new(),
            _ => format!(", {} of {total}", done.get()),
        };
        self.during(activity, count, work).await
    }
}
