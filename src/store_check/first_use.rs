//! Finds the time from which a store should have encrypted all uploads.
//!
//! That is the creation of its default key, unless the key has a tag with the time at which MinIO
//! first started with it. Uploads between these two times are plain text, although nothing has
//! failed. `--add-rules` writes the tag, because it follows that start in the guide.

use std::collections::BTreeMap;

use keswick_base::clock::Timestamp;
use keswick_client::Client;
use keswick_wire::key::KeyEditRequest;

use crate::inspection::InspectedStore;
use crate::keys::ClusterKey;
use crate::settings::{KeyTest, StoreSettings};

/// Name of the tag.
const TAG: &str = "minio-first-start";

/// Seconds after the key's creation from which the tag is ignored. Otherwise a later restart, or an
/// edit of the tag, could hide plain text of any age.
const DELAY_MAX: i64 = 24 * 3600;

/// The default key of a store, as the cluster has it.
pub(crate) struct DefaultKey<'a> {
    name: &'a str,
    created_at: Timestamp,
    tag: Option<&'a String>,
}

impl<'a> DefaultKey<'a> {
    /// Returns `None` if the key or its creation time is unknown.
    pub(crate) fn of(
        settings: &StoreSettings,
        keys: &'a BTreeMap<String, ClusterKey>,
    ) -> Option<Self> {
        let (name, key) = keys.get_key_value(settings.default_key()?)?;
        Some(Self {
            name,
            created_at: key.first_created_at()?,
            tag: key.current.as_ref().ok()?.as_ref()?.tags.get(TAG),
        })
    }

    fn is_plausible(&self, start: Timestamp) -> bool {
        (0..=DELAY_MAX).contains(&(start.seconds - self.created_at.seconds))
    }

    /// Returns the time from which a plain object is a fault.
    pub(crate) fn first_use(&self) -> Timestamp {
        let start = self.tag.and_then(|text| Timestamp::parse_rfc3339(text));
        start
            .filter(|start| self.is_plausible(*start))
            .unwrap_or(self.created_at)
    }

    /// Records MinIO's latest start as its first one, and returns it. Returns `None` if the key has
    /// the tag already, if MinIO can't use the key of a key server, or if the start is too late.
    pub(crate) async fn record_start(
        &self,
        store: &InspectedStore,
        settings: &StoreSettings,
        client: &Client,
    ) -> Option<Timestamp> {
        let is_usable = matches!(settings.key_tests.get(self.name), Some(KeyTest::Usable));
        if self.tag.is_some() || !is_usable || settings.key_server()?.is_static {
            return None;
        }

        let uptime = store.shortest_uptime().await?;
        let start =
            Timestamp::from_seconds(Timestamp::now().seconds.saturating_sub_unsigned(uptime));
        if !self.is_plausible(start) {
            return None;
        }

        let edit = KeyEditRequest {
            tags: [(TAG.to_owned(), start.to_rfc3339())].into(),
            ..KeyEditRequest::default()
        };
        // Ignore the error: the user may lack the right, and an external keystore has no tags.
        let _ = client.edit_key(self.name, &edit).await;
        Some(start)
    }
}
