//! Reads all pages of a listing.
//!
//! A policy of OpenBao can limit the size of a listing (`pagination_limit`), and the response does
//! not show that it is incomplete. So the names after the last one are requested until no new name
//! comes. HashiCorp Vault has no pages, and repeats the whole listing instead.
//!
//! If the policy also filters listings, a page of hidden entries looks like the end, and no client
//! can get past it. No response shows whether there is a filter. A move of keys must not miss any,
//! so it refuses a policy with a limit, which it detects with [`ONE_PAGE`].

use std::collections::BTreeSet;

use keswick_base::limits::REMOTE_PAGES_MAX;
use keswick_base::name::is_metadata_entry;
use keswick_http_client::RemoteError;
use keswick_keystore::remote::process_names;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// Query string of the first page.
pub(super) const FIRST_PAGE: &str = "?list=true";

/// Query string of a page with all entries. A policy with a `pagination_limit` denies it with 403.
pub(super) const ONE_PAGE: &str = "?list=true&limit=1000000000";

/// Reason why a move refuses a token that may list [`FIRST_PAGE`], but not [`ONE_PAGE`].
pub(super) const LIMITED_LISTING: &str = "a policy of the token has a pagination_limit, under \
    which a listing can end early without notice; remove the limit until the move is complete";

/// Returns the sorted entries of a folder, or at least `enough` names of keys among them. The names
/// of subfolders end with a slash.
///
/// `fetch` takes the query string of a page, and returns its entries. A page that the server
/// reports as not found has none.
///
/// # Errors
///
/// Any error of `fetch`. [`RemoteError::Malformed`], converted by `convert`, if the listing doesn't
/// end.
pub(super) async fn all_entries<E, F>(
    enough: usize,
    convert: impl FnOnce(RemoteError) -> E,
    mut fetch: impl FnMut(String) -> F,
) -> Result<Vec<String>, E>
where
    F: Future<Output = Result<Vec<String>, E>>,
{
    let mut listing = Listing::default();
    for _ in 0..REMOTE_PAGES_MAX {
        let page = fetch(listing.next_query()).await?;
        listing = process_names(page.len(), move || listing.with_page(page)).await;
        if listing.is_complete || listing.key_count >= enough {
            return Ok(listing.entries.into_iter().collect());
        }
    }

    Err(convert(RemoteError::Malformed(
        "the listing does not end".to_owned(),
    )))
}

/// The pages of a listing that have arrived.
#[derive(Default)]
struct Listing {
    entries: BTreeSet<String>,
    /// Number of entries that are neither subfolders nor metadata entries.
    key_count: usize,
    /// Last entry of the last page. `None` before the first page.
    last: Option<String>,
    is_complete: bool,
}

impl Listing {
    fn next_query(&self) -> String {
        let Some(last) = &self.last else {
            return FIRST_PAGE.to_owned();
        };
        let after = utf8_percent_encode(last, NON_ALPHANUMERIC);
        format!("{FIRST_PAGE}&after={after}")
    }

    /// Adds `page`. The listing is complete if the page has no new entry, or if it repeats earlier
    /// entries, which shows that the server ignores `after` and has sent everything.
    fn with_page(mut self, page: Vec<String>) -> Self {
        // The request for this page asked for the entries after the last one of the previous page.
        let requested_after = self.last.take();
        self.last = page.last().cloned();
        let known_count = self.entries.len();

        let mut ignores_after = false;
        for entry in page {
            if !self.entries.contains(&entry) {
                let is_key = !entry.ends_with('/') && !is_metadata_entry(&entry);
                self.key_count += usize::from(is_key);
                self.entries.insert(entry);
            } else if requested_after.as_ref() != Some(&entry) {
                // The page repeats an entry other than the one named in `after`.
                ignores_after = true;
            }
        }

        self.is_complete = ignores_after || self.entries.len() == known_count;
        self
    }
}

#[cfg(test)]
mod tests {
    use std::convert::identity;
    use std::future::ready;

    use super::*;

    const ENTRIES: [&str; 6] = ["a", "b & c", "d/", "e/", "f", "g"];

    /// Returns the page for `query` of a server that limits listings to two entries.
    fn limited_page(query: &str) -> Vec<String> {
        let after = query.split_once("&after=").map_or("", |(_, after)| after);
        let after = percent_encoding::percent_decode_str(after).decode_utf8_lossy();
        ENTRIES
            .into_iter()
            .filter(|entry| **entry > *after)
            .take(2)
            .map(str::to_owned)
            .collect()
    }

    #[tokio::test]
    async fn a_listing_continues_after_a_page_of_folders() {
        let listing = all_entries(usize::MAX, identity, |query| {
            ready(Ok(limited_page(&query)))
        });
        assert_eq!(listing.await.expect("a listing"), ENTRIES);

        // The third key is on the last page, because folders don't count as keys.
        let sample = all_entries(3, identity, |query| ready(Ok(limited_page(&query))));
        assert_eq!(sample.await.expect("a sample"), ENTRIES);
    }

    #[tokio::test]
    async fn a_server_without_pages_is_queried_twice_although_keys_are_created() {
        // Two keys are created before each request, so four names mean two requests.
        let mut stored = Vec::new();
        let listing = all_entries(usize::MAX, identity, |_| {
            stored.extend([0, 1].map(|offset| format!("key-{}", stored.len() + offset)));
            ready(Ok(stored.clone()))
        });
        assert_eq!(listing.await.expect("a listing").len(), 4);
    }

    #[tokio::test]
    async fn a_listing_fails_if_a_later_page_fails_or_the_pages_do_not_end() {
        let failing = all_entries(usize::MAX, identity, |query| {
            let is_first = query == FIRST_PAGE;
            let page = is_first.then(|| limited_page(&query));
            ready(page.ok_or(RemoteError::Overloaded))
        });
        assert!(matches!(failing.await, Err(RemoteError::Overloaded)));

        let mut numbers = 0..;
        let endless = all_entries(usize::MAX, identity, |_| {
            ready(Ok(vec![format!("{:?}", numbers.next())]))
        });
        assert!(matches!(endless.await, Err(RemoteError::Malformed(_))));
    }
}
