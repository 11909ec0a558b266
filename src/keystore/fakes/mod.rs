//! Fakes of services that can't be run locally. They imitate the known behavior of the real services.
//!
//! The fakes don't depend on this crate, because the black-box tests include this folder too and must not use the
//! crate.

pub(crate) mod azure;
pub(crate) mod entrust;
pub(crate) mod fortanix;
pub(crate) mod gcp;
pub(crate) mod keysecure;
pub(crate) mod server;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::server::{FakeRequest, FakeResponse, FakeServer};

/// State and request handler of a fake service.
pub(crate) trait Service: Send + 'static {
    /// Handles `request` and returns the response.
    fn respond(&mut self, request: &FakeRequest) -> FakeResponse;
}

/// A running fake service: an HTTP server and the state behind it.
pub(crate) struct RunningFake<S> {
    pub(crate) server: FakeServer,
    state: Arc<Mutex<S>>,
}

impl<S: Service + Default> RunningFake<S> {
    /// Starts the service over plain HTTP.
    pub(crate) fn start() -> Self {
        Self::start_with_tls(None)
    }

    /// Starts the service, over TLS if `tls` is set.
    pub(crate) fn start_with_tls(tls: Option<rustls::ServerConfig>) -> Self {
        let state = Arc::new(Mutex::new(S::default()));
        let shared = Arc::clone(&state);
        let handler = move |request: &FakeRequest| lock(&shared).respond(request);
        let server = match tls {
            Some(tls) => FakeServer::start_tls(tls, handler),
            None => FakeServer::start(handler),
        };
        Self { server, state }
    }
}

impl<S> RunningFake<S> {
    /// Locks and returns the state of the service.
    pub(crate) fn state(&self) -> MutexGuard<'_, S> {
        lock(&self.state)
    }
}

/// Simulates key wrapping. Stores each secret with the name of its wrapping key and returns only an index, so the
/// wrapped value reveals nothing.
#[derive(Default)]
pub(crate) struct WrappedSecrets(Vec<(String, String)>);

impl WrappedSecrets {
    fn wrap(&mut self, key: &str, secret: String) -> String {
        self.0.push((key.to_owned(), secret));
        format!("wrapped {}", self.0.len() - 1)
    }

    /// Returns the secret behind `wrapped`, or `None` if `key` didn't wrap it.
    fn unwrap(&self, key: &str, wrapped: &[u8]) -> Option<&str> {
        let number = std::str::from_utf8(wrapped)
            .ok()?
            .strip_prefix("wrapped ")?;
        let (by, secret) = self.0.get(number.parse::<usize>().ok()?)?;
        (by == key).then_some(secret)
    }
}

fn lock<S>(state: &Mutex<S>) -> MutexGuard<'_, S> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
