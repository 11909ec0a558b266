//! Reasons why a login fails, or why its token is not accepted. No message contains a JWT or a
//! token.

/// Why a login failed. The message is for the server's log, not for the client.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LoginError {
    /// The request lacks a field, or names no configured role. This message may be sent to the
    /// client.
    #[error("{0}")]
    InvalidRequest(&'static str),
    /// The JWT has failed a check.
    #[error("{0}")]
    Rejected(String),
    /// The JWT could not be checked. The client may retry.
    #[error("{0}")]
    Unavailable(String),
}

impl LoginError {
    pub(crate) fn rejected(reason: impl Into<String>) -> Self {
        Self::Rejected(reason.into())
    }
}

/// Why a login token is not accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenError {
    /// The token is malformed, or none of this server's token secrets has signed it.
    NotAuthentic,
    /// The role of the token has been removed or changed.
    RoleChanged,
}
