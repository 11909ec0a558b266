//! Finds disabled and removed keys that may once have been MinIO's default key.
//!
//! MinIO reads what its [default key](keswick_application_rights::default_keys::DefaultKeys)
//! encrypts only at its start. If the former default key is unusable, nothing else shows the fault
//! until the next restart.
//!
//! No server records former default keys, so they can only be guessed from two signs:
//!
//! * The key's name looks like that of a default key.
//! * The key is protected against removal. When `kes access grant` replaces a default key, it
//!   protects the old one.

use std::time::Duration;

use keswick_application_rights::default_keys::DefaultKeys;
use keswick_client::concurrent_reads::keys::{KEYSTORE_RATE, KeyLocation, describe_each};
use keswick_client::unchecked::Notice;
use keswick_client::{Client, ClientError};
use keswick_diagnosis::{Finding, Severity};
use keswick_wire::key::{KeyDescription, KeyState};
use tokio::time::timeout;

use crate::checklist::Outcome;
use crate::settings::StoreSettings;

/// Timeout of the search, which takes one request for each key of the cluster.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of the search.
#[derive(Default)]
pub(crate) struct FormerKeys {
    disabled: Vec<String>,
    removed: Vec<String>,
    /// Why the search has ended early, if it has.
    gap: Option<String>,
}

impl FormerKeys {
    /// Searches among the cluster's keys that the store doesn't currently use, according to its
    /// `settings`. Finds none for a store without a default key.
    pub(crate) async fn find(
        client: &Client,
        settings: &StoreSettings,
        notify: fn(Notice),
    ) -> Self {
        let mut keys = Self::default();
        if let Some(default_key) = settings.default_key() {
            let search = keys.search(client, settings, default_key, notify);
            keys.gap = match timeout(SEARCH_TIMEOUT, search).await {
                Ok(result) => result.err().map(|error| error.to_string()),
                Err(_) => Some("timed out".to_owned()),
            };
        }
        keys
    }

    /// Fills `disabled` and `removed`. If the search fails or is cancelled, the results of its
    /// finished steps are kept.
    async fn search(
        &mut self,
        client: &Client,
        settings: &StoreSettings,
        default_key: &str,
        notify: fn(Notice),
    ) -> Result<(), ClientError> {
        let current_keys = settings.keys();
        let mut names = client.list_keys("*").await?;
        names.retain(|name| !current_keys.contains_key(&**name));
        names.sort_unstable();

        let disabled = disabled_keys(client, &names).await?;
        // Look up the second sign, the protection, together with the policies of the object stores.
        let default_keys = DefaultKeys::find(client, &disabled).await;
        for name in disabled {
            if is_named_as_default(&name, default_key) {
                self.disabled.push(name);
                continue;
            }

            // This call warns of a key that a store may need, and returns `true`. It
            // also returns `true` if the lookup has failed or timed out.
            let may_be_needed_by_a_store = default_keys.warn_if_store_may_need(&name, notify);
            if may_be_needed_by_a_store {
                self.disabled.push(name);
            }
        }

        // A removed key has lost its protection, so only its name can show that it was a default
        // key.
        self.removed = client
            .deleted_keys("*")
            .await?
            .into_iter()
            .map(|key| key.name)
            .filter(|name| is_named_as_default(name, default_key))
            .filter(|name| {
                // Skip a name that the store uses now, or that an existing key has.
                !current_keys.contains_key(&**name) && names.binary_search(name).is_err()
            })
            .collect();
        // Several removed keys can have the same name.
        self.removed.dedup();
        Ok(())
    }

    /// Reports the keys that were found. They are only warnings, because they are guesses.
    pub(crate) fn outcome(&self) -> Outcome {
        let disabled = self
            .disabled
            .iter()
            .map(|name| warning(name, "disabled", "enable"));
        let removed = self
            .removed
            .iter()
            .map(|name| warning(name, "removed", "restore"));
        let outcome: Outcome = disabled.chain(removed).collect();

        match &self.gap {
            None => outcome,
            Some(cause) => outcome.with_note(
                "store_former_keys_unknown",
                format!("could not search for former default keys: {cause}"),
                "if MinIO has had another default key, check it with 'kes key info'; see 'Rights' \
                 in repair/stores.md",
            ),
        }
    }
}

/// Returns those of the keys `names` that are disabled.
async fn disabled_keys(client: &Client, names: &[String]) -> Result<Vec<String>, ClientError> {
    // An external keystore cannot disable a key.
    let mut disabled = Vec::new();
    if KeyLocation::of(client).await == KeyLocation::External {
        return Ok(disabled);
    }

    let receive = async |name: &str, key: Result<KeyDescription, ClientError>| {
        match key {
            Ok(key) if key.state == KeyState::Disabled => disabled.push(name.to_owned()),
            // The key was just removed, or it is reserved for the server or another admin.
            Ok(_)
            | Err(ClientError::Api {
                status: 403 | 404, ..
            }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    };
    describe_each(client, names, KEYSTORE_RATE, receive).await?;
    Ok(disabled)
}

/// Returns the warning about the key `name` in this `state`. `verb` is the subcommand of `kes key`
/// that makes it usable again.
fn warning(name: &str, state: &str, verb: &str) -> Outcome {
    let message = format!(
        "a {state} key may have been the default key. If so, MinIO loses its users and settings at \
         its next start"
    );
    let action = format!("if MinIO has ever run with it, run 'kes key {verb} {name}'");
    let finding = Finding::new(Severity::Warning, "store_former_key", message, action);
    Outcome::failed(finding).with_key(Some(name))
}

/// Returns whether `name` looks like an earlier default key of the store whose default key is now
/// `current`.
///
/// `kes access grant` derives the name of a default key from the store's key pattern: `minio-*` and
/// `minio*` both yield `minio-default`. So `name` counts if it ends with `default`, and its pattern
/// would also match `current`.
fn is_named_as_default(name: &str, current: &str) -> bool {
    name.strip_suffix("default")
        .is_some_and(|start| current.starts_with(start.trim_end_matches('-')))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::StoreReport;

    #[test]
    fn a_former_default_key_fails_the_check_before_the_restart() {
        let mut report = StoreReport::of_healthy_minio();
        report.former_keys.disabled.push("old".to_owned());
        report.former_keys.removed.push("older".to_owned());

        let [disabled, removed] = &report.problems()[..] else {
            panic!("expected two problems");
        };
        assert_eq!(disabled.severity, Severity::Warning);
        assert!(disabled.action.contains("kes key enable old"));
        assert!(removed.action.contains("kes key restore older"));
    }

    #[test]
    fn only_a_default_name_with_the_prefix_of_this_store_matches() {
        assert!(is_named_as_default("minio-default", "minio-new"));
        assert!(!is_named_as_default("other-default", "minio-new"));
        assert!(!is_named_as_default("minio-data", "minio-new"));
    }
}
