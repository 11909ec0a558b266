//! Finds and protects the default keys of object stores.
//!
//! MinIO encrypts its configuration with its default key. If it can't decrypt that at its start, it
//! ignores `MINIO_KMS_AUTO_ENCRYPTION`. The servers don't know which keys these are, so their names
//! are recorded in the policies, or else guessed from the key patterns.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use keswick_access::authz::policy::Policy;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::KeyEditRequest;
use keswick_wire::policy::PolicyResponse;
use keswick_wire::policy_request::WritePolicyRequest;
use keswick_wire::routes;
use tokio::time::timeout;

use super::preset::{Preset, default_key, keys_of, recorded_default_key, with_default_key};
use crate::failure::{Failure, OrFailure as _};
use crate::identity::assignments::CONCURRENT_REQUESTS;
use crate::terminal::output::{print_labeled_error, print_note};

/// Time after which a command continues with the policies that it has read so far.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// For each object store, the keys of which one is its default key.
#[derive(Default)]
pub(crate) struct DefaultKeys(BTreeMap<String, Vec<String>>);

impl DefaultKeys {
    /// Derives the keys from the policies. Skips the policies that can't be read.
    pub(crate) async fn find(client: &Client) -> Self {
        let mut found = Self::default();
        // Ignore a timeout: the search must not fail the command.
        let _ = timeout(SEARCH_TIMEOUT, found.read_policies(client)).await;
        found
    }

    /// Adds the keys of all readable policies. Returns `None` if the policies can't be listed.
    async fn read_policies(&mut self, client: &Client) -> Option<()> {
        // Check the rights first, because denied requests would cause alerts.
        let user = client.describe_self().await.ok()?;
        let rights = Policy::new(user.allow.0, user.deny.0);
        let may_call = |path: &str| user.admin || rights.allows(path);
        if !may_call(&format!("{}*", routes::POLICY_LIST)) {
            return None;
        }

        let mut names = client.list_policies("*").await.ok()?;
        names.retain(|name| may_call(&format!("{}{name}", routes::POLICY_READ)));

        let requests = names.iter().map(|name| client.get_policy(name));
        let mut policies = stream::iter(requests).buffer_unordered(CONCURRENT_REQUESTS);
        while let Some(policy) = policies.next().await {
            if let Ok(policy) = policy
                && Preset::of(&policy) == Some(Preset::ObjectStore)
            {
                let keys = candidates(&policy);
                self.0.insert(policy.name, keys);
            }
        }
        Some(())
    }

    /// Prints a warning if an object store needs the key `name`. Returns whether one does.
    pub(crate) fn warn_if_needed(&self, name: &str) -> bool {
        let mut stores = self.0.iter();
        let Some((store, keys)) = stores.find(|(_, keys)| keys.iter().any(|key| key == name))
        else {
            return false;
        };

        let verb = if keys.len() == 1 { "is" } else { "may be" };
        let warning = format!(
            "{} {verb} the default key of the object store {}, which needs all versions of that \
             key. Without them, the store loses its users and settings at its next start, and may \
             store new objects unencrypted; see deploy/minio.md",
            quote(name),
            quote(store)
        );
        print_labeled_error("WARNING:", &warning);
        true
    }

    /// Returns the object stores whose default key is known to exist without a protection.
    pub(crate) async fn unprotected_stores(&self, client: &Client) -> Vec<String> {
        let mut unprotected = Vec::new();
        for (store, keys) in &self.0 {
            let mut protections = Vec::new();
            for name in keys {
                let key = client.describe_key_with_versions(name).await;
                protections.extend(key.map(|key| key.deletion_protected));
            }

            if !protections.is_empty() && !protections.contains(&true) {
                unprotected.push(store.clone());
            }
        }
        unprotected
    }
}

/// Returns the keys of which one is the default key of the object store with this `policy`.
fn candidates(policy: &PolicyResponse) -> Vec<String> {
    match recorded_default_key(&policy.allow) {
        Some(key) => vec![key.to_owned()],
        // The policy doesn't record which pattern was the first.
        None => keys_of(policy).into_iter().map(default_key).collect(),
    }
}

