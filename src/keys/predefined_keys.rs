//! Creates the predefined keys, which are listed in the configuration.
//!
//! Also checks that the keystore has not lost all keys, and warns of a
//! [clients key](keswick_crypto::signing_secret) that an ordinary client has created.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keswick_access::audit::{OwnChange, OwnChangeRecorder};
use keswick_base::limits::STORE_CALL_TIMEOUT;
use keswick_base::name::KeyName;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::key_version::{KeyGenerationError, KeyVersion};
use keswick_crypto::signing_secret::{CLIENTS_KEY_CREATOR, is_created_by_server};
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::command::{Change, KeyCommand, KeyOrigin};
use keswick_keystore::kes::KesStore;
use keswick_keystore::{KeyStore, StoreError};
use keswick_state_machine::KeyEdit;
use keswick_wire::routes;

use crate::cache::KeyCache;
use crate::gateway::{KeystoreHandle, KeystoreNote};
use crate::name_reuse::{Creator, check_name_is_free, has_current_key};

/// Interval between a cluster node's attempts to create the predefined keys.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The keystore can't be served with the predefined keys.
#[derive(Debug, thiserror::Error)]
pub enum EnsureKeysError {
    /// The keystore has had keys, and is not known to have any now.
    #[error(transparent)]
    Keystore(StoreError),
    /// The named key does not exist, and could not be created.
    #[error("failed to create key '{0}': {1}")]
    Creation(String, #[source] EnsureKeyCause),
    /// The named key exists only in the cache, which a reload of the keystore would empty.
    #[error(
        "the keystore has lost the predefined key '{0}', and only this server's cache still has \
         it; restore the key in the keystore. If it was deleted on purpose, run 'kes key rm {0}'"
    )]
    LastCopy(String),
}

impl EnsureKeysError {
    /// Returns whether another attempt may succeed.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Keystore(_) | Self::Creation(_, EnsureKeyCause::NoAnswer) => true,
            Self::Creation(_, EnsureKeyCause::Store(error)) => error.is_transient(),
            Self::Creation(_, EnsureKeyCause::NewValue(_)) | Self::LastCopy(_) => false,
        }
    }
}

/// Why a predefined key could not be created.
#[derive(Debug, thiserror::Error)]
pub enum EnsureKeyCause {
    /// Generating the key failed.
    #[error(transparent)]
    NewValue(#[from] KeyGenerationError),
    /// The keystore returned an error.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The keystore timed out.
    #[error("keystore timed out after {} s", STORE_CALL_TIMEOUT.as_secs())]
    NoAnswer,
}

/// Settings for creating predefined keys and for checking the key used to derive AWS KMS client
/// secrets.
#[derive(Clone, Default)]
pub struct KeyCreationSettings {
    /// Value of the `admin.identity` setting.
    pub admin: String,
    /// Value of the `aws_kms.clients_key` setting, or its default.
    pub clients_key: String,
    /// Whether the AWS KMS API is enabled. Its clients sign requests with secrets derived from
    /// `clients_key`.
    pub has_aws_clients: bool,
    /// Writes the audit record of each key that is created.
    pub recorder: OwnChangeRecorder,
    /// Remembers whether the keystore has had keys.
    pub note: Arc<KeystoreNote>,
    /// Receives the names of the keys that were not created, because a removed key has the name.
    pub refused_keys: Published<Vec<String>>,
}

impl KeyCreationSettings {
    /// Returns the creator to record for a new key. The key used to derive AWS KMS client secrets
    /// gets a fixed creator name, so that all servers recognize it.
    fn creator_of(&self, name: KeyName<'_>, ignores_case: bool) -> &str {
        if self.is_clients_key(name, ignores_case) {
            CLIENTS_KEY_CREATOR
        } else {
            &self.admin
        }
    }

