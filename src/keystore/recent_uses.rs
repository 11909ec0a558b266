//! Buffers key usage times on this node until the cluster records them.

use std::collections::HashMap;

use keswick_state_machine::{KeyUse, LastUse};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Key uses that have not been reported to the cluster yet.
#[derive(Default)]
pub struct UnreportedKeyUses {
    /// Last use by key name and version number.
    uses: Mutex<HashMap<(Box<str>, u32), LastUse>>,
    recorded: Notify,
}

impl UnreportedKeyUses {
    /// Records a use of the given key version. `hour` is in hours since the Unix epoch, and
    /// `operations` is a bit mask of the operations performed.
    pub fn record_use(&self, name: &str, number: u32, hour: u32, operations: u8) {
        let mut uses = self.uses.lock();
        let last_use = uses.entry((name.into(), number)).or_default();
        *last_use = last_use.merged_with(LastUse { hour, operations });
        self.recorded.notify_one();
    }

    /// Waits until [`Self::record_use`] has been called since this method last returned.
    pub async fn until_queued(&self) {
        self.recorded.notified().await;
    }

    /// Stores uses again that [`Self::take`] has returned.
    pub fn put_back(&self, taken: Vec<KeyUse>) {
        for key_use in taken {
            let mut uses = self.uses.lock();
            let last_use = uses
                .entry((key_use.name.into(), key_use.number))
                .or_default();
            *last_use = last_use.merged_with(key_use.last);
        }
    }

    /// Removes and returns all recorded uses.
    pub fn take(&self) -> Vec<KeyUse> {
        let uses = std::mem::take(&mut *self.uses.lock());
        uses.into_iter()
            .map(|((name, number), last)| KeyUse {
                name: name.into(),
                number,
                last,
            })
            .collect()
    }
}
