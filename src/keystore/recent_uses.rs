//! Buffers key usage times on this node until the cluster records them.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::machine::{KeyUse, LastUse};

/// Key uses that have not been reported to the cluster yet.
#[derive(Default)]
pub struct UnreportedKeyUses(Mutex<HashMap<(Box<str>, u32), LastUse>>);

impl UnreportedKeyUses {
    /// Records a use of the given key version. `hour` is in hours since the Unix epoch, and `operations` is a bit mask
    /// of the operations performed.
    pub fn record_use(&self, name: &str, number: u32, hour: u32, operations: u8) {
        let mut uses = self.uses();
        let known = uses.entry((name.into(), number)).or_default();
        *known = known.merged_with(LastUse { hour, operations });
    }

    /// Removes and returns all recorded uses.
    pub fn take(&self) -> Vec<KeyUse> {
        let uses = std::mem::take(&mut *self.uses()).into_iter();
        let uses = uses.map(|((name, number), last)| KeyUse {
            name: name.into(),
            number,
            last,
        });
        uses.collect()
    }

    fn uses(&self) -> MutexGuard<'_, HashMap<(Box<str>, u32), LastUse>> {
        // Ignore poisoning: no operation leaves the map inconsistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
