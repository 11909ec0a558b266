//! Tracks Vault's replication index, so that reads never go back in time.
//!
//! Standbys may serve reads from stale data. Since OpenBao 2.7, each response carries the node's
//! replication index, and a request can demand a minimum index. A node that is behind that index
//! forwards the request to the active node.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use http::HeaderMap;
use http::header::HeaderName;
use keswick_base::text::base64;
use keswick_http_client::{RemoteError, Request};
use serde::{Deserialize, Serialize};

const INDEX: HeaderName = HeaderName::from_static("x-vault-index");
const INCONSISTENT: HeaderName = HeaderName::from_static("x-vault-inconsistent");

/// Highest replication index seen in any response.
#[derive(Default)]
pub(super) struct ReplicationProgress {
    newest: ArcSwapOption<Index>,
}

/// How recent the data behind a response must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Freshness {
    /// Possibly behind the active node, but at least as recent as every earlier response.
    MayBeStale,
    /// Fully up to date, as on the active node.
    Newest,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Index {
    cluster: String,
    value: u64,
}

/// JSON form of the `X-Vault-Index` header, before base64 encoding.
#[derive(Serialize, Deserialize)]
struct IndexHeader<'a> {
    #[serde(borrow)]
    cluster: std::borrow::Cow<'a, str>,
    #[serde(borrow)]
    value: std::borrow::Cow<'a, str>,
}

impl ReplicationProgress {
    /// Records the replication index in the response `headers`, if there is one.
    pub(super) fn record_index(&self, headers: &HeaderMap) {
        let Some(index) = headers.get(INDEX).and_then(|text| parse(text.as_bytes())) else {
            return;
        };

        // Keep the higher index. Indexes of different clusters can't be compared, so an index from
        // another cluster always replaces the old one.
        let index = Arc::new(index);
        self.newest.rcu(|newest| match newest {
            Some(newest) if newest.cluster == index.cluster && newest.value >= index.value => {
                Some(Arc::clone(newest))
            }
            _ => Some(Arc::clone(&index)),
        });
    }

    /// Returns the ID of the Vault cluster that reported the index, or `None` if the servers report
    /// no index.
    pub(super) fn cluster(&self) -> Option<String> {
        let newest = self.newest.load();
        newest.as_ref().map(|newest| newest.cluster.clone())
    }

    /// Adds the request headers that enforce `freshness`. Does nothing if Vault reports no
    /// replication index.
    pub(super) fn require_freshness(
        &self,
        freshness: Freshness,
        request: Request,
    ) -> Result<Request, RemoteError> {
        let newest = self.newest.load();
        let Some(newest) = newest.as_ref() else {
            return Ok(request);
        };

        let value = match freshness {
            Freshness::MayBeStale => newest.value,
            // No node ever reaches this index, so a standby always forwards. The active node serves
            // the request regardless.
            Freshness::Newest => u64::MAX,
        };

        request
            .header(INDEX, &encode_index_header(&newest.cluster, value))?
            .header(INCONSISTENT, "forward-active-node")
    }
}

/// Parses the `X-Vault-Index` header. Returns `None` for unknown formats, which other products and
/// some OpenBao storage backends use.
fn parse(text: &[u8]) -> Option<Index> {
    let json = base64::decode(text).ok()?;
    let header: IndexHeader<'_> = serde_json::from_slice(&json).ok()?;
    Some(Index {
        value: header.value.parse().ok()?,
        cluster: header.cluster.into_owned(),
    })
}

fn encode_index_header(cluster: &str, value: u64) -> String {
    let index = IndexHeader {
        cluster: cluster.into(),
        value: value.to_string().into(),
    };
    // Serializing two strings can't fail.
    base64::encode(&serde_json::to_vec(&index).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use http::{HeaderValue, Method};

    use super::*;

    fn record_index(progress: &ReplicationProgress, text: &str) {
        let value = HeaderValue::from_str(text).expect("a header");
        progress.record_index(&[(INDEX, value)].into_iter().collect());
    }

    fn required_index(progress: &ReplicationProgress, freshness: Freshness) -> Option<Index> {
        let request = Request::new(Method::GET, "/");
        let request = progress
            .require_freshness(freshness, request)
            .expect("a request");
        request.header_value(&INDEX).and_then(parse)
    }

    fn index(cluster: &str, value: u64) -> Option<Index> {
        let cluster = cluster.to_owned();
        Some(Index { cluster, value })
    }

    #[test]
    fn requests_require_the_highest_index_seen() {
        let progress = ReplicationProgress::default();
        assert_eq!(required_index(&progress, Freshness::Newest), None);
        // A header as OpenBao 2.7.2 sends it, with the index 39 and the ID in `cluster`.
        let real =
            "eyJjbHVzdGVyIjoiYWQxMzYzM2QtYTg5OC00OTY0LTQyM2ItMmFjMTkyZjZhYTg1IiwidmFsdWUiOiIzOSJ9";
        record_index(&progress, real);
        let cluster = "ad13633d-a898-4964-423b-2ac192f6aa85";
        record_index(&progress, &encode_index_header(cluster, 7));
        assert_eq!(
            required_index(&progress, Freshness::MayBeStale),
            index(cluster, 39)
        );
        assert_eq!(
            required_index(&progress, Freshness::Newest),
            index(cluster, u64::MAX)
        );
        record_index(&progress, &encode_index_header("another", 7));
        assert_eq!(
            required_index(&progress, Freshness::MayBeStale),
            index("another", 7)
        );
    }

    #[test]
    fn unknown_index_formats_are_ignored() {
        let progress = ReplicationProgress::default();
        let lsn = base64::encode(br#"{"cluster":"c","value":"0/16B3748"}"#);
        for text in ["", "v1:c:1:2:abc", "AAAA", lsn.as_str()] {
            record_index(&progress, text);
        }
        assert_eq!(progress.cluster(), None);
    }
}
