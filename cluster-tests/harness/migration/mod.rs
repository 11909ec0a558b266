//! Migrations between keystores, while clients use the keys.

pub(crate) mod blocker;
pub(crate) mod cluster;
pub(crate) mod standalone;
