//! Messages of the cache actor.

use actix::Message;
use tokio::sync::oneshot;

use super::ExpirySettings;

/// Replaces the expiry settings and clears the cache.
pub struct ReplaceExpiry {
    /// The new expiry settings.
    pub expiry: ExpirySettings,
    /// Notified when the new settings are in effect, which is before the cache is cleared.
    pub reply: oneshot::Sender<()>,
}

impl Message for ReplaceExpiry {
    type Result = ();
}

/// Drops all cached keys.
pub(crate) struct Clear;

impl Message for Clear {
    type Result = ();
}

/// Stops the actor. The cache keeps working, but keys no longer expire.
pub(crate) struct Stop;

impl Message for Stop {
    type Result = ();
}
