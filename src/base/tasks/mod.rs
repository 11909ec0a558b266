//! Starts tasks and threads, watches them, and shares values between them.

pub mod background;
pub mod backoff;
pub mod detached;
pub mod exit;
pub mod pool;
pub mod published;
pub mod pulse;
pub mod supervision;
pub mod task;
pub mod thread_counts;
