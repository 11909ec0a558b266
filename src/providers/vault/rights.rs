//! Checks the capabilities of the Vault token without changing anything.

use std::collections::BTreeMap;

use http::Method;
use keswick_base::name::KeyName;
use keswick_http_client::{Request, RetryPolicy};
use keswick_keystore::remote::IntoStoreError as _;
use keswick_keystore::{PermissionCheck, StoreError, StoreFuture};
use serde::{Deserialize, Serialize};

use super::VaultStore;
use super::api::{STORE, refused};
use super::wire::Reply;

#[derive(Serialize)]
struct CapabilitiesRequest {
    paths: Vec<String>,
}

#[derive(Deserialize)]
struct CapabilitiesResponse(BTreeMap<String, Vec<String>>);

impl PermissionCheck for VaultStore {
    fn missing_permissions<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, Vec<String>> {
        Box::pin(self.missing_capabilities(name))
    }
}

impl VaultStore {
    /// Checks that the token's policies grant all capabilities needed for the key `name`. Returns
    /// one message per path with a missing capability.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the capabilities can't be looked up.
    pub(super) async fn missing_capabilities(
        &self,
        name: KeyName<'_>,
    ) -> Result<Vec<String>, StoreError> {
        let needed = self.layout.required_capabilities(name);
        let body = CapabilitiesRequest {
            paths: needed.iter().map(|(path, _)| path.clone()).collect(),
        };
        let request = Request::new(Method::POST, "/v1/sys/capabilities-self")
            .retry_policy(RetryPolicy::Always)
            .json(&body)
            .map_err(|error| error.into_store(STORE))?;

        let response = self
            .api
            .call(request)
            .await
            .map_err(|error| error.into_store(STORE))?;
        if response.status != 200 {
            return Err(refused(&response, "look up the token's capabilities"));
        }

        let reply: Reply<CapabilitiesResponse> =
            response.json().map_err(|error| error.into_store(STORE))?;
        let CapabilitiesResponse(granted) =
            reply.data.unwrap_or(CapabilitiesResponse(BTreeMap::new()));

        let warnings = needed.iter().filter_map(|(path, needed)| {
            let granted = granted.get(path).map(Vec::as_slice).unwrap_or_default();
            let lacking = missing(needed, granted).join(", ");
            (!lacking.is_empty())
                .then(|| format!("the token's policies lack '{lacking}' on '{path}'"))
        });
        Ok(warnings.collect())
    }
}

/// Returns the capabilities in `needed` that are not `granted`.
pub(super) fn missing<'a>(needed: &[&'a str], granted: &[String]) -> Vec<&'a str> {
    let has = |right: &str| granted.iter().any(|granted| granted == right);
    if has("root") {
        Vec::new()
    } else {
        needed.iter().copied().filter(|right| !has(right)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capabilities_that_are_not_granted_are_reported() {
        let granted = |rights: &[&str]| rights.iter().map(|right| (*right).to_owned()).collect();
        let needed = ["create", "read"];
        for (rights, expected) in [
            (&["root"][..], &[][..]),
            (&["create", "read", "list"], &[]),
            (&["read"], &["create"]),
            (&["deny"], &["create", "read"]),
            (&[], &["create", "read"]),
        ] {
            let granted: Vec<String> = granted(rights);
            assert_eq!(missing(&needed, &granted), expected, "{rights:?}");
        }
    }
}
