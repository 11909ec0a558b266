//! The admin's requests about KV secrets. A valid path needs no percent-encoding.

use keswick_base::secret_path::SecretPath;
use keswick_wire::go_json::to_go_json;
use keswick_wire::key::parse_key_purge;
use keswick_wire::kv::{
    DRY_RUN, ImportedVersion, ListingKind, SecretImportRequest, SecretImportResponse, SecretList,
    SecretTargetRequest,
};
use keswick_wire::routes::{self, CLUSTER_KV_LIST};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Method;

use crate::list::ContinuationTokens;
use crate::transport::Call;
use crate::{Client, ClientError, RESPONSE_BYTES_MAX};

impl Client {
    /// Lists all secrets of a `kind` whose `MOUNT/PATH` starts with `prefix`.
    pub async fn list_secrets(
        &self,
        kind: ListingKind,
        prefix: &str,
    ) -> Result<SecretList, ClientError> {
        let mut listing = self.secrets_page(kind, prefix, "").await?;
        let mut tokens = ContinuationTokens::default();
        while !listing.continue_at.is_empty() {
            tokens.record(&listing.continue_at, listing.secrets.len())?;

            let page = self
                .secrets_page(kind, prefix, &listing.continue_at)
                .await?;
            listing.secrets.extend(page.secrets);
            listing.continue_at = page.continue_at;
        }
        Ok(listing)
    }

    /// Returns the KV mounts of one node. Fails if the cluster can't store secrets.
    pub async fn kv_mounts(&self) -> Result<Vec<String>, ClientError> {
        // No path starts with a slash, so the page is empty.
        let page = self.secrets_page(ListingKind::Current, "/", "").await?;
        Ok(page.mounts)
    }

    async fn secrets_page(
        &self,
        kind: ListingKind,
        prefix: &str,
        continue_at: &str,
    ) -> Result<SecretList, ClientError> {
        let path = format!(
            "{CLUSTER_KV_LIST}?kind={}&prefix={}&continue_at={}",
            kind.as_str(),
            utf8_percent_encode(prefix, NON_ALPHANUMERIC),
            utf8_percent_encode(continue_at, NON_ALPHANUMERIC)
        );
        let parse = |body: &[u8]| serde_json::from_slice(body);
        self.get(&path, RESPONSE_BYTES_MAX, parse).await
    }

    /// Restores a removed secret, or turns a destroyed version into a deleted one.
    pub async fn restore_secret(
        &self,
        path: &SecretPath,
        target: &SecretTargetRequest,
    ) -> Result<(), ClientError> {
        let call = secret_call(routes::CLUSTER_KV_RESTORE, path, to_go_json(target));
        self.send_expecting_success(call).await
    }

    /// Erases a removed secret or a destroyed version. Returns the names of the nodes whose disks
    /// may still have it.
    pub async fn purge_secret(
        &self,
        path: &SecretPath,
        target: &SecretTargetRequest,
    ) -> Result<Vec<String>, ClientError> {
        let call = secret_call(routes::CLUSTER_KV_PURGE, path, to_go_json(target));
        let response = self
            .send_and_parse(&call, RESPONSE_BYTES_MAX, parse_key_purge)
            .await?;
        Ok(response.pending)
    }

    /// Creates a secret with `versions`, unless this is a dry run. Returns whether it already
    /// existed with the same versions.
    pub async fn import_secret(
        &self,
        path: &SecretPath,
        versions: &[ImportedVersion<'_>],
        is_dry_run: bool,
    ) -> Result<bool, ClientError> {
        let body = SecretImportRequest::encode(versions);
        let mut call = secret_call(routes::CLUSTER_KV_IMPORT, path, body);
        if is_dry_run {
            call.path = format!("{}?{DRY_RUN}", call.path);
        }

        let parse = |body: &[u8]| serde_json::from_slice::<SecretImportResponse>(body);
        let response = self
            .send_and_parse(&call, RESPONSE_BYTES_MAX, parse)
            .await?;
        Ok(response.existed)
    }
}

fn secret_call(route: &str, path: &SecretPath, body: Vec<u8>) -> Call {
    Call::new(Method::POST, format!("{route}{path}")).with_body(body)
}
