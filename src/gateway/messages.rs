//! Messages to the gateway actor.

use std::sync::Arc;

use actix::Message;
use tokio::sync::oneshot;

use crate::keystore::KeyStore;

/// Replaces the keystore. The old keystore is closed after its last call has finished.
pub(crate) struct ReplaceStore {
    /// The new keystore, already opened.
    pub(crate) store: Arc<dyn KeyStore>,
    /// Notified once the new keystore is in use.
    pub(crate) reply: oneshot::Sender<()>,
}

impl Message for ReplaceStore {
    type Result = ();
}

/// Stops the actor. The gateway keeps its current keystore and status.
pub(crate) struct Stop;

impl Message for Stop {
    type Result = ();
}
