//! Keystore that stores keys as opaque objects in Fortanix SDKMS.
//!
//! The layout matches MinIO KES: each key is an `OPAQUE` object with the key's name, whose value is
//! the encoded key (base64 in the API). SDKMS refuses to create a name that already exists. There
//! is no session: every request carries the API key.

mod open;
#[cfg(test)]
mod test_service;
#[cfg(test)]
mod tests;
mod wire;

use std::path::PathBuf;

use http::Method;
use http::header::AUTHORIZATION;
use keswick_base::limits::REMOTE_LISTING_BYTES_MAX;
use keswick_base::name::KeyName;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_base::text::base64;
use keswick_http_client::{HttpClient, RemoteError, RemoteResponse, Request};
use keswick_keystore::remote::{IntoStoreError as _, RemoteStore, all_pages};
use keswick_keystore::rest::{self, CreateOutcome};
use keswick_keystore::{KeystoreGuarantees, StoreDescription, StoreError};
use zeroize::Zeroizing;

use wire::{ByName, ExportResponse, NewObject, Object, extract_error_message};

/// Short name of this keystore in errors and logs.
const STORE: &str = "fortanix";
/// Number of objects per listing page.
const PAGE_SIZE: usize = 100;
/// Exact error message that SDKMS returns if the name already exists.
const EXISTS: &str = "sobject already exists";
/// Exact error message that SDKMS returns if the name doesn't exist.
const ABSENT: &str = "sobject does not exist";

/// Settings of the config section `keystore.fortanix.sdkms`.
pub struct FortanixConfig {
    /// URL of the server.
    pub endpoint: String,
    /// Group in which new keys are created. Empty selects the application's default group.
    pub group_id: String,
    /// API key of the application.
    pub api_key: SecretString,
    /// File or directory with CA certificates, used instead of the system's.
    pub ca: Option<PathBuf>,
}

/// Keystore backed by Fortanix SDKMS, accessed as a single application.
pub struct FortanixStore {
    location: String,
    client: HttpClient,
    /// Value of the `Authorization` header: `Basic` followed by the API key.
    authorization: SecretString,
    group_id: String,
}

impl FortanixStore {
    async fn call(&self, request: Request) -> Result<RemoteResponse, RemoteError> {
        let request = request.secret_header(AUTHORIZATION, self.authorization.expose())?;
        self.client.send(&request).await
    }

    async fn export(&self, name: KeyName<'_>) -> Result<ExportResponse, StoreError> {
        let name = ByName {
            name: name.as_str(),
        };
        let request = Request::new(Method::POST, "/crypto/v1/keys/export")
            .json(&name)
            .map_err(|error| error.into_store(STORE))?;

        // An export only reads, so the POST is safe to retry.
        let response = self
            .call(request.read_only())
            .await
            .map_err(|error| error.into_store(STORE))?;
        match response.status {
            200 => response.json().map_err(|error| error.into_store(STORE)),
            _ if is_error_response(&response, 404, ABSENT) => Err(StoreError::NotFound),
            _ => Err(response
                .refused("read a key", extract_error_message)
                .into_store(STORE)),
        }
    }

    /// Lists one page of names, beginning at `start`. Also returns the start of the next page, or
    /// `None` after the last page.
    async fn names_from(
        &self,
        start: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), StoreError> {
        let mut path = format!("/crypto/v1/keys?sort=name:asc&limit={PAGE_SIZE}");
        if let Some(start) = &start {
            // Percent-encode the name as a path segment, and strip the leading slash.
            path.push_str("&start=");
            path.push_str(&Request::path_of([start.as_str()])[1..]);
        }

        let request = Request::new(Method::GET, path).response_bytes_max(REMOTE_LISTING_BYTES_MAX);
        let response = self
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        if response.status != 200 {
            return Err(response
                .refused("list keys", extract_error_message)
                .into_store(STORE));
        }

        let objects: Vec<Object> = response.json().map_err(|error| error.into_store(STORE))?;
        let is_full = objects.len() >= PAGE_SIZE;
        // Skip the objects that have no name.
        let names: Vec<String> = objects
            .into_iter()
            .filter_map(|object| object.name)
            .collect();

        if !is_full {
            return Ok((names, None));
        }

        // The next page starts at the last name of this page, and so repeats that name. `all_pages`
        // stops a listing that makes no progress.
        match names.last().cloned() {
            None => Err(StoreError::Failed {
                store: STORE,
                source: format!(
                    "the listing cannot continue after {PAGE_SIZE} objects without a name; name \
                     them, or use an application for keys only"
                )
                .into(),
            }),
            Some(last) => Ok((names, Some(last))),
        }
    }
}

/// Returns whether the response has `status` and exactly this `message`.
fn is_error_response(response: &RemoteResponse, status: u16, message: &str) -> bool {
    response.status == status && extract_error_message(response).is_some_and(|text| text == message)
}

impl RemoteStore for FortanixStore {
    const NAME: &'static str = STORE;

    fn description(&self) -> StoreDescription {
        StoreDescription::new("Fortanix SDKMS", self.location.clone())
    }

    fn guarantees(&self) -> KeystoreGuarantees {
        KeystoreGuarantees::STRICT
    }

    fn client(&self) -> &HttpClient {
        &self.client
    }

    async fn store(&self, name: KeyName<'_>, value: SecretBytes) -> Result<(), StoreError> {
        let text = Zeroizing::new(base64::encode(value.expose()));
        let object = NewObject::new(name.as_str(), &self.group_id, &text);
        // The request is safe to retry, because SDKMS refuses a duplicate create.
        let request = Request::new(Method::PUT, "/crypto/v1/keys")
            .json(&object)
            .map_err(|error| error.into_store(STORE))?;
        let result = self.call(request).await;

        let is_conflict = |response: &RemoteResponse| is_error_response(response, 409, EXISTS);
        let outcome = CreateOutcome::from_response(result, 201, is_conflict, extract_error_message);
        let read_back = self.value(name);
        outcome
            .into_final_result(STORE, value.expose(), read_back)
            .await
    }

    async fn value(&self, name: KeyName<'_>) -> Result<SecretBytes, StoreError> {
        let exported = self.export(name).await?;
        if !exported.enabled {
            return Err(StoreError::Failed {
                store: STORE,
                source: format!("the object of the key '{name}' is disabled").into(),
            });
        }
        rest::decode_base64_value(STORE, &exported.value)
    }

    async fn remove(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        let object = self.export(name).await?;
        let path = Request::path_of(["crypto", "v1", "keys", &object.kid]);
        let response = self
            .call(Request::new(Method::DELETE, path))
            .await
            .map_err(|error| error.into_store(STORE))?;

        match response.status {
            204 => Ok(()),
            // An earlier attempt of this request deleted the key.
            404 if is_error_response(&response, 404, ABSENT) && response.may_have_been_done => {
                Ok(())
            }
            404 if is_error_response(&response, 404, ABSENT) => Err(StoreError::NotFound),
            _ => Err(response
                .refused("delete a key", extract_error_message)
                .into_store(STORE)),
        }
    }

    async fn names(&self, enough: usize) -> Result<Vec<String>, StoreError> {
        all_pages(STORE, enough, |start| self.names_from(start)).await
    }
}
