//! The handle through which the APIs perform key operations.

use std::sync::Arc;

use keswick_access::{Guard, KeyPart, Request};
use keswick_telemetry::metrics::Metrics;
use keswick_wire::diagnosis::ClientProblemKind;

use crate::aws_secrets::KnownAwsSecrets;
use crate::cache::KeyCache;
use crate::error::KeyError;
use crate::gateway::KeystoreHandle;

/// Performs operations on keys. Clones share their state.
#[derive(Clone)]
pub struct Keys {
    pub(crate) cache: KeyCache,
    /// Checks permissions and writes the audit records of changes.
    pub(crate) guard: Guard,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) aws_secrets: Arc<KnownAwsSecrets>,
}

impl Keys {
    /// Creates a handle that accesses keys through `cache`.
    pub fn new(cache: KeyCache, guard: Guard, metrics: Arc<Metrics>) -> Self {
        Self {
            cache,
            guard,
            metrics,
            aws_secrets: Arc::default(),
        }
    }

    pub(crate) fn gateway(&self) -> &KeystoreHandle {
        self.cache.gateway()
    }

    /// Logs a failed key operation. Errors caused by the client are skipped. During a keystore
    /// outage or an overload, only a few failures are logged, to avoid flooding the log.
    pub fn log_failure(&self, request: &Request<'_>, error: &KeyError) {
        let Some(cause) = error.cause() else { return };
        let is_logged = match error {
            KeyError::Store(_, error) => self.gateway().record_failure(error),
            KeyError::Overloaded => self.gateway().record_refusal(&cause),
            // Log the first such error for each client and key, so that operators see which clients
            // are affected.
            KeyError::ClientsKey => {
                return self.guard.log_key_problem(
                    request,
                    ClientProblemKind::Denied,
                    KeyPart::Unknown,
                    &cause,
                );
            }
            _ => true,
        };

        if is_logged {
            request.log_failure(&cause);
        }
    }
}
