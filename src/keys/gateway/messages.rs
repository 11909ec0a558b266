//! Messages to the gateway actor.

use std::sync::Arc;

use actix::Message;
use keswick_keystore::KeyStore;
use tokio::sync::oneshot;

/// Replaces the keystore. The old keystore is closed after its last call has finished.
pub struct ReplaceStore {
    /// The new keystore, already opened.
    pub store: Arc<dyn KeyStore>,
    /// Notified once the new keystore is in use.
    pub reply: oneshot::Sender<()>,
}

impl Message for ReplaceStore {
    type Result = ();
}

/// Stops the actor. The gateway keeps its current keystore and status.
pub(crate) struct Stop;

impl Message for Stop {
    type Result = ();
}
