//! The shutdown signal. Every request checks it, and every open connection waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

/// Receiver of the shutdown signal. Clones observe the same signal.
#[derive(Clone)]
pub struct Draining {
    /// Lock-free copy of the watch channel's value.
    flag: Arc<AtomicBool>,
    told: watch::Receiver<bool>,
}

/// The only sender of the shutdown signal.
pub struct DrainSignal {
    flag: Arc<AtomicBool>,
    tell: watch::Sender<bool>,
}

/// Creates the sender and a receiver of a shutdown signal that is not yet set.
pub fn drain_signal() -> (DrainSignal, Draining) {
    let flag = Arc::new(AtomicBool::new(false));
    let (tell, told) = watch::channel(false);
    let signal = DrainSignal {
        flag: Arc::clone(&flag),
        tell,
    };
    (signal, Draining { flag, told })
}

impl DrainSignal {
    /// Notifies all receivers that the node is shutting down.
    pub fn begin(&self) {
        self.flag.store(true, Ordering::Release);
        self.tell.send_replace(true);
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
        let _ = self.told.wait_for(|begun| *begun).await;
    }
}
