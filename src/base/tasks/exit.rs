//! Detects when an actor stops unexpectedly.

/// Drop guard that reports when the actor that owns it stops.
///
/// If an actor dies, the node must stop, because a restart is safer than running with unknown
/// state. Each actor therefore gets a watch whose callback stops the node. An actor that stops on
/// request calls [`Self::disarm`] first.
pub struct ActorExitGuard {
    actor: &'static str,
    tell: Option<Box<dyn FnOnce(&'static str) + Send>>,
}

impl ActorExitGuard {
    /// Creates a watch that passes the actor's name to the `tell` callback on drop. The callback
    /// may run during a panic, so it must not block or panic.
    pub fn new(actor: &'static str, tell: impl FnOnce(&'static str) + Send + 'static) -> Self {
        Self {
            actor,
            tell: Some(Box::new(tell)),
        }
    }

    /// Marks the actor's stop as expected, so that the callback is not called.
    pub fn disarm(&mut self) {
        self.tell = None;
    }
}

impl Drop for ActorExitGuard {
    fn drop(&mut self) {
        if let Some(tell) = self.tell.take() {
            tell(self.actor);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn an_unexpected_stop_is_reported_once_and_a_regular_stop_is_not() {
        let (deaths, told) = mpsc::channel();
        let tell = move |actor| deaths.send(actor).expect("the receiver is alive");
        drop(ActorExitGuard::new("cache", tell.clone()));
        let mut regular = ActorExitGuard::new("gateway", tell);
        regular.disarm();
        drop(regular);
        assert_eq!(told.iter().collect::<Vec<_>>(), ["cache"]);
    }

    #[test]
    fn a_panic_is_reported_as_an_unexpected_stop() {
        let (deaths, told) = mpsc::channel();
        let watch = ActorExitGuard::new("cache", move |actor| {
            deaths.send(actor).expect("the receiver is alive");
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(move || {
            let _watch = watch;
            panic!("a bug");
        }));
        assert!(outcome.is_err());
        assert_eq!(told.iter().collect::<Vec<_>>(), ["cache"]);
    }
}
