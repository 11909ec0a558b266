//! Listing calls. They follow pagination, and also accept the NDJSON format of older servers.

use std::collections::HashSet;

use keswick_wire::key::{DeletedKeyDescription, DeletedKeyList, KeyList};
use keswick_wire::routes;
use keswick_wire::{identity, key, policy};
use reqwest::Method;
use serde::Deserialize;

use crate::error::ClientError;
use crate::transport::Call;
use crate::{Client, NameKind, RESPONSE_BYTES_MAX, path};

/// Maximum total number of names in a listing.
const NAMES_MAX: usize = 2_000_000;

type ParsePage = fn(&[u8]) -> Result<KeyList, serde_json::Error>;

/// The continuation tokens that one listing has received. Detects a listing that never ends.
#[derive(Default)]
pub(crate) struct ContinuationTokens(HashSet<String>);

impl ContinuationTokens {
    /// Records the `token` for the next page, after the listing has received `name_count` names.
    /// Fails if the server has sent the token before, or has sent more than [`NAMES_MAX`] names.
    pub(crate) fn record(&mut self, token: &str, name_count: usize) -> Result<(), ClientError> {
        if name_count > NAMES_MAX || !self.0.insert(token.to_owned()) {
            return Err(ClientError::EndlessListing(token.to_owned()));
        }
        Ok(())
    }
}

impl Client {
    /// Lists the names of all keys that start with `prefix`. A trailing `*` in `prefix` is a
    /// wildcard.
    pub async fn list_keys(&self, prefix: &str) -> Result<Vec<String>, ClientError> {
        self.list(routes::KEY_LIST, prefix, "", key::parse_key_list)
            .await
    }

    /// Returns one page of deleted keys that can still be restored. To get the next page, pass this
    /// page's `continue_at` token as `pattern`.
    pub async fn deleted_keys_page(&self, pattern: &str) -> Result<DeletedKeyList, ClientError> {
        let path = path(routes::KEY_DELETED, NameKind::Pattern, pattern)?;
        self.get(&path, RESPONSE_BYTES_MAX, key::parse_deleted_keys)
            .await
    }

    /// Lists deleted keys that can still be restored and whose names start with `prefix`. A
    /// trailing `*` in `prefix` is a wildcard.
    pub async fn deleted_keys(
        &self,
        prefix: &str,
    ) -> Result<Vec<DeletedKeyDescription>, ClientError> {
        let mut keys = Vec::new();
        let mut tokens = ContinuationTokens::default();
        let mut pattern = prefix.to_owned();

        loop {
            let page = self.deleted_keys_page(&pattern).await?;
            let is_last = page.keys.is_empty() || page.continue_at.is_empty();
            keys.extend(page.keys);
            if is_last {
                return Ok(keys);
            }

            tokens.record(&page.continue_at, keys.len())?;
            pattern = page.continue_at;
        }
    }

    /// Returns the first page of the policies whose names start with `prefix`. It has all matching
    /// login roles and named admins.
    pub async fn roles_and_admins(&self, prefix: &str) -> Result<policy::PolicyList, ClientError> {
        let path = path(
            routes::POLICY_LIST,
            NameKind::Pattern,
            if prefix.is_empty() { "*" } else { prefix },
        )?;
        self.get(&path, RESPONSE_BYTES_MAX, policy::parse_policy_list)
            .await
    }

    /// Lists the names of all policies that start with `prefix`. A trailing `*` in `prefix` is a
    /// wildcard.
    pub async fn list_policies(&self, prefix: &str) -> Result<Vec<String>, ClientError> {
        let parse: ParsePage = |body| {
            let page = policy::parse_policy_list(body)?;
            Ok(KeyList {
                names: page.names,
                continue_at: page.continue_at,
            })
        };
        self.list(routes::POLICY_LIST, prefix, "", parse).await
    }

    /// Lists all identities that start with `prefix`. A trailing `*` in `prefix` is a wildcard.
    pub async fn list_identities(&self, prefix: &str) -> Result<Vec<String>, ClientError> {
        self.identities(prefix, "").await
    }

