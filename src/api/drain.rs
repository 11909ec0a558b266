//! The shutdown signal. Every request checks it, and every open connection waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// Receiver of the shutdown signal. Clones observe the same signal.
#[derive(Clone)]
pub struct Draining {
    /// Lock-free copy of the watch channel's value.
    flag: Arc<AtomicBool>,
    receiver: watch::Receiver<bool>,
}

/// The only sender of the shutdown signal.
pub struct DrainSignal {
    flag: Arc<AtomicBool>,
    sender: watch::Sender<bool>,
}

/// Creates the sender and a receiver of a shutdown signal that is not yet set.
pub fn drain_signal() -> (DrainSignal, Draining) {
    let flag = Arc::new(AtomicBool::new(false));
    let (sender, receiver) = watch::channel(false);
    let signal = DrainSignal {
        flag: Arc::clone(&flag),
        sender,
    };
    (signal, Draining { flag, receiver })
}

impl DrainSignal {
    /// Notifies all receivers that the node is shutting down.
    pub fn begin(&self) {
        self.flag.store(true, Ordering::Release);
        self.sender.send_replace(true);
    }
}

impl Draining {
    /// Returns whether the node is shutting down.
    ///
    /// Hot path: one atomic load.
    pub fn has_begun(&self) -> bool {
        self.flag.load(Ordering::Acquire)
    }

    /// Waits until shutdown begins or the sender is dropped.
    pub(crate) async fn wait_until_begun(mut self) {
        let _ = self.receiver.wait_for(|has_begun| *has_begun).await;
    }
}
