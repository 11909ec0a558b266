//! Verifies the database, and replaces it if it is corrupted or holds data that must be erased.

pub(crate) mod clean_mark;
pub(crate) mod rebuild;
pub(crate) mod renewal;
pub(crate) mod startup;
pub(crate) mod working_copy;
