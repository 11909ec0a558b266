//! Runs commands of `kes`, and reads what they print.

pub(crate) mod diagnose;
pub(crate) mod output;
pub(crate) mod pty;
