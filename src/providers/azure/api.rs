//! Sends authenticated requests to Azure Key Vault.

use std::sync::Arc;

use http::Method;
use http::header::{AUTHORIZATION, DATE};
use keswick_base::clock::Timestamp;
use keswick_base::limits::REMOTE_PAGES_MAX;
use keswick_base::name::{KeyName, is_metadata_entry};
use keswick_http_client::{HttpClient, RemoteError, RemoteResponse, Request, Session, Token};
use keswick_keystore::StoreError;
use keswick_keystore::remote::IntoStoreError as _;
use reqwest::Url;

use super::login::AzureAuthenticator;
use super::versions::name_in;
use super::wire::{Item, KeyVaultError, SecretListPage, explain};

/// Short name of this keystore in errors and logs.
pub(super) const STORE: &str = "azure";
/// Key Vault API version, the same as in MinIO KES.
pub(super) const VERSION: &str = "api-version=7.5";

/// Client for one vault, with its connections and login session.
pub(super) struct Api {
    pub(super) vault: Url,
    pub(super) client: Arc<HttpClient>,
    pub(super) session: Session<AzureAuthenticator>,
}

/// The items of all pages of a listing.
pub(super) struct Listing {
    pub(super) items: Vec<Item>,
    /// Server time from the response's `Date` header, if present.
    pub(super) server_time: Option<Timestamp>,
}

impl Listing {
    /// Returns whether at least `count` items are keys, rather than this program's metadata.
    fn has_keys(&self, count: usize) -> bool {
        // Skip parsing the IDs if there are too few items anyway.
        if self.items.len() < count {
            return false;
        }

        let names = self.items.iter().filter_map(|item| name_in(&item.id));
        names.filter(|name| !is_metadata_entry(name)).count() >= count
    }
}

impl Api {
    /// Sends `request` with a bearer token.
    pub(super) async fn call(&self, request: Request) -> Result<RemoteResponse, RemoteError> {
        let send = |token: Arc<Token>| {
            let request = request.clone();
            async move {
                let bearer = zeroize::Zeroizing::new(format!("Bearer {}", token.expose()));
                let request = request.secret_header(AUTHORIZATION, &bearer)?;
                self.client.send(&request).await
            }
        };

        self.session.call(send).await
    }

    /// Fetches all pages of the listing that starts at `path`. Stops early once it has `enough`
    /// secrets that are keys. Returns `None` if the service reports that the secret doesn't exist.
    pub(super) async fn listing(
        &self,
        path: String,
        enough: usize,
    ) -> Result<Option<Listing>, StoreError> {
        let mut listing = Listing {
            items: Vec::new(),
            server_time: None,
        };
        let mut path = path;

        for _ in 0..REMOTE_PAGES_MAX {
            let response = self
                .call(Request::new(Method::GET, path.clone()))
                .await
                .map_err(|error| error.into_store(STORE))?;
            match response.status {
                200 => {}
                404 if is_secret_not_found(&response) && listing.items.is_empty() => {
                    return Ok(None);
                }
                _ => return Err(error_from_response(&response, "list secrets")),
            }

            let page: SecretListPage = response.json().map_err(|error| error.into_store(STORE))?;
            listing.items.extend(page.value);
            listing.server_time = date(&response);

            let next_link = page.next.unwrap_or_default();
            if next_link.is_empty() || listing.has_keys(enough) {
                return Ok(Some(listing));
            }
            let next = self.path_of_link(&next_link)?;
            if next == path {
                break;
            }
            path = next;
        }

        Err(failed("the listing does not end"))
    }

    /// Extracts the path and query from a next-page link. The link must point to the same server,
    /// because the request carries the bearer token.
    fn path_of_link(&self, link: &str) -> Result<String, StoreError> {
        let url = Url::parse(link).ok();
        let url = url.filter(|url| url.origin() == self.vault.origin());
        match url {
            Some(url) => Ok(match url.query() {
                Some(query) => format!("{}?{query}", url.path()),
                None => url.path().to_owned(),
            }),
            None => Err(failed(
                "the next page of the listing is on a different server",
            )),
        }
    }
}

/// Builds the request path for `segments`, including the API version.
pub(super) fn path<'a>(segments: impl IntoIterator<Item = &'a str>) -> String {
    format!("{}?{VERSION}", Request::path_of(segments))
}

/// Returns the path that lists all versions of the secret `name`.
pub(super) fn versions_path(name: KeyName<'_>) -> String {
    path(["secrets", name.as_str(), "versions"])
}

/// Returns whether Key Vault itself reports that the secret doesn't exist. A 404 from an
/// intermediary such as a proxy doesn't count.
pub(super) fn is_secret_not_found(response: &RemoteResponse) -> bool {
    response.status == 404
        && KeyVaultError::of(response).is_some_and(|problem| problem.code == "SecretNotFound")
}

fn date(response: &RemoteResponse) -> Option<Timestamp> {
    let date = response.headers.get(DATE)?.to_str().ok()?;
    Timestamp::parse_http_date(date)
}

pub(super) fn error_from_response(response: &RemoteResponse, operation: &str) -> StoreError {
    response.refused(operation, explain).into_store(STORE)
}

pub(super) fn failed(problem: impl Into<String>) -> StoreError {
    StoreError::Failed {
        store: STORE,
        source: problem.into().into(),
    }
}
