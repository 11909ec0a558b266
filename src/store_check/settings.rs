//! Reads the settings of an object store: its key server, the encryption rules of its buckets, its
//! keys and its log.

use std::collections::BTreeMap;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use keswick_client::Client;
use keswick_client::concurrent_reads::keys::KeystoreThrottle;

use crate::inspection::{BucketRule, InspectedStore, KeyServer, KmsStatus, SkippedCheck};
use crate::log::{self, Logs};
use crate::options::Options;
use crate::target::Scope;

/// The result of letting MinIO try one of its keys.
pub(crate) enum KeyTest {
    Usable,
    /// MinIO can't use the key, for this reason.
    Unusable(String),
    /// The request for the test has failed.
    NotChecked(SkippedCheck),
}

impl KeyTest {
    async fn run(store: &InspectedStore, name: &str) -> Self {
        match store.key_problem(name).await {
            Ok(None) => Self::Usable,
            Ok(Some(problem)) => Self::Unusable(problem),
            Err(gap) => Self::NotChecked(gap),
        }
    }
}

/// The settings of a store.
pub(crate) struct StoreSettings {
    /// What the store reports about its key server (KMS).
    pub(crate) kms: Result<KmsStatus, SkippedCheck>,
    /// MinIO's logs, or `None` if the user skips them or no key server is known.
    pub(crate) logs: Option<Logs>,
    /// Why the buckets are unknown, if they are.
    pub(crate) bucket_gap: Option<SkippedCheck>,
    /// The rule of each bucket, by the name of the bucket.
    pub(crate) rules: BTreeMap<String, Result<BucketRule, SkippedCheck>>,
    /// Test result for MinIO's default key, and for each key of a rule.
    pub(crate) key_tests: BTreeMap<String, KeyTest>,
    /// Limits how many key tests, buckets and reads with new keys start each second.
    pub(crate) throttle: KeystoreThrottle,
}

impl StoreSettings {
    /// Reads the rules of the buckets in `scope`. Also reads the log of a MinIO with a key server,
    /// and lets it try its keys.
    pub(crate) async fn read(
        store: &InspectedStore,
        client: &Client,
        scope: &Scope,
        kms: Result<KmsStatus, SkippedCheck>,
        options: &Options<'_>,
    ) -> Self {
        let buckets = match &scope.bucket {
            Some(name) => Ok(vec![name.clone()]),
            None => store.buckets().await,
        };
        let rules = stream::iter(buckets.iter().flatten())
            .map(|name| async move { (name.clone(), store.rule(name).await) });

        let has_kms = matches!(kms, Ok(KmsStatus::Configured(_)));
        let logs = async {
            if has_kms && !options.skip_log {
                Some(log::read(store).await)
            } else {
                None
            }
        };
        let (rules, logs) = tokio::join!(rules.buffer_unordered(options.parallel).collect(), logs);

        let mut settings = Self {
            kms,
            logs,
            bucket_gap: buckets.err(),
            rules,
            key_tests: BTreeMap::new(),
            throttle: KeystoreThrottle::default(),
        };
        if has_kms {
            // Each object can name a key of its own.
            let key_count = if options.all_objects {
                usize::MAX
            } else {
                settings.keys().len()
            };
            let throttle = KeystoreThrottle::new(client, key_count).await;
            settings.throttle = throttle;
            settings.key_tests = stream::iter(settings.keys().into_keys())
                .then(|name| throttle.wait().map(move |()| name))
                .map(|name| async move { (name.to_owned(), KeyTest::run(store, name).await) })
                .buffer_unordered(options.parallel)
                .collect()
                .await;
        }
        settings
    }

    /// Returns MinIO's key server, or `None` if the store has not described one.
    pub(crate) fn key_server(&self) -> Option<&KeyServer> {
        match &self.kms {
            Ok(KmsStatus::Configured(server)) => Some(server),
            _ => None,
        }
    }

    pub(crate) fn default_key(&self) -> Option<&str> {
        self.key_server().map(|server| &*server.default_key)
    }

    /// Returns a key that MinIO has used successfully, preferably its default key.
    pub(crate) fn working_key(&self) -> Option<&str> {
        let others = self.key_tests.keys().map(String::as_str);
        self.default_key()
            .into_iter()
            .chain(others)
            .find(|name| matches!(self.key_tests.get(*name), Some(KeyTest::Usable)))
    }

    /// Returns whether MinIO reaches no key server, so that its errors say nothing about its keys.
    /// A successful test of a key overrides a status that reports the key server as offline.
    pub(crate) fn is_kms_down(&self) -> bool {
        is_offline(&self.kms) && self.working_key().is_none()
    }

    /// Returns whether the store may use keys that [`Self::keys`] lacks.
    pub(crate) fn may_have_unknown_keys(&self) -> bool {
        matches!(self.kms, Err(_) | Ok(KmsStatus::Failing(_)))
            || self.bucket_gap.is_some()
            || self.rules.values().any(Result::is_err)
    }

    /// Returns the default key and the keys of the rules, each with a description of its purpose.
    pub(crate) fn keys(&self) -> BTreeMap<&str, String> {
        let rule_keys = self.rules.iter().filter_map(|(bucket, rule)| match rule {
            Ok(BucketRule::Key(name)) => Some((&**name, format!("the key of the bucket {bucket}"))),
            _ => None,
        });
        let default_key = self
            .default_key()
            .map(|name| (name, "the default key".to_owned()));
        // If a rule also names the default key, the later entry wins.
        rule_keys.chain(default_key).collect()
    }
}

/// Returns whether MinIO reports that no address of its key server responds to a status request.
pub(crate) fn is_offline(kms: &Result<KmsStatus, SkippedCheck>) -> bool {
    match kms {
        Ok(KmsStatus::Configured(KeyServer { endpoints, .. })) => {
            !endpoints.is_empty() && !endpoints.values().any(|is_online| *is_online)
        }
        Ok(KmsStatus::Failing(_)) => true,
        Ok(KmsStatus::OtherStore | KmsStatus::NotConfigured) | Err(_) => false,
    }
}
