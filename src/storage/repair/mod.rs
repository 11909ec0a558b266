//! Verifies the database at startup, and replaces it if it is corrupted or is being recovered.

pub(crate) mod rebuild;
pub(crate) mod startup;
pub(crate) mod working_copy;
