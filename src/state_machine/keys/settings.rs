//! Settings of a key: whether it is disabled, and its rotation schedule. Also the
//! [cluster clock](crate::State::hours), in which schedules and retention periods are measured.

use serde::{Deserialize, Serialize};

use crate::apply::Batch;
use crate::command::RequestId;
use crate::level::PUNCTUAL_ROTATIONS_LEVEL;
use crate::outcome::{Outcome, Rejection};
use crate::state::State;

/// Per-key settings. Most keys use the defaults and have no settings record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeySettings {
    /// Whether the key is disabled.
    pub is_disabled: bool,
    /// Schedule for automatic rotation. `None` if the key is only rotated manually.
    pub schedule: Option<Schedule>,
}

impl KeySettings {
    /// Returns whether a scheduled rotation is due. `now` is the cluster clock, in hours.
    pub fn is_rotation_due(&self, now: u64) -> bool {
        self.schedule.is_some_and(|schedule| schedule.next <= now)
    }
}

/// Rotation schedule of a key, in hours of the cluster clock ([`State::hours`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Schedule {
    /// Hours between two rotations.
    pub every: u32,
    /// When the next rotation is due, in hours on the cluster clock.
    pub next: u64,
}

/// A change to one of the [`KeySettings`]. New variants go at the end and need a new feature level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SettingChange {
    /// Disables the key.
    Disable,
    /// Enables the key again.
    Enable,
    /// Rotates the key at this interval in hours, counted from now. 0 turns automatic rotation off.
    RotateEvery(u32),
}

impl State {
    /// Returns the settings of the key `name`, or the defaults if it has none.
    pub fn settings(&self, name: &str) -> KeySettings {
        self.settings.get(name).copied().unwrap_or_default()
    }

    /// Returns the keys with non-default settings, in bytewise order of their names.
    pub fn all_settings(&self) -> impl Iterator<Item = (&str, &KeySettings)> {
        self.settings
            .iter()
            .map(|(name, settings)| (name.as_str(), settings))
    }

    /// Returns the *cluster clock*: the number of hours that the cluster's leaders have counted. It
    /// never goes backward, and is not affected by a wrong wall clock. It stops while the cluster
    /// is down, and while nothing depends on it ([`Self::has_deadlines`]).
    pub fn hours(&self) -> u64 {
        self.header.hours
    }

    /// Returns whether any record may have a deadline that depends on the cluster clock.
    pub fn has_deadlines(&self) -> bool {
        // Key versions, settings and removed keys are the records that can have a deadline.
        let has_records_with_deadlines = self.needs_versions();
        // The clock also counts down to the erasure of deleted keys from the disks.
        let is_erasure_scheduled = self.hours_until_erasure().is_some();
        has_records_with_deadlines || is_erasure_scheduled
    }

    /// Returns the cluster clock value for a deadline that is at least `hours` full hours away.
    pub(crate) fn hour_after(&self, hours: u32) -> u64 {
        // Add one, because the current hour may be almost over.
        self.hours()
            .saturating_add(u64::from(hours))
            .saturating_add(1)
    }
}

impl Batch<'_> {
    /// Changes a setting of the key `name`, which must have been created by the request `key`.
    pub(crate) fn change_setting(
        &mut self,
        name: &str,
        key: RequestId,
        change: SettingChange,
    ) -> Result<Outcome, Rejection> {
        self.check_key(name, key)?;

        let mut settings = self.state.settings(name);
        match change {
            SettingChange::Disable => settings.is_disabled = true,
            SettingChange::Enable => settings.is_disabled = false,
            SettingChange::RotateEvery(0) => settings.schedule = None,
            SettingChange::RotateEvery(every) => {
                let next = self.state.hour_after(every);
                settings.schedule = Some(Schedule { every, next });
            }
        }

        self.put_settings(name, settings)?;
        Ok(Outcome::Done)
    }

    /// Stores the settings of an existing key. Default settings are stored by removing the record.
    pub(crate) fn put_settings(
        &mut self,
        name: &str,
        settings: KeySettings,
    ) -> Result<(), Rejection> {
        if settings != KeySettings::default() {
            return self.put(name, settings);
        }

        if self.state.settings.contains_key(name) {
            self.remove::<KeySettings>(name)
        } else {
            Ok(())
        }
    }

    /// Restarts the rotation schedule of the key `name`. Called after both manual and scheduled
    /// rotations.
    pub(crate) fn postpone_rotation(&mut self, name: &str) -> Result<(), Rejection> {
        let settings = self.state.settings(name);
        let Some(Schedule { every, .. }) = settings.schedule else {
            return Ok(());
        };

        let now = self.state.hours();
        // A rotation that was due runs at the beginning of an hour, so it doesn't need the extra
        // hour that `hour_after` adds. Older releases always add that hour. All members must agree,
        // so do the same until the cluster's feature level reaches `PUNCTUAL_ROTATIONS_LEVEL`.
        let skips_extra_hour =
            self.state.level() >= PUNCTUAL_ROTATIONS_LEVEL && settings.is_rotation_due(now);
        let next = if skips_extra_hour {
            now.saturating_add(every.into())
        } else {
            self.state.hour_after(every)
        };

        let schedule = Some(Schedule { every, next });
        self.put_settings(
            name,
            KeySettings {
                schedule,
                ..settings
            },
        )
    }

    /// Advances the cluster clock, but only if its current value is `hour`. This makes duplicate
    /// proposals harmless. Also counts down to the scheduled erasure of deleted keys from the
    /// disks.
    pub(crate) fn advance_cluster_clock(&mut self, hour: u64) -> Outcome {
        if self.state.hours() == hour {
            let mut header = crate::record::Header::clone(&self.state.header);
            header.hours = hour.saturating_add(1);
            self.set_header(header);
            self.advance_erasure();
        }
        Outcome::Done
    }
}
