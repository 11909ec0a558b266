//! Finds and protects the default keys of object stores.
//!
//! MinIO encrypts its configuration with its default key. If it can't decrypt that at its start, it
//! ignores `MINIO_KMS_AUTO_ENCRYPTION`. The servers don't know which keys these are, so their names
//! are recorded in the policies, or else guessed from the key patterns.

use std::cell::Cell;
use std::time::Duration;

use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_wire::error::KEY_NOT_FOUND;
use keswick_wire::key::{KeyDescription, KeyEditRequest};
use keswick_wire::policy::PolicyResponse;
use keswick_wire::policy_request::WritePolicyRequest;
use keswick_wire::routes;
use tokio::time::{Instant, timeout_at};

use super::policies::{Policies, SEARCH_TIMEOUT, rules_of};
use super::preset::{Preset, default_key, keys_of, recorded_default_key, with_default_key};
use super::variable_files::VariableFiles;
use crate::failure::{Failure, OrFailure as _};
use crate::terminal::output::{print_labeled_error, print_note};
use crate::unchecked::{OrReport as _, Unchecked};

/// The policies of the object stores, from which their default keys follow.
pub(crate) struct DefaultKeys {
    stores: Policies,
    /// Whether an incomplete check has been reported.
    has_reported_gap: Cell<bool>,
}

impl DefaultKeys {
    /// Reads the policies of the object stores, as far as the time and the user's rights allow.
    pub(crate) async fn find(client: &Client) -> Self {
        Self::find_within(client, SEARCH_TIMEOUT).await
    }

    async fn find_within(client: &Client, limit: Duration) -> Self {
        let mut stores = Policies::within(client, limit).await;
        stores
            .found
            .retain(|policy| Preset::of(policy) == Some(Preset::ObjectStore));
        Self {
            stores,
            has_reported_gap: Cell::new(false),
        }
    }

    /// Prints a warning if an object store needs the key `name`, or says that this is unknown.
    /// Returns whether the user should confirm the key's withdrawal: if a store needs it, or if the
    /// check was not finished.
    pub(crate) async fn warn_if_needed(&self, client: &Client, name: &str) -> bool {
        let store = self.store_of(client, name).await;
        if let Ok(Some((store, verb))) = store {
            let warning = format!(
                "{} {verb} the default key of the object store {}, which needs all versions of \
                 that key. Without them, the store loses its users and settings at its next start, \
                 and may store new objects unencrypted; see deploy/minio.md",
                quote(name),
                quote(store)
            );
            print_labeled_error("WARNING:", &warning);
            return true;
        }

        let Some(gap) = self.stores.gap.as_ref().or(store.as_ref().err()) else {
            return false;
        };
        if !self.has_reported_gap.replace(true) {
            gap.report("whether this affects the default key of an object store");
        }
        gap.is_unfinished()
    }

    /// Returns the object store that may need `name` as its default key, and a verb that says how
    /// certain that is. Returns `None` if there is no such store.
    async fn store_of(
        &self,
        client: &Client,
        name: &str,
    ) -> Result<Option<(&str, &'static str)>, Unchecked> {
        for store in &self.stores.found {
            match &candidates(store)[..] {
                [key] if key == name => return Ok(Some((&store.name, "is"))),
                keys if keys.iter().any(|key| key == name) => {
                    return Ok(Some((&store.name, "may be")));
                }
                _ => {}
            }
        }

        // No policy records a former default key, but a grant has protected it.
        let decrypt = [routes::KEY_DECRYPT, name].concat();
        let Some(store) = self
            .stores
            .found
            .iter()
            .find(|store| rules_of(store).allows(&decrypt))
        else {
            return Ok(None);
        };

        let is_protected = self.is_protected(client, name).await? == Some(true);
        Ok(is_protected.then_some((&store.name, "is protected, and may have been")))
    }

    /// Returns whether the key `name` is protected against removal, or `None` if it doesn't exist.
    async fn is_protected(&self, client: &Client, name: &str) -> Result<Option<bool>, Unchecked> {
        self.stores.rights.require(routes::KEY_DESCRIBE, name)?;
        let key = existing_key(client, name).await?;
        Ok(key.map(|key| key.deletion_protected))
    }

    /// Returns the object stores whose default key exists without a protection, as far as they are
    /// found within `limit`. Also returns why others may be missing.
    pub(crate) async fn unprotected_stores(
        client: &Client,
        limit: Duration,
    ) -> (Vec<String>, Option<Unchecked>) {
        let deadline = Instant::now() + limit;
        let keys = Self::find_within(client, limit).await;

        let mut unprotected = Vec::new();
        let search = async {
            for store in &keys.stores.found {
                let mut protections = Vec::new();
                for name in &candidates(store) {
                    protections.extend(keys.is_protected(client, name).await?);
                }

                if !protections.is_empty() && !protections.contains(&true) {
                    unprotected.push(store.name.clone());
                }
            }
            Ok(())
        };
        let searched = timeout_at(deadline, search)
            .await
            .unwrap_or_else(|_elapsed| Err(Unchecked::timed_out(limit)));

        (unprotected, searched.err().or(keys.stores.gap))
    }
}

