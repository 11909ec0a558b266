//! Lists the keys on the central server.

use http::Method;
use keswick_base::limits::REMOTE_LISTING_BYTES_MAX;
use keswick_base::name::ListPattern;
use keswick_http_client::Request;
use keswick_wire::key;

use super::KesStore;
use super::call::parse_response;
use super::error_mapping::failed;
use crate::StoreError;
use crate::remote::all_pages;

impl KesStore {
    /// Fetches the names that start with `prefix`, and possibly others. Stops paging once it has
    /// `enough` names.
    pub(super) async fn fetch_names(
        &self,
        prefix: &str,
        enough: usize,
    ) -> Result<Vec<String>, StoreError> {
        let fetch = |token: Option<String>| async move {
            let pattern = token.unwrap_or_else(|| self.first_pattern(prefix));
            self.fetch_page(&pattern).await
        };
        all_pages(super::STORE, enough, fetch).await
    }

    /// Returns the pattern for the first page, which is usually that of [`pattern_for`].
    fn first_pattern(&self, prefix: &str) -> String {
        let pattern = pattern_for(prefix);
        let is_shortened = pattern != prefix;

        // A sidecar lists with the identity of its application, whose policy may allow `prefix` but
        // deny a shorter one.
        if is_shortened && self.is_sidecar() {
            format!("{prefix}*")
        } else {
            pattern.to_owned()
        }
    }

    /// Fetches one page of names. Also returns the pattern that requests the next page, if there is
    /// one.
    async fn fetch_page(&self, pattern: &str) -> Result<(Vec<String>, Option<String>), StoreError> {
        let path = Request::path_of(["v1", "key", "list", pattern]);
        let request = Request::new(Method::GET, path).response_bytes_max(REMOTE_LISTING_BYTES_MAX);
        let response = self.send(&request).await?;
        if response.status != 200 {
            return Err(match self.store_error("list keys", &response) {
                // A listing is not about a single key, so these errors would be misleading.
                error @ (StoreError::NotFound | StoreError::Exists) => failed(error.to_string()),
                error => error,
            });
        }

        let list = parse_response(&response, key::parse_key_list)?;
        match list.continue_at {
            next if next.is_empty() => Ok((list.names, None)),
            next if is_token(&next) => Ok((list.names, Some(next))),
            // MinIO KES can't continue a listing: it would treat its `continue_at` value as a
            // prefix and skip the remaining keys.
            _ => Err(failed(format!(
                "the central server lists the first {} keys only; use a longer prefix",
                list.names.len()
            ))),
        }
    }
}

fn is_token(pattern: &str) -> bool {
    ListPattern::parse(pattern).is_some_and(|pattern| pattern.is_token())
}

/// Returns a list pattern that every KES server accepts. It matches all names that start with
/// `prefix`, and possibly more.
///
/// The pattern is `prefix`, shortened until it is empty or a valid name for MinIO KES: such a name
/// has no dot, doesn't end in a hyphen, and is not just `_`.
fn pattern_for(prefix: &str) -> &str {
    let before_dots = prefix.split('.').next().unwrap_or_default();
    match before_dots.trim_end_matches('-') {
        "_" => "",
        pattern => pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pattern_is_valid_and_covers_the_prefix() {
        for prefix in ["", "my", "my-", "my--", "_", "_-", "_a", "a_-"] {
            let pattern = pattern_for(prefix);
            assert!(prefix.starts_with(pattern), "{prefix}");
            assert!(ListPattern::parse(pattern).is_some(), "{prefix}");
        }
    }
}
