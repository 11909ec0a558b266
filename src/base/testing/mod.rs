//! Helpers for the tests of all crates.

#![allow(clippy::expect_used, reason = "all of this is test code")]

pub mod cpu_time;
pub mod disk_reads;
pub mod paused_clock;
pub mod polling;
