//! Detects when an actor stops unexpectedly.

/// Drop guard that reports when the actor that owns it stops.
///
/// If an actor dies, the node must stop, because a restart is safer than running with unknown
/// state. Each actor therefore gets a guard whose callback stops the node. An actor that stops on
/// request calls [`Self::disarm`] first.
pub struct ActorExitGuard {
    actor: &'static str,
    on_exit: Option<Box<dyn FnOnce(&'static str) + Send>>,
}

impl ActorExitGuard {
    /// Creates a guard that passes the actor's name to `on_exit` when it is dropped. The callback
    /// may run during a panic, so it must not block or panic.
    pub fn new(actor: &'static str, on_exit: impl FnOnce(&'static str) + Send + 'static) -> Self {
        Self {
            actor,
            on_exit: Some(Box::new(on_exit)),
        }
    }

    /// Marks the actor's stop as expected, so that the callback is not called.
    pub fn disarm(&mut self) {
        self.on_exit = None;
    }
}

impl Drop for ActorExitGuard {
    fn drop(&mut self) {
        if let Some(on_exit) = self.on_exit.take() {
            on_exit(self.actor);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn an_unexpected_stop_is_reported_once_and_a_regular_stop_is_not() {
        let (sender, receiver) = mpsc::channel();
        let on_exit = move |actor| sender.send(actor).expect("the receiver is alive");
        drop(ActorExitGuard::new("cache", on_exit.clone()));
        let mut regular = ActorExitGuard::new("gateway", on_exit);
        regular.disarm();
        drop(regular);
        assert_eq!(receiver.iter().collect::<Vec<_>>(), ["cache"]);
    }

    #[test]
    fn a_panic_is_reported_as_an_unexpected_stop() {
        let (sender, receiver) = mpsc::channel();
        let guard = ActorExitGuard::new("cache", move |actor| {
            sender.send(actor).expect("the receiver is alive");
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(move || {
            let _guard = guard;
            panic!("a bug");
        }));
        assert!(outcome.is_err());
        assert_eq!(receiver.iter().collect::<Vec<_>>(), ["cache"]);
    }
}