    fn is_clients_key(&self, name: KeyName<'_>, ignores_case: bool) -> bool {
        let clients_key = self.clients_key.as_str();
        let name = name.as_str();
        clients_key == name || (ignores_case && clients_key.eq_ignore_ascii_case(name))
    }
}

/// Returns a warning if an ordinary client created the key used to derive AWS KMS client secrets.
/// That client may know all the secrets. The AWS KMS clients keep working with such a key, but
/// the admin can't sign AWS KMS requests with it.
///
/// Returns `None` if the admin or a server created the key, or if the key can't be read.
pub async fn clients_key_warning(
    store: &dyn KeyStore,
    settings: &KeyCreationSettings,
) -> Option<String> {
    if !settings.has_aws_clients {
        return None;
    }

    let name = KeyName::parse(&settings.clients_key)?;
    let created_by = tokio::time::timeout(STORE_CALL_TIMEOUT, hmac_creator(store, name))
        .await
        .ok()??;
    if created_by == settings.admin || is_created_by_server(&created_by) {
        return None;
    }

    let (creator, hint) = match (created_by.as_str(), store.central()) {
        // The creator is empty if the key doesn't record one.
        ("", _) => ("an unknown client", REPLACEMENT),
        (creator, None) => (creator, REPLACEMENT),
        (creator, Some(_)) => (creator, REPLACEMENT_AT_CENTRAL_SERVER),
    };
    Some(format!(
        "the key '{name}' gives the secrets of AWS KMS clients, but was created by {creator}, not \
         by the admin or a server: its creator may know the secrets of all clients. They can go \
         on, but the admin cannot sign requests. {hint}"
    ))
}

/// Advice on replacing the key used to derive AWS KMS client secrets.
const REPLACEMENT: &str = "Keep the key, which may encrypt data. Set a new name in \
                           'aws_kms.clients_key' on all servers, reload them, and run 'kes \
                           identity aws' for each client";

/// Advice on replacing the key used to derive AWS KMS client secrets, when the keystore is a
/// central KES server. That server records this server as the creator of every key, even of keys
/// that clients requested.
const REPLACEMENT_AT_CENTRAL_SERVER: &str = "Keep the key, which may encrypt data. Make the \
                                             identity of this server the admin of the central \
                                             server, set the same new name in \
                                             'aws_kms.clients_key' there and here, reload both, \
                                             and run 'kes identity aws' for each client";

/// Returns the creator of the HMAC key that the key `name` uses, or `None` if the key can't be
/// read. It can differ from the creator of the key itself, because a removed key that was merged
/// into the key may supply the HMAC key.
async fn hmac_creator(store: &dyn KeyStore, name: KeyName<'_>) -> Option<String> {
    if let Some(central) = store.central() {
        let description = central
            .describe_key(name.as_str(), /* with_versions */ false)
            .await
            .ok()?;
        return Some(description.created_by);
    }

    let key = store
        .get_all(name, FIRST_VERSION)
        .await
        .ok()?
        .decode()
        .ok()?;
    Some(key.hmac_created_by().to_owned())
}

/// Creates the keys in `names` that don't exist yet, in order. Logs each created key, so that an
/// operator notices a misconfigured keystore.
///
/// # Errors
///
/// Fails if the keystore has lost all keys, and stops at the first key that can't be created. A
/// removed key with the same name only causes a warning.
pub async fn ensure_keys(
    store: &dyn KeyStore,
    names: &[String],
    settings: &KeyCreationSettings,
) -> Result<(), EnsureKeysError> {
    let names = parse_key_names(names);
    // A sidecar has only the rights of its application, so don't provoke a denied listing.
    let is_sidecar = store.central().is_some_and(KesStore::is_sidecar);
    let inspection = settings.note.inspect(store, &names);
    // A listing doesn't show KV secrets, so check for them separately.
    let was_empty =
        !is_sidecar && inspection.await.map_err(EnsureKeysError::Keystore)? && !store.has_secrets();

    let mut has_created_key = false;
    let mut refused_keys = Vec::new();
    for name in &names {
        match ensure_key(store, *name, settings).await {
            Ok(()) => {
                has_created_key = true;
                tracing::info!("the predefined key '{name}' did not exist and was created");

                let change = OwnChange {
                    route: routes::KEY_CREATE,
                    key: name.as_str(),
                    version: None,
                    cause: "configuration",
                };
                settings.recorder.record(change).await;
            }
            Err(EnsureKeyCause::Store(StoreError::Exists)) => {}
            Err(EnsureKeyCause::Store(
                error @ (StoreError::Deleted { .. }
                | StoreError::Refused(_)
                | StoreError::RejectedByCentral { status: 409, .. }),
            )) => {
                tracing::warn!(
                    "the predefined key '{name}' is not created, and its clients get 404: {error}"
                );
                refused_keys.push(name.to_string());
            }
            Err(cause) => return Err(EnsureKeysError::Creation(name.to_string(), cause)),
        }
    }
    settings.refused_keys.publish(refused_keys);

    if let Some(warning) = clients_key_warning(store, settings).await {
        tracing::warn!("{warning}");
    }

    // Report the new keystore, unless all predefined keys have appeared since the check above.
    // Another cluster node has then created them, and makes the report itself.
    let has_predefined_keys = !names.is_empty();
    if was_empty && (has_created_key || !has_predefined_keys) {
        log_new_keystore(store, has_predefined_keys);
    }

    Ok(())
}

/// Spawns a task that repeats [`ensure_keys`] until it succeeds or `store` is dropped. A cluster
/// node can't wait for that, because the other nodes may be waiting for this node.
pub fn ensure_keys_when_possible(
    gateway: &KeystoreHandle,
    store: &Arc<dyn KeyStore>,
    names: Vec<String>,
    settings: KeyCreationSettings,
) {
    let store = Arc::downgrade(store);
    // The task owns the names, so they stop being pending as soon as it ends.
    let names = Arc::new(names);
    gateway.mark_pending(&names);

    drop(task::spawn(async move {
        let mut last_message = String::new();
        while let Some(store) = store.upgrade()
            && let Err(error) = ensure_keys(&*store, &names, &settings).await
        {
            // Don't keep the keystore alive while waiting.
            drop(store);

            let text = error.to_string();
            if text != last_message {
                tracing::warn!("{text}; will retry");
                last_message = text;
            }

            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }));
}

/// Checks that a reload to the keystore `next` replaces none of the predefined keys `names`.
///
/// # Errors
///
/// [`EnsureKeysError::LastCopy`] if only `cache` has such a key.
pub async fn check_reload(
    cache: &KeyCache,
    next: &dyn KeyStore,
    names: &[String],
) -> Result<(), EnsureKeysError> {
    let checks = parse_key_names(names).into_iter().map(async |name| {
        if cache.has_last_copy(name).await && next.get(name).await.is_err() {
            return Err(EnsureKeysError::LastCopy(name.to_string()));
        }
        Ok(())
    });
    join_all(checks).await.into_iter().collect()
}

/// Reports that `store` was empty, which can mean that its volume is not mounted.
fn log_new_keystore(store: &dyn KeyStore, has_predefined_keys: bool) {
    let description = store.describe();
    // An in-memory keystore has no location, and is always new.
    if description.location.is_empty() {
        return;
    }

    if description.is_cluster() && !has_predefined_keys {
        // Every cluster starts empty, so this is no reason for a warning. The setting `cluster.id`
        // protects a cluster against a missing volume.
        tracing::info!("the keystore is new: there are no keys in {description} yet");
    } else {
        tracing::warn!(
            "the keystore is new: there were no keys in {description}. If the keystore should \
             contain keys, stop the server before it is used, and check that the volume is mounted \
             and the settings are correct"
        );
    }
}

/// Parses the names of the predefined keys, which have already been validated.
pub fn parse_key_names(names: &[String]) -> Vec<KeyName<'_>> {
    names
        .iter()
        .filter_map(|name| KeyName::parse(name))
        .collect()
}

/// Creates the key `name`. Fails with [`StoreError::Exists`] if the key already exists.
async fn ensure_key(
    store: &dyn KeyStore,
    name: KeyName<'_>,
    settings: &KeyCreationSettings,
) -> Result<(), EnsureKeyCause> {
    let created_by = settings.creator_of(name, store.properties().ignores_case);
    let value = KeyVersion::generate_encoded(created_by)?;
    let command = KeyCommand::new(name, Change::Create(value, KeyOrigin::Predefined));

    let creation = async {
        check_name_is_free(store, name, Creator::Configuration).await?;
        settings.note.change(store, &command).await
    };
    let created = tokio::time::timeout(STORE_CALL_TIMEOUT, creation).await;
    match created.map_err(|_elapsed| EnsureKeyCause::NoAnswer)? {
        Ok(_) => {}
        // A central server without a quorum rejects every create, but may still describe a key.
        Err(StoreError::Unavailable { .. })
            if store.central().is_some() && has_current_key(store, name).await.unwrap_or(false) =>
        {
            return Err(StoreError::Exists.into());
        }
        Err(error) => return Err(error.into()),
    }

    if created_by == CLIENTS_KEY_CREATOR && store.describe().is_cluster() {
        let protect = KeyCommand::new(name, Change::Edit(KeyEdit::protection(true)));
        if let Err(error) = store.change(&protect).await {
            tracing::warn!(%error, "failed to protect the key '{name}' against removal");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use keswick_keystore::testing::fault_store::{FaultStore, Operation};
    use keswick_keystore::testing::memory::MemoryStore;
    use tokio::runtime::Handle;

    use super::*;
    use crate::gateway::KeyIsPending;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    fn creator(admin: &str) -> KeyCreationSettings {
        KeyCreationSettings {
            admin: admin.to_owned(),
            clients_key: "clients".to_owned(),
            has_aws_clients: true,
            ..KeyCreationSettings::default()
        }
    }

    #[tokio::test]
    async fn the_warning_about_the_aws_clients_key_depends_on_its_creator() {
        let store = MemoryStore::new();
        let name = KeyName::parse("clients").expect("a name");
        let client = "c".repeat(64);

        for (created_by, is_trusted) in [
            ("admin", true),
            // A server without an admin records this creator.
            ("disabled", true),
            (CLIENTS_KEY_CREATOR, true),
            (client.as_str(), false),
            ("", false),
        ] {
            let value = KeyVersion::generate_encoded(created_by).expect("a value");
            store.create(name, value).await.expect("created");
            let warning = clients_key_warning(&store, &creator("admin")).await;
            assert_eq!(warning.is_none(), is_trusted, "{created_by}: {warning:?}");
            assert!(warning.is_none_or(|warning| warning.contains("Keep the key")));

            let unused = KeyCreationSettings {
                has_aws_clients: false,
                ..creator("admin")
            };
            assert_eq!(clients_key_warning(&store, &unused).await, None);
            store.delete(name).await.expect("deleted");

            // There is no warning after a server has recreated the key.
            ensure_keys(&store, &names(&["clients"]), &creator(&client))
                .await
                .expect("created");
            assert_eq!(clients_key_warning(&store, &creator("other")).await, None);
            store.delete(name).await.expect("deleted");
        }
    }

    #[tokio::test]
    async fn keys_are_created_once() {
        let store = MemoryStore::new();
        let names = names(&["a", "b"]);
        let parsed = parse_key_names(&names);
        ensure_keys(&store, &names[..1], &creator("admin"))
            .await
            .expect("created");
        let first = store.get(parsed[0]).await.expect("a key");
        ensure_keys(&store, &names, &creator("other"))
            .await
            .expect("created");
        assert!(store.get(parsed[0]).await.expect("a key") == first);
        let key = KeyVersion::decode(first.expose()).expect("a key");
        assert_eq!(key.created_by, "admin");
        assert!(key.hmac.is_some());
        let second = store.get(parsed[1]).await.expect("a key");
        assert!(second != first);
    }

    #[tokio::test]
    async fn creation_stops_at_the_first_failure_and_names_the_key() {
        let store = FaultStore::new();
        store.set_failing(true);
        let text = ensure_keys(&*store, &names(&["a", "b"]), &creator("admin"))
            .await
            .expect_err("refused")
            .to_string();
        assert_eq!(
            text,
            "failed to create key 'a': fault: keystore unreachable: injected"
        );
        assert_eq!(store.calls(Operation::Create), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_hangs_is_a_failure() {
        let store = FaultStore::new();
        store.hold(true);
        let failed = ensure_keys(&*store, &names(&["a"]), &creator("admin")).await;
        assert!(matches!(
            failed.expect_err("refused"),
            EnsureKeysError::Creation(_, EnsureKeyCause::NoAnswer)
        ));
    }

    #[tokio::test(start_paused = true)]
    async fn a_predefined_key_is_not_reported_as_absent_before_it_is_created() {
        let faults = FaultStore::new();
        let store = Arc::clone(&faults) as Arc<dyn KeyStore>;
        let gateway = KeystoreHandle::new(Arc::clone(&store), Handle::current());
        let name = |name| KeyName::parse(name).expect("a name");
        let read = async |key| gateway.get_from(gateway.current(), name(key), 1).await;
        faults.set_failing(true);
        let (names, settings) = (vec!["listed".to_owned()], KeyCreationSettings::default());
        ensure_keys_when_possible(&gateway, &store, names, settings);
        tokio::time::sleep(RETRY_INTERVAL / 2).await;
        faults.set_failing(false);
        assert!(matches!(
            read("listed").await,
            Err(StoreError::Unavailable { source, .. }) if source.is::<KeyIsPending>()
        ));
        assert!(matches!(read("other").await, Err(StoreError::NotFound)));

        tokio::time::sleep(RETRY_INTERVAL).await;
        assert!(read("listed").await.is_ok());
        faults.delete(name("listed")).await.expect("deleted");
        assert!(matches!(read("listed").await, Err(StoreError::NotFound)));
    }
}
