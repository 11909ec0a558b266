//! Services for tests and benchmarks: a real OpenBao ([`bao`]), and fakes of the services that
//! can't run locally.
//!
//! A [`RunningFake`] serves one [`Service`]. Start with [`server`], which injects faults. This
//! crate uses no other crate of the workspace, because the black-box tests depend on it.

#![expect(
    missing_docs,
    clippy::expect_used,
    clippy::panic,
    reason = "all of this is test code"
)]

pub mod azure;
pub mod bao;
pub mod cluster_config;
pub mod entrust;
pub mod fortanix;
pub mod gcp;
pub mod keysecure;
pub mod limits;
pub mod pki;
pub mod ports;
pub mod server;
pub mod wait;

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use self::server::{FakeRequest, FakeResponse, FakeServer};

/// State and request handler of a fake service.
pub trait Service: Send + 'static {
    /// Handles `request` and returns the response.
    fn respond(&mut self, request: &FakeRequest) -> FakeResponse;
}

/// A running fake service: an HTTP server and the state behind it.
pub struct RunningFake<S> {
    pub server: FakeServer,
    state: Arc<Mutex<S>>,
}

impl<S: Service + Default> RunningFake<S> {
    /// Starts the service over plain HTTP.
    pub fn start() -> Self {
        Self::start_with_tls(None)
    }

    /// Starts the service, over TLS if `tls` is set.
    pub fn start_with_tls(tls: Option<rustls::ServerConfig>) -> Self {
        let state = Arc::new(Mutex::new(S::default()));
        let shared = Arc::clone(&state);
        let handler = move |request: &FakeRequest| shared.lock().respond(request);
        let server = match tls {
            Some(tls) => FakeServer::start_tls(tls, handler),
            None => FakeServer::start(handler),
        };
        Self { server, state }
    }
}

impl<S> RunningFake<S> {
    /// Locks and returns the state of the service.
    pub fn state(&self) -> MutexGuard<'_, S> {
        self.state.lock()
    }
}

/// Simulates key wrapping. Stores each secret with the name of its wrapping key and returns only an
/// index, so the wrapped value reveals nothing.
#[derive(Default)]
pub struct WrappedSecrets(Vec<(String, String)>);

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
        let (wrapping_key, secret) = self.0.get(number.parse::<usize>().ok()?)?;
        (wrapping_key == key).then_some(secret)
    }
}