/// Records `key` as the default key in the policy of `store`, so that every admin's commands guard
/// it. Unless `is_given` as an option, the key replaces no recorded one, and is recorded only if
/// the guess would miss it. Returns the change, or `None` if there is none.
pub(super) async fn record(
    client: &Client,
    store: &str,
    key: &str,
    is_given: bool,
) -> Result<Option<String>, ClientError> {
    let policy = client.get_policy(store).await?;
    let recorded = recorded_default_key(&policy.allow);
    if let Some(other) = recorded.filter(|recorded| *recorded != key && !is_given) {
        let warning = format!(
            "these files have the default key '{key}', but the policy records '{other}'; repeat \
             this command with '--default-key' and the key that MinIO runs with"
        );
        print_labeled_error("WARNING:", &warning);
    }

    let is_known = recorded.is_some() || candidates(&policy).iter().any(|guess| guess == key);
    if recorded == Some(key) || (is_known && !is_given) {
        return Ok(None);
    }

    let unguarded = |reason| {
        print_note(&format!(
            "'kes key rm' will not warn of the default key '{key}': {reason}"
        ));
        Ok(None)
    };
    // Writing the policy would activate its KV rules.
    if Preset::of(&policy) != Some(Preset::ObjectStore) || policy.kv_rules_inactive {
        return unguarded("the policy is a custom one");
    }

    let rules = WritePolicyRequest {
        allow: with_default_key(&policy.allow, key),
        deny: policy.deny,
    };
    match client.write_policy(store, &rules).await {
        Ok(()) => Ok(Some(format!("recorded the default key {key}"))),
        Err(
            ClientError::NotClustered
            | ClientError::Api {
                status: 403 | 409, ..
            },
        ) => unguarded("this command cannot change the policy"),
        Err(error) => Err(error),
    }
}

/// Warns if the default key `name` is known to be missing, because MinIO would create it.
pub(super) async fn warn_if_missing(client: &Client, name: &str) {
    let key = client.describe_key_with_versions(name).await;
    if key.is_err_and(|error| error.is_api(404, KEY_NOT_FOUND)) {
        let warning = format!(
            "the default key '{name}' does not exist, so MinIO will create it. If this MinIO has \
             encrypted data, do not start it until its key is here"
        );
        print_labeled_error("WARNING:", &warning);
    }
}

/// Protects the key `name` against removal, and makes it essential if a node decrypts without a
/// quorum. Returns what has changed.
pub(super) async fn protect(client: &Client, name: &str) -> Result<Vec<String>, Failure> {
    let context = format!("failed to protect the default key {}: ", quote(name));
    let key = match client.describe_key_with_versions(name).await {
        Err(error) if error.is_api(404, KEY_NOT_FOUND) => {
            return Err(Failure::Refused(format!(
                "{context}it does not exist, and nothing was changed. An existing MinIO needs its \
                 key here first. For a new one, grant access without '--protect', and repeat this \
                 command when MinIO has started"
            )));
        }
        key => key.or_failure(&context)?,
    };

    let mut changes = Vec::new();
    if !key.deletion_protected {
        let edit = KeyEditRequest {
            deletion_allowed: Some(false),
            ..KeyEditRequest::default()
        };
        client.edit_key(name, &edit).await.or_failure(&context)?;
        changes.push(format!("protected the key {name} against removal"));
    }

    let context = format!(
        "the key {} is protected, but may not be essential: ",
        quote(name)
    );
    let survey = client.survey_any().await.or_failure(&context)?;
    let reports = survey
        .members
        .iter()
        .filter_map(|member| member.report.as_ref());
    let lacks_mark = reports
        .chain([&survey.server])
        .filter_map(|report| report.cluster.as_ref())
        .any(|node| {
            node.decrypts_without_quorum && !node.essential_keys.iter().any(|key| key == name)
        });
    if lacks_mark {
        client.add_essential_key(name).await.or_failure(&context)?;
        changes.push(format!("made the key {name} essential"));
    }
    Ok(changes)
}