/// Describes the key `name`. Returns `None` if it doesn't exist.
pub(super) async fn existing_key(
    client: &Client,
    name: &str,
) -> Result<Option<KeyDescription>, ClientError> {
    match client.describe_key_with_versions(name).await {
        Err(error) if error.is_api(404, KEY_NOT_FOUND) => Ok(None),
        key => key.map(Some),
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

/// Returns the default key that `policy` records or, as the preset, implies. Returns `None` if it
/// could be several keys, or if the policy is not known to be that of an object store.
pub(super) fn of_policy(policy: &PolicyResponse) -> Option<String> {
    let is_of_store = recorded_default_key(&policy.allow).is_some()
        || Preset::of(policy) == Some(Preset::ObjectStore);
    let [key] = <[String; 1]>::try_from(candidates(policy)).ok()?;
    is_of_store.then_some(key)
}

/// Records `key` as the default key in the policy of `store`, so that every admin's commands guard
/// it. Unless `is_given` as an option, the key replaces no recorded one, and is recorded only if
/// the patterns don't imply it. Returns the change, or `None` if there is none.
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

    let guesses = candidates(&policy);
    let is_known = recorded.is_some() || guesses == [key];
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
        ) => {
            if guesses.iter().any(|guess| guess == key) {
                Ok(None)
            } else {
                unguarded("this command cannot change the policy")
            }
        }
        Err(error) => Err(error),
    }
}

/// Warns if the default key `name` is known to be missing, because MinIO would create it.
pub(super) async fn warn_if_missing(client: &Client, name: &str) {
    let key = existing_key(client, name).await;
    if matches!(key.or_report("whether the default key exists"), Some(None)) {
        let warning = format!(
            "the default key '{name}' does not exist, so MinIO will create it. If this MinIO has \
             encrypted data, do not start it until its key is here"
        );
        print_labeled_error("WARNING:", &warning);
    }
}

/// Warns that a grant for another kind of client drops the default key, if the `policy` or the
/// `files` have one.
pub(super) fn warn_of_dropped(policy: Option<&PolicyResponse>, files: &VariableFiles) {
    let recorded = policy.and_then(|policy| recorded_default_key(&policy.allow));
    let implied = policy.and_then(of_policy);
    let in_files = files.default_keys().first().copied();

    if let Some(key) = recorded.or(in_files).or(implied.as_deref()) {
        let warning = format!(
            "this grant drops the object store's default key '{key}', so 'kes key rm' will not \
             warn of it, and a later grant may choose another one. To bring it back, grant with \
             '--preset object-store --default-key {key}'"
        );
        print_labeled_error("WARNING:", &warning);
    }
}

/// Warns that the default key changes from `former` to `new`, and protects `former` against
/// removal. Returns the change, or `None` if the key was protected already or can't be protected.
/// Fails if the server doesn't respond, so that a repeated command can still protect the key.
pub(super) async fn protect_former(
    client: &Client,
    former: &str,
    new: &str,
) -> Result<Option<String>, Failure> {
    let protected = match client.describe_key_with_versions(former).await {
        Ok(key) if key.deletion_protected => Ok(false),
        Ok(_) => forbid_removal(client, former).await.map(|()| true),
        Err(error) => Err(error),
    };

    let state = match &protected {
        Ok(_) => "It is protected against removal".to_owned(),
        Err(error) if error.is_api(404, KEY_NOT_FOUND) => "It does not exist".to_owned(),
        Err(error)
            if error
                .status()
                .is_some_and(|status| status < 500 || status == 501) =>
        {
            format!("This command cannot protect it against removal: {error}")
        }
        Err(_) => {
            let context = format!("failed to protect the former default key '{former}': ");
            return protected.map(|_| None).or_failure(&context);
        }
    };
    let warning = format!(
        "the default key changes from '{former}' to '{new}'. If MinIO has ever run with \
         '{former}', it needs that key and the access to it for good, or it may store new objects \
         unencrypted. {state}"
    );
    print_labeled_error("WARNING:", &warning);

    let is_changed = protected.unwrap_or_default();
    Ok(is_changed.then(|| format!("protected the former default key {former} against removal")))
}

async fn forbid_removal(client: &Client, name: &str) -> Result<(), ClientError> {
    let edit = KeyEditRequest {
        deletion_allowed: Some(false),
        ..KeyEditRequest::default()
    };
    client.edit_key(name, &edit).await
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
        forbid_removal(client, name).await.or_failure(&context)?;
        changes.push(format!("protected the key {name} against removal"));
    }

    let context = format!(
        "the key {} is protected, but may not be essential: ",
        quote(name)
    );
    let survey = client.survey_any().await.or_failure(&context)?;
    let lacks_mark = survey
        .members
        .iter()
        .filter_map(|member| member.report.as_ref())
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
