//! Limits and timeouts that several files of this crate use.

use std::time::Duration;

/// Delay after creating a key in Azure, so that no later write gets the same timestamp. It allows
/// one second for clock resolution and one for clock skew.
pub(crate) const AZURE_CREATE_SETTLE_TIME: Duration = Duration::from_secs(2);
