//! Requests, responses and errors, independent of the HTTP version.

pub(crate) mod error;
pub(crate) mod error_reply;
pub(crate) mod incoming;
pub(crate) mod path;
pub(crate) mod reply;