    /// Lists the identities that have the `policy`. A server may list other identities too.
    pub async fn list_identities_for(&self, policy: &str) -> Result<Vec<String>, ClientError> {
        let query = path("?policy=", NameKind::Policy, policy)?;
        self.identities("", &query).await
    }

    async fn identities(&self, prefix: &str, query: &str) -> Result<Vec<String>, ClientError> {
        let parse: ParsePage = |body| {
            let page = identity::parse_identity_list(body)?;
            Ok(KeyList {
                names: page.identities,
                continue_at: page.continue_at,
            })
        };
        self.list(routes::IDENTITY_LIST, prefix, query, parse).await
    }

    async fn list(
        &self,
        route: &str,
        prefix: &str,
        query: &str,
        parse: ParsePage,
    ) -> Result<Vec<String>, ClientError> {
        let mut names = Vec::new();
        let mut pattern = prefix.to_owned();
        let mut tokens = ContinuationTokens::default();

        loop {
            let page = self.page(route, &pattern, query, parse).await?;
            let is_last = page.names.is_empty() || page.continue_at.is_empty();
            names.extend(page.names);
            if is_last {
                return Ok(names);
            }

            tokens.record(&page.continue_at, names.len())?;
            pattern = page.continue_at;
        }
    }

    async fn page(
        &self,
        route: &str,
        pattern: &str,
        query: &str,
        parse: ParsePage,
    ) -> Result<KeyList, ClientError> {
        // Without a pattern, the official client omits the trailing slash and follows the redirect.
        let path = match pattern {
            "" if query.is_empty() => route.trim_end_matches('/').to_owned(),
            "" => format!("{route}{query}"),
            _ => path(route, NameKind::Pattern, pattern)? + query,
        };
        let call = Call::new(Method::GET, path);
        let mut response = self.send(&call).await?.into_success().await?;

        let body = response.read(RESPONSE_BYTES_MAX).await?;
        if response.content_type() == "application/x-ndjson" {
            return parse_ndjson_listing(&body);
        }
        parse(&body).map_err(|error| ClientError::from_json(&error, &body))
    }
}

/// Parses an NDJSON listing, as sent by servers older than 2023-10-24. The lines are unsorted, and
/// the last one may be an error.
fn parse_ndjson_listing(body: &[u8]) -> Result<KeyList, ClientError> {
    #[derive(Deserialize)]
    struct Line {
        #[serde(default, alias = "Name", alias = "identity")]
        name: String,
        #[serde(default)]
        error: String,
    }

    let mut names = Vec::new();
    for line in serde_json::Deserializer::from_slice(body).into_iter::<Line>() {
        let line = line.map_err(|error| ClientError::from_json(&error, body))?;
        if !line.error.is_empty() {
            return Err(ClientError::InvalidResponse(line.error));
        }
        names.push(line.name);
    }

    names.sort_unstable();
    Ok(KeyList {
        names,
        continue_at: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ndjson_listing_of_older_servers_is_parsed() {
        let body = b"{\"name\":\"b\"}\n{\"Name\":\"a\"}\n{\"identity\":\"c\",\"admin\":true}\n";
        assert_eq!(
            parse_ndjson_listing(body).expect("lines").names,
            ["a", "b", "c"]
        );
        assert_eq!(
            parse_ndjson_listing(b"").expect("no lines"),
            KeyList::default()
        );
        let result = parse_ndjson_listing(b"{\"name\":\"b\"}\n{\"error\":\"broken\"}\n");
        assert_eq!(result.expect_err("an error").to_string(), "broken");
        assert!(parse_ndjson_listing(b"{\"name\":").is_err());
    }

    #[test]
    fn a_listing_with_new_tokens_is_aborted_after_too_many_names() {
        let mut tokens = ContinuationTokens::default();
        tokens.record("a", NAMES_MAX).expect("within the limit");

        let beyond_limit = tokens.record("b", NAMES_MAX + 1);
        assert!(matches!(beyond_limit, Err(ClientError::EndlessListing(at)) if at == "b"));
    }
}
