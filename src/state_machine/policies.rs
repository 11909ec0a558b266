//! Stores and deletes policies, and their assignments to identities.

use crate::apply::Batch;
use crate::outcome::{Outcome, Rejection};
use crate::record::{AssignmentRecord, PolicyRecord};

impl Batch<'_> {
    pub(crate) fn put_policy(
        &mut self,
        name: &str,
        policy: &PolicyRecord,
    ) -> Result<Outcome, Rejection> {
        self.put(name, policy.clone())?;
        Ok(Outcome::Done)
    }

    pub(crate) fn delete_policy(&mut self, name: &str) -> Result<Outcome, Rejection> {
        self.remove::<PolicyRecord>(name)?;

        let assignees = self.state.assignees(name).map(str::to_owned);
        for identity in assignees.collect::<Vec<_>>() {
            self.remove::<AssignmentRecord>(&identity)?;
        }
        Ok(Outcome::Deleted)
    }

    pub(crate) fn assign(
        &mut self,
        identity: &str,
        assignment: &AssignmentRecord,
    ) -> Result<Outcome, Rejection> {
        if self.state.policy(&assignment.policy).is_none() {
            return Err(Rejection::PolicyNotFound);
        }
        self.put(identity, assignment.clone())?;
        Ok(Outcome::Done)
    }

    pub(crate) fn delete_identity(&mut self, identity: &str) -> Result<Outcome, Rejection> {
        self.remove::<AssignmentRecord>(identity)?;
        Ok(Outcome::Deleted)
    }
}
