//! The fuzz targets. Each file in `targets/` is one target with the name of that file.

#![expect(clippy::expect_used, reason = "a target reports a fault with a panic")]

mod aws_signatures;
mod certificates;
mod configuration;
mod keys;
mod pem;
mod requests;
mod snapshots;
mod vault_backups;

/// A group of parsers, with valid inputs for them.
pub(crate) struct Target {
    pub(crate) name: &'static str,
    /// Returns valid inputs, which are the same in every run.
    pub(crate) seeds: fn() -> Vec<Vec<u8>>,
    /// Returns whether a parser accepts the input. Panics if an invariant is violated.
    pub(crate) check: fn(&[u8]) -> bool,
}

macro_rules! targets {
    ($($name:ident),*) => {
        &[$(Target { name: stringify!($name), seeds: $name::seeds, check: $name::check }),*]
    };
}

pub(crate) const TARGETS: &[Target] = targets![
    aws_signatures,
    certificates,
    configuration,
    keys,
    pem,
    requests,
    snapshots,
    vault_backups
];
