//! Named admins. An admin is not a policy assignment, so the right to assign policies is not enough
//! to create one. Snapshot files omit admins, so that a restore doesn't bring back a revoked one.
//!
//! Only the configured admin adds named admins, and no node accepts one from a peer without a root
//! key. Requests treat a named admin like a policy of the cluster that allows everything.

use keswick_base::clock::Timestamp;
use keswick_base::name::is_valid_name;
use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::outcome::{Outcome, Rejection};
use crate::record::{AssignmentRecord, RecordKind, StoredTimestamp};
use crate::record_map::Map;
use crate::state::{Record, State};

/// A *named admin*, stored by identity: a further admin that was added through the API, and not in
/// the configuration file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AdminRecord {
    /// Name of the admin, which no other admin has.
    pub name: String,
    /// When the admin was added, by the proposer's clock.
    #[serde(with = "StoredTimestamp")]
    pub created_at: Timestamp,
    /// Identity that has added the admin.
    pub created_by: String,
}

impl Record for AdminRecord {
    const KIND: RecordKind = RecordKind::Admin;
    const COUNT_MAX: usize = 1000;

    fn map(state: &mut State) -> &mut Map<Self> {
        &mut state.admins
    }
}

impl State {
    /// Returns the named admin with `identity`, if there is one.
    pub fn admin(&self, identity: &str) -> Option<&AdminRecord> {
        self.admins.get(identity)
    }

    /// Iterates over the identities and records of the named admins.
    pub fn admins(&self) -> impl Iterator<Item = (&String, &AdminRecord)> {
        self.admins.iter()
    }
}

impl Batch<'_> {
    pub(crate) fn add_admin(
        &mut self,
        identity: &str,
        admin: &AdminRecord,
    ) -> Result<Outcome, Rejection> {
        if !is_valid_name(&admin.name) {
            return Err(Rejection::InvalidName);
        }

        let state = &*self.state;
        let existing = state.admin(identity);
        if existing.is_some_and(|existing| existing.name == admin.name) {
            return Ok(Outcome::Done);
        }

        let is_identity_used = existing.is_some() || state.identity(identity).is_some();
        let is_name_used = state.policy(&admin.name).is_some()
            || state.admins().any(|(_, other)| other.name == admin.name);
        if is_identity_used || is_name_used {
            return Err(Rejection::Exists);
        }

        self.put(identity, admin.clone())?;
        Ok(Outcome::Done)
    }

    pub(crate) fn remove_admin(&mut self, identity: &str) -> Result<Outcome, Rejection> {
        self.remove::<AdminRecord>(identity)?;

        // A restore or a concurrent request may have given the identity a policy too.
        if self.state.identity(identity).is_some() {
            self.remove::<AssignmentRecord>(identity)?;
        }
        Ok(Outcome::Deleted)
    }
}
