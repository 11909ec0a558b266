//! Describes many keys.
//!
//! To describe an uncached key, a server must read it from its keystore. An external keystore may
//! have a quota, so this module limits the request rate, and leaves most of the quota to the
//! server's other clients.

use std::time::Duration;

use crate::{Client, ClientError};
use keswick_keystore::StoreDescription;
use keswick_wire::key::KeyDescription;
use keswick_wire::routes;
use tokio::time::sleep;

use super::ConcurrentReads;
use super::pace::Pace;
use crate::rights::Rights;

/// Number of keys that are read from an external keystore each second, unless the user chooses
/// another rate. The rate is fixed, because no keystore reports its quota in advance, and Vault can
/// block all requests for a while once the quota is used up.
pub const KEYSTORE_RATE: u32 = 25;

/// Maximum number of keys that are described without asking where they are stored.
const FEW_KEYS_MAX: usize = 8;

/// Where a server keeps its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyLocation {
    /// In a cluster, in files or in memory.
    Local,
    /// In a service that may have a quota.
    External,
    /// At a central server, or the status of the server is not available.
    Unknown,
}

impl KeyLocation {
    /// Queries the status of a server, if the user has the right to.
    pub async fn of(client: &Client) -> Self {
        let kind = async {
            let rights = Rights::of(client).await.ok()?;
            rights.require(routes::STATUS, "").ok()?;
            let (status, _) = client.status().await.ok()?;
            Some(status.keystore?.kind)
        };

        match kind.await.as_deref() {
            None | Some(StoreDescription::CENTRAL) => Self::Unknown,
            Some(kind) if StoreDescription::LOCAL.contains(&kind) => Self::Local,
            Some(_) => Self::External,
        }
    }
}

/// Limits the rate of requests that reach the keystore through another program, such as MinIO.
#[derive(Clone, Copy, Default)]
pub struct KeystoreThrottle {
    /// Whether requests are delayed.
    pub is_active: bool,
}

impl KeystoreThrottle {
    /// Returns the throttle for requests that need `key_count` keys from the server of `client`.
    pub async fn new(client: &Client, key_count: usize) -> Self {
        let is_active = may_exceed_quota(client, key_count).await;
        Self { is_active }
    }

    /// Waits until a request for the next key may start.
    pub async fn wait(self) {
        if self.is_active {
            sleep(Duration::from_secs(1) / KEYSTORE_RATE).await;
        }
    }
}

/// Returns whether requests for `key_count` different keys may use up the quota of a keystore.
async fn may_exceed_quota(client: &Client, key_count: usize) -> bool {
    key_count > FEW_KEYS_MAX && KeyLocation::of(client).await != KeyLocation::Local
}

/// Describes the keys `names` with their versions, and passes the results to `receive` in that
/// order. At most `rate` requests a second reach an external keystore.
///
/// # Errors
///
/// The first error of `receive`.
pub async fn describe_each<'n, E>(
    client: &Client,
    names: &'n [String],
    rate: u32,
    receive: impl AsyncFnMut(&'n str, Result<KeyDescription, ClientError>) -> Result<(), E>,
) -> Result<(), E> {
    let reads = ConcurrentReads::new(client, "Reading the keys");
    if may_exceed_quota(client, names.len()).await {
        reads.pace.replace(Pace::limited_to(rate));
    }

    let describe = async |name| {
        let key = client.describe_key_with_versions(name).await?;
        // Only a cluster that stores its keys itself records their uses. In that case no external
        // quota applies, so lift the limit.
        if key.uses_recorded_since.is_some() && reads.pace.borrow().is_limited() {
            reads.pace.replace(Pace::unlimited());
        }
        Ok(key)
    };
    reads.for_each(names, describe, receive).await
}
