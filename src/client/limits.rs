//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// How long the CLI waits for a server before it tells the user that it is still waiting.
pub(crate) const SLOW_RESPONSE_NOTICE_DELAY: Duration = Duration::from_secs(2);
