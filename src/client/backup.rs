//! Lists and fetches the scheduled snapshots of a cluster's members.

use std::time::Duration;

use futures_util::future::join_all;
use keswick_wire::backup::{BackupListing, parse_backup_listing};
use keswick_wire::routes;
use percent_encoding::utf8_percent_encode;
use reqwest::Method;

use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::snapshot::download;
use crate::transport::{Call, ServerResponse};
use crate::{Client, PATH_SEGMENT, read};

/// Size limit of a listing, which has the files of all members.
const LISTING_BYTES_MAX: usize = 64 << 20;

/// Timeout for a listing. A node itself waits ten seconds for the other members.
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for the start of a download. It exceeds the timeout of the route.
const FETCH_TIMEOUT: Duration = Duration::from_secs(70);

/// A listing, and the node that relays its files.
pub struct BackupSource {
    /// The files of all members.
    pub listing: BackupListing,
    endpoint: Endpoint,
}

impl BackupSource {
    async fn read(response: ServerResponse) -> Result<Self, ClientError> {
        let endpoint = response.endpoint.clone();
        let listing = read(response, LISTING_BYTES_MAX, parse_backup_listing).await?;
        Ok(Self { listing, endpoint })
    }

    fn has_quorum(&self) -> bool {
        // A node without a quorum sets `problem` to the reason.
        self.listing.problem.is_empty()
    }

    /// Returns the Unix time of the newest file, or `None` if there are no files.
    fn newest_file_time(&self) -> Option<i64> {
        let files = self.listing.members.iter().flat_map(|member| &member.files);
        files.map(|file| file.time).max()
    }
}

impl Client {
    /// `GET /v1/cluster/backup/list`: lists the files of all members, preferably at a node with a
    /// quorum.
    ///
    /// `newer_than` doesn't filter the listing. It asks the members to write a new file soon,
    /// unless they have one from after this Unix time.
    ///
    /// `holds` reports the digest of the newest intact copy, if there is one.
    pub async fn list_backup(
        &self,
        newer_than: Option<i64>,
        holds: Option<&str>,
    ) -> Result<BackupSource, ClientError> {
        let newer_than = newer_than.map_or_else(String::new, |time| format!("&newer_than={time}"));
        let query = format!(
            "?holds={}{newer_than}",
            utf8_percent_encode(holds.unwrap_or("none"), PATH_SEGMENT)
        );
        let call = Call::new(
            Method::GET,
            format!("{}{query}", routes::CLUSTER_BACKUP_LIST),
        )
        .with_timeout(LISTING_TIMEOUT);

        let first = BackupSource::read(self.send(&call).await?).await;
        if first.as_ref().is_ok_and(BackupSource::has_quorum) || self.endpoints.len() == 1 {
            return first;
        }

        // The first server is cut off, or has lost its data. Query all.
        let requests = self.endpoints.iter().map(|endpoint| async {
            BackupSource::read(self.attempt(endpoint, &call).await?).await
        });
        let sources = join_all(requests).await.into_iter().flatten();

        // Prefer a node with a quorum, and among equals the one that lists the newest file.
        match sources.max_by_key(|source| (source.has_quorum(), source.newest_file_time())) {
            Some(best) => Ok(best),
            None => first,
        }
    }

    /// `GET /v1/cluster/backup/fetch`: passes the file `name` of `member` to `write` in chunks, and
    /// returns its size.
    ///
    /// # Errors
    ///
    /// The first error of `write`, in addition to the errors of any call. The status is 404 if the
    /// member has removed or renamed the file.
    pub async fn fetch_backup(
        &self,
        source: &BackupSource,
        member: &str,
        name: &str,
        write: impl AsyncFnMut(&[u8]) -> Result<(), ClientError>,
    ) -> Result<u64, ClientError> {
        let path = format!(
            "{}?member={}&name={}",
            routes::CLUSTER_BACKUP_FETCH,
            utf8_percent_encode(member, PATH_SEGMENT),
            utf8_percent_encode(name, PATH_SEGMENT)
        );
        let mut call = Call::new(Method::GET, &path);
        call.timeout = None;

        let response = tokio::time::timeout(FETCH_TIMEOUT, self.send_to(&source.endpoint, &call))
            .await
            .map_err(|_| {
                ClientError::timeout(
                    "Get".to_owned(),
                    format!("{}{path}", source.endpoint.text),
                    format!("no response for {} seconds", FETCH_TIMEOUT.as_secs()),
                )
            })??;

        let (bytes, _) = download(self, response.into_success().await?, write).await?;
        Ok(bytes)
    }
}
