//! Converts the steps of the reference model to keystore commands. The simulation includes this
//! file too.

use super::model::{self, SettingChange, Step, VersionChange};
use super::{Change, Deleted, KeyOrigin, KeyVersion, PurgePrecondition, RestoreMode};

/// Returns the keystore's change for a step that changes a key. `id` is the ID of the removed key
/// that the step refers to, if there is one.
pub(crate) fn change_of(step: Step, id: Option<u128>) -> Change {
    let value = || KeyVersion::generate_encoded("").expect("a key");
    // No key has the ID 0.
    let key = Deleted::Key(id.unwrap_or_default());
    match step {
        Step::Create(_) => Change::Create(value(), KeyOrigin::Generated),
        Step::Delete(_) => Change::Delete,
        Step::Rotate(_) => Change::Rotate(value()),
        Step::Version(_, number, VersionChange::Disable) => Change::Disable(Some(number)),
        Step::Version(_, number, VersionChange::Enable) => Change::Enable(Some(number)),
        Step::Version(_, number, VersionChange::Remove) => Change::Remove(number),
        Step::Version(_, number, VersionChange::Restore) => {
            Change::Restore(Deleted::Version(number), RestoreMode::OriginalName)
        }
        Step::Setting(_, SettingChange::Disable) => Change::Disable(None),
        Step::Setting(_, SettingChange::Enable) => Change::Enable(None),
        Step::Setting(_, SettingChange::RotateEvery(every)) => Change::Schedule(every),
        Step::PurgeVersion(_, number) => {
            Change::Purge(Deleted::Version(number), PurgePrecondition::Required)
        }
        Step::Restore(_, _, model::RestoreMode::Disabled) => {
            Change::Restore(key, RestoreMode::Disabled)
        }
        Step::Restore(_, _, model::RestoreMode::OriginalName) => {
            Change::Restore(key, RestoreMode::OriginalName)
        }
        Step::Restore(_, _, model::RestoreMode::As(to)) => {
            Change::Restore(key, RestoreMode::As(to.to_owned()))
        }
        Step::Restore(_, _, model::RestoreMode::AddToKey { gives_hmac }) => {
            Change::Restore(key, RestoreMode::AddToKey { gives_hmac })
        }
        Step::AddAgain(..) => Change::Restore(key, RestoreMode::AddToKey { gives_hmac: true }),
        Step::Purge(..) => Change::Purge(key, PurgePrecondition::Required),
        _ => panic!("{step:?} is not a change of a key"),
    }
}
