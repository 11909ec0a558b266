//! Everything that `kes diagnose --store` has learned about an object store.
//!
//! A [`SkippedCheck`] is the reason why something could not be checked.

use std::collections::BTreeMap;

use crate::counts::BucketScan;
use crate::former_keys::FormerKeys;
use crate::inspection::{ObjectState, SkippedCheck};
use crate::keys::ClusterKey;
use crate::options::RuleKind;
use crate::settings::StoreSettings;
use crate::target::Scope;

/// How many of the objects were read.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// A few objects of each bucket were read.
    Sample,
    /// The scan of all objects has run to its end. A bucket may still have been checked only in
    /// part.
    All,
    /// The user has stopped the command.
    Interrupted,
    /// The scan has stopped because of this outage.
    Abandoned(SkippedCheck),
}

/// What `--add-rules` has done with a bucket that had no encryption rule.
pub(crate) enum RuleAddition {
    /// The bucket has a rule now.
    Done,
    /// The default key is unknown, or a check of the keys has not passed.
    KeysNotPassed,
    /// The bucket is replicated.
    Replicated,
    /// The store has not said whether the bucket is replicated.
    ReplicationUnknown(SkippedCheck),
    Failed(SkippedCheck),
}

/// Everything that is known about a store.
pub(crate) struct StoreReport {
    /// URL of the store.
    pub(crate) address: String,
    /// Whether the store's certificate was accepted without verification.
    pub(crate) is_unverified: bool,
    pub(crate) scope: Scope,
    pub(crate) settings: StoreSettings,
    pub(crate) buckets: Vec<BucketScan>,
    pub(crate) coverage: Coverage,
    /// Whether the scan keeps its progress in the file of `--resume`.
    pub(crate) is_resumable: bool,
    /// When the first run began, in RFC 3339 format. It is `None` unless this run continues a scan.
    pub(crate) continued_from: Option<String>,
    /// The encryption keys that the store's settings or its unreadable objects name, with their
    /// state in the cluster.
    pub(crate) cluster_keys: BTreeMap<String, ClusterKey>,
    /// Disabled and removed keys that may once have been MinIO's default key.
    pub(crate) former_keys: FormerKeys,
    /// Whether the key server can protect keys against removal.
    pub(crate) can_protect_keys: bool,
    /// The results of `--add-rules`, by the name of the bucket.
    pub(crate) rule_additions: BTreeMap<String, RuleAddition>,
}

impl StoreReport {
    /// Returns whether a later run may read objects that this scan has not reached.
    pub(crate) fn is_unfinished(&self) -> bool {
        let has_temporary_gap = self
            .buckets
            .iter()
            .any(|bucket| bucket.gap.as_ref().is_some_and(SkippedCheck::is_temporary));
        // Without the list of buckets, this run has not read any object.
        let lacks_buckets = self.settings.bucket_gap.is_some();
        self.coverage != Coverage::All || lacks_buckets || has_temporary_gap
    }

    /// Returns SSE-S3 if objects of `bucket` use it already, and otherwise SSE-KMS.
    pub(crate) fn fitting_rule(&self, bucket: &str) -> RuleKind {
        // The store names no key for an object with SSE-S3.
        let has_sse_s3 = self.buckets.iter().any(|scan| {
            scan.name == bucket && scan.groups.contains_key(&ObjectState::Encrypted(None))
        });
        if has_sse_s3 {
            RuleKind::S3
        } else {
            RuleKind::Kms
        }
    }

    /// Returns the steps that make old objects of `key` readable, or `None` if the key is unknown
    /// or the cluster shows no problem with it.
    pub(crate) fn repair_of_objects(&self, key: Option<&str>) -> Option<String> {
        self.cluster_keys.get(key?)?.repair_of_objects(key?)
    }
}

#[cfg(test)]
impl StoreReport {
    /// Returns the report about a MinIO without faults or buckets, whose log was skipped.
    pub(crate) fn of_healthy_minio() -> Self {
        use crate::inspection::{KeyServer, KmsStatus};

        use super::settings::KeyTest;
        use keswick_client::concurrent_reads::keys::KeystoreThrottle;

        let name = || "minio-default".to_owned();
        let default_key = ClusterKey::protected(&name(), /* has_removed_key */ false);
        Self {
            address: "https://store".to_owned(),
            is_unverified: false,
            scope: Scope {
                alias: "store".to_owned(),
                bucket: None,
                prefix: String::new(),
            },
            settings: StoreSettings {
                kms: Ok(KmsStatus::Configured(KeyServer {
                    default_key: name(),
                    endpoints: [("https://sidecar".to_owned(), true)].into(),
                    is_static: false,
                })),
                logs: None,
                bucket_gap: None,
                rules: BTreeMap::new(),
                key_tests: [(name(), KeyTest::Usable)].into(),
                throttle: KeystoreThrottle::default(),
            },
            buckets: Vec::new(),
            coverage: Coverage::Sample,
            is_resumable: false,
            continued_from: None,
            cluster_keys: [(name(), default_key)].into(),
            former_keys: FormerKeys::default(),
            can_protect_keys: true,
            rule_additions: BTreeMap::new(),
        }
    }
}
