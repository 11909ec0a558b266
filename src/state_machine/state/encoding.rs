//! Converts between the state and its stored records.

use std::sync::Arc;

use super::{Record, State, iter_by_name};
use crate::admins::AdminRecord;
use crate::codec::{self, CodecError};
use crate::keys::attributes::KeyAttributes;
use crate::keys::essential::EssentialMark;
use crate::keys::removed_keys::{RemovedKeyRecord, RemovedVersion};
use crate::keys::settings::KeySettings;
use crate::keys::uses::LastUse;
use crate::limits::RECORD_BYTES_MAX;
use crate::members::MemberRecord;
use crate::record::{
    AssignmentRecord, ClaimRecord, Header, KeyRecord, PolicyRecord, RecordId, RecordKind,
    StoredRequestOutcome, VersionRecord,
};
use crate::record_map::Map;
use crate::sites::Sites;

impl State {
    /// Iterates over all records in their stored encoding, in ascending order of ID.
    pub fn records(&self) -> impl Iterator<Item = (RecordId, Vec<u8>)> {
        let header = self.has_header().then(|| {
            let id = RecordId::new(RecordKind::Header, "");
            (id, expect_encoded(self.header.encode()))
        });

        header
            .into_iter()
            .chain(records_of(&self.policies))
            .chain(records_of(&self.identities))
            .chain(records_of(&self.keys))
            .chain(records_of(&self.claims))
            .chain(records_of(&self.answers))
            .chain(records_of(&self.versions))
            .chain(records_of(&self.settings))
            .chain(records_of(&self.uses))
            .chain(records_of(&self.deleted))
            .chain(records_of(&self.removed_versions))
            .chain(records_of(&self.attributes))
            .chain(records_of(&self.members))
            .chain(records_of(&self.essential))
            .chain(records_of(&self.sites))
            .chain(records_of(&self.admins))
    }

    /// Returns the record `id` in its stored encoding, or `None` if there is no such record.
    pub fn record(&self, id: &RecordId) -> Option<Vec<u8>> {
        let name = id.name.as_str();
        let record = match id.kind {
            RecordKind::Header => self.has_header().then(|| self.header.encode()),
            RecordKind::Policy => self.policies.get(name).map(codec::encode),
            RecordKind::Identity => self.identities.get(name).map(codec::encode),
            RecordKind::Key => self.keys.get(name).map(codec::encode),
            RecordKind::ClaimRecord => self.claims.get(name).map(codec::encode),
            RecordKind::Answer => self.answers.get(name).map(codec::encode),
            RecordKind::Version => self.versions.get(name).map(codec::encode),
            RecordKind::Settings => self.settings.get(name).map(codec::encode),
            RecordKind::Use => self.uses.get(name).map(codec::encode),
            RecordKind::Deleted => self.deleted.get(name).map(codec::encode),
            RecordKind::Member => self.members.get(name).map(codec::encode),
            RecordKind::Essential => self.essential.get(name).map(codec::encode),
            RecordKind::Admin => self.admins.get(name).map(codec::encode),
            RecordKind::Sites => self.sites.get(name).map(codec::encode),
            RecordKind::Attributes => self.attributes.get(name).map(codec::encode),
            RecordKind::RemovedVersion => self.removed_versions.get(name).map(codec::encode),
        };
        record.map(expect_encoded)
    }

    /// Returns whether the header is stored as a record. The default header is not, so an empty
    /// state has no records.
    pub(crate) fn has_header(&self) -> bool {
        *self.header != Header::default()
    }

    /// Rebuilds a state from the encoded IDs and values of its records, in any order.
    ///
    /// # Errors
    ///
    /// If [`Self::load`] rejects a record.
    #[cfg(test)]
    pub(crate) fn from_records<I: AsRef<[u8]>, V: AsRef<[u8]>>(
        records: impl IntoIterator<Item = (I, V)>,
    ) -> Result<Self, CodecError> {
        let mut state = Self::default();
        for (id, value) in records {
            state.load(id.as_ref(), value.as_ref())?;
        }
        Ok(state)
    }

    /// Loads one stored record, replacing any record with the same ID, and returns the parsed ID.
    ///
    /// # Errors
    ///
    /// [`CodecError::UnknownRecord`] if `id` is not a [`RecordId`], or another error if `value` is
    /// too large or can't be decoded. The state is unchanged after an error.
    pub fn load(&mut self, id: &[u8], value: &[u8]) -> Result<RecordId, CodecError> {
        let id = RecordId::parse(id).ok_or(CodecError::UnknownRecord(id.len()))?;
        codec::check_length(value.len(), RECORD_BYTES_MAX)?;

        self.set_record(&id, Some(value))?;
        Ok(id)
    }

    /// Sets the record `id` to the encoded `value`, or removes it if `value` is `None`.
    pub(crate) fn set_record(
        &mut self,
        id: &RecordId,
        value: Option<&[u8]>,
    ) -> Result<(), CodecError> {
        let name = id.name.as_str();
        match id.kind {
            RecordKind::Header => {
                let header = value.map(Header::decode).transpose()?;
                self.header = Arc::new(header.unwrap_or_default());
                Ok(())
            }
            RecordKind::Policy => self.set_as::<PolicyRecord>(name, value),
            RecordKind::Identity => self.set_as::<AssignmentRecord>(name, value),
            RecordKind::Key => self.set_as::<KeyRecord>(name, value),
            RecordKind::ClaimRecord => self.set_as::<ClaimRecord>(name, value),
            RecordKind::Answer => self.set_as::<StoredRequestOutcome>(name, value),
            RecordKind::Version => self.set_as::<VersionRecord>(name, value),
            RecordKind::Settings => self.set_as::<KeySettings>(name, value),
            RecordKind::Use => self.set_as::<LastUse>(name, value),
            RecordKind::Deleted => self.set_as::<RemovedKeyRecord>(name, value),
            RecordKind::Member => self.set_as::<MemberRecord>(name, value),
            RecordKind::Essential => self.set_as::<EssentialMark>(name, value),
            RecordKind::Admin => self.set_as::<AdminRecord>(name, value),
            RecordKind::Sites => self.set_as::<Sites>(name, value),
            RecordKind::Attributes => self.set_as::<KeyAttributes>(name, value),
            RecordKind::RemovedVersion => self.set_as::<RemovedVersion>(name, value),
        }
    }

    /// Decodes `value` as a `T` and stores it as the record `name`, or removes that record if
    /// `value` is `None`. Also updates the indexes that are derived from such records.
    fn set_as<T: Record>(&mut self, name: &str, value: Option<&[u8]>) -> Result<(), CodecError> {
        let record = value.map(codec::decode).transpose()?;
        T::index(self, name, record.as_ref());
        match record {
            Some(record) => T::map(self).insert_mut(name.to_owned(), record),
            None => _ = T::map(self).remove_mut(name),
        }
        Ok(())
    }
}

fn records_of<T: Record>(map: &Map<T>) -> impl Iterator<Item = (RecordId, Vec<u8>)> {
    iter_by_name(map).map(|(name, record)| {
        (
            RecordId::new(T::KIND, name),
            expect_encoded(codec::encode(record)),
        )
    })
}

/// Unwraps an encoded record. Encoding can't fail here: the record is either already stored in a
/// state, or is a small header or request outcome.
#[expect(clippy::expect_used, reason = "cannot fail, see below")]
pub(crate) fn expect_encoded(record: Result<Vec<u8>, CodecError>) -> Vec<u8> {
    record.expect("only what was encoded or decoded before, or is bounded, comes here")
}
