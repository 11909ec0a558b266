//! Errors of requests to remote services. Messages name the service, but never include a request's
//! query, headers or body.

use std::time::Duration;

/// Why a connection has failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}")]
pub struct Cause {
    /// Description for a message.
    pub text: String,
    /// Whether the TLS settings of the two sides don't fit together.
    pub is_tls_mismatch: bool,
}

impl From<&str> for Cause {
    fn from(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            is_tls_mismatch: false,
        }
    }
}

/// Error from a request to a remote service. It is `Clone` because several requests may wait for
/// the same login.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RemoteError {
    /// Connecting failed. Nothing was sent.
    #[error("{origin}: failed to connect: {reason}")]
    Connect {
        /// Scheme, host and port.
        origin: String,
        /// Description of the cause.
        reason: Cause,
    },
    /// The connection broke. The request may have taken effect.
    #[error("{origin}: connection lost: {reason}")]
    Broken {
        /// Scheme, host and port.
        origin: String,
        /// Description of the cause.
        reason: Cause,
    },
    /// The request timed out. It may have taken effect.
    #[error("{origin}: timed out after {} ms", .limit.as_millis())]
    TimedOut {
        /// Scheme, host and port.
        origin: String,
        /// The timeout that elapsed.
        limit: Duration,
    },
    /// The circuit breaker is open after repeated failures. Nothing was sent.
    #[error("circuit breaker open, last error: {cause}")]
    CircuitOpen {
        /// Message of the last failure.
        cause: Cause,
        /// Whether the last failure was a missing response, as opposed to an error status.
        is_unreachable: bool,
    },
    /// Too many requests are in progress. Nothing was sent.
    #[error("too many concurrent requests")]
    Overloaded,
    /// The response exceeds the size limit.
    #[error("{origin}: response is larger than {limit} bytes")]
    TooLarge {
        /// Scheme, host and port.
        origin: String,
        /// The size limit in bytes.
        limit: usize,
    },
    /// The response has unexpected content.
    #[error("{0}")]
    Malformed(String),
    /// The service responded with an error status.
    #[error("{what}: HTTP {status}: {message}")]
    Refused {
        /// Description of the operation.
        what: String,
        /// HTTP status of the response.
        status: u16,
        /// Error message of the service.
        message: String,
    },
    /// The request can't be built, because an input is missing or invalid. Nothing was sent.
    #[error("{0}")]
    Unusable(String),
}

impl RemoteError {
    /// Returns whether the request is invalid or was rejected, so that a retry would fail the same
    /// way.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::Refused { status, .. } => (400..500).contains(status) && *status != 429,
            Self::Unusable(_) => true,
            _ => false,
        }
    }

    /// Returns whether this is a transport error: a failed or broken connection, or a timeout.
    pub fn is_transport_error(&self) -> bool {
        matches!(
            self,
            Self::Connect { .. } | Self::Broken { .. } | Self::TimedOut { .. }
        )
    }

    /// Returns whether the error is transient: the service didn't respond, or reported that it is
    /// temporarily unavailable.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::CircuitOpen { .. } => true,
            Self::Refused { status, .. } => is_unavailable(*status),
            _ => self.is_transport_error(),
        }
    }

    /// Returns whether the error is transient or a server error. Services also respond with 500
    /// while they start.
    pub fn is_outage(&self) -> bool {
        self.is_transient() || matches!(self, Self::Refused { status: 500.., .. })
    }

    /// Returns whether the TLS settings of the two sides don't fit together.
    pub fn is_tls_mismatch(&self) -> bool {
        match self {
            Self::Connect { reason: cause, .. }
            | Self::Broken { reason: cause, .. }
            | Self::CircuitOpen { cause, .. } => cause.is_tls_mismatch,
            _ => false,
        }
    }

    /// Returns whether a later retry with the same settings may succeed: this is an outage, and not
    /// a TLS mismatch.
    pub fn may_end_by_itself(&self) -> bool {
        self.is_outage() && !self.is_tls_mismatch()
    }

    /// Returns whether the request may have taken effect despite the error.
    pub fn may_have_been_done(&self) -> bool {
        match self {
            Self::Broken { .. }
            | Self::TimedOut { .. }
            | Self::TooLarge { .. }
            | Self::Malformed(_) => true,
            Self::Refused { status, .. } => *status >= 500,
            Self::Connect { .. }
            | Self::CircuitOpen { .. }
            | Self::Overloaded
            | Self::Unusable(_) => false,
        }
    }

    /// Adjusts the error from a request's last attempt. If an earlier attempt may have taken
    /// effect, `Connect` becomes `Broken`, because `Connect` implies that nothing was sent.
    pub(crate) fn after_earlier_attempts(self, may_have_been_done: bool) -> Self {
        match self {
            Self::Connect { origin, reason } if may_have_been_done => Self::Broken {
                origin,
                reason: Cause {
                    text: format!("{reason} (an earlier attempt may have succeeded)"),
                    ..reason
                },
            },
            error => error,
        }
    }
}

/// Returns whether `status` means that the service is temporarily unavailable.
pub(crate) fn is_unavailable(status: u16) -> bool {
    matches!(status, 429 | 502..=504)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(status: u16) -> RemoteError {
        RemoteError::Refused {
            what: "read".to_owned(),
            status,
            message: "no".to_owned(),
        }
    }

    #[test]
    fn errors_show_whether_the_request_may_have_taken_effect() {
        assert!(refused(500).may_have_been_done());
        assert!(!refused(403).may_have_been_done());
        assert!(!RemoteError::Overloaded.may_have_been_done());
        assert!(RemoteError::Malformed(String::new()).may_have_been_done());
        assert!(refused(403).is_refusal() && !refused(429).is_refusal());
    }
}
