//! Converts the errors of requests into errors of a keystore.

use keswick_http_client::RemoteError;

use crate::StoreError;

/// An error that a keystore can return under its own name.
pub trait IntoStoreError {
    /// Converts this error into a `StoreError`.
    ///
    /// The result is `Unreachable` if the service didn't respond, `Unavailable` if it is
    /// temporarily unavailable, `Overloaded` if too many requests are in progress, and otherwise
    /// `Failed`.
    fn into_store(self, store: &'static str) -> StoreError;
}

impl IntoStoreError for RemoteError {
    fn into_store(self, store: &'static str) -> StoreError {
        let is_unreachable = match &self {
            Self::CircuitOpen { is_unreachable, .. } => *is_unreachable,
            error => error.is_transport_error(),
        };

        match self {
            Self::Overloaded => StoreError::Overloaded { store },
            error if is_unreachable => StoreError::Unreachable {
                store,
                source: error.into(),
            },
            error if error.is_transient() => StoreError::Unavailable {
                store,
                source: error.into(),
            },
            error => StoreError::Failed {
                store,
                source: error.into(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn refused(status: u16) -> RemoteError {
        RemoteError::Refused {
            what: "read".to_owned(),
            status,
            message: "no".to_owned(),
        }
    }

    #[test]
    fn no_remote_error_is_converted_to_not_found() {
        let origin = || "https://vault:8200".to_owned();
        let reason = || "reset".into();
        let limit = Duration::from_secs(5);
        let unreachable = [
            RemoteError::Connect {
                origin: origin(),
                reason: reason(),
            },
            RemoteError::Broken {
                origin: origin(),
                reason: reason(),
            },
            RemoteError::TimedOut {
                origin: origin(),
                limit,
            },
            RemoteError::CircuitOpen {
                cause: reason(),
                is_unreachable: true,
            },
        ];
        for error in unreachable {
            let text = error.to_string();
            let error = error.into_store("vault");
            assert!(matches!(error, StoreError::Unreachable { .. }), "{text}");
        }

        for status in [429, 502, 503, 504] {
            let error = refused(status).into_store("vault");
            assert!(matches!(error, StoreError::Unavailable { .. }), "{status}");
        }

        for status in [301, 400, 401, 403, 404, 409, 500, 501] {
            let error = refused(status).into_store("vault");
            assert!(matches!(error, StoreError::Failed { .. }), "{status}");
        }

        let overloaded = RemoteError::Overloaded.into_store("vault");
        assert!(matches!(
            overloaded,
            StoreError::Overloaded { store: "vault" }
        ));
    }
}
