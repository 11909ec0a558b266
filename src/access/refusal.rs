//! The reasons for which a request is rejected, with their messages and HTTP statuses.

use std::fmt;

use keswick_telemetry::metrics::Rejection;
use keswick_wire::error::NOT_ALLOWED;
use keswick_wire::message_texts::POLICIES_UNAVAILABLE;

use crate::audit::AuditLogUnwritable;
use crate::caller::AuthenticationError;
use crate::request::Failure;

/// Why a request is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The client cannot be identified.
    NotAuthenticated(AuthenticationError),
    /// The client lacks the permission.
    NotAllowed,
    /// This node's copy of the cluster's policies may be outdated. The node must catch up with the
    /// leader before it can decide.
    Undecided,
    /// The audit log is mandatory and can't be written.
    Unrecorded,
}

impl Refusal {
    /// Returns the rejection reason to report in metrics.
    pub fn rejection(self) -> Rejection {
        match self {
            Self::NotAuthenticated(_) => Rejection::Identity,
            Self::NotAllowed => Rejection::Policy,
            Self::Undecided | Self::Unrecorded => Rejection::NotServing,
        }
    }
}

impl fmt::Display for Refusal {
    /// Formats the error message for the client.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotAuthenticated(AuthenticationError::SeveralCertificates) => {
                "tls: received more than one client certificate"
            }
            Self::NotAuthenticated(_) => "tls: client certificate is required",
            Self::NotAllowed => NOT_ALLOWED,
            Self::Undecided => POLICIES_UNAVAILABLE,
            Self::Unrecorded => "audit log not writable",
        })
    }
}

impl Failure for Refusal {
    fn status(&self) -> u16 {
        match self {
            Self::NotAuthenticated(_) => 400,
            Self::NotAllowed => 403,
            Self::Undecided | Self::Unrecorded => 503,
        }
    }

    fn is_denied(&self) -> bool {
        !matches!(self, Self::Undecided | Self::Unrecorded)
    }
}

impl From<AuditLogUnwritable> for Refusal {
    fn from(_: AuditLogUnwritable) -> Self {
        Self::Unrecorded
    }
}
