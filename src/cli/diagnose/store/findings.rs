//! Derives findings from what a store and the cluster have reported. Performs no I/O.

use std::collections::BTreeMap;
use std::fmt::Display;

use keswick_base::os::system;
use keswick_diagnosis::Severity::{Critical, Note, Warning};
use keswick_diagnosis::{Finding, Severity};
use keswick_http_client::RemoteError;
use keswick_providers::aws::inspection::{BucketRule, KmsStatus, ObjectState};

use super::keys::ClusterKey;
use super::scan::{BucketScan, SAMPLE_ENTRIES};
use super::target::Scope;

const CHECK_ACCESS: &str =
    "correct the cause, and repeat the command; see 'Rights' in repair/stores.md";

const FIND_CAUSE: &str = "run 'kes diagnose', which shows the requests that the cluster refuses. \
                          Bring back a lost key or version with 'kes cluster snapshot merge'; see \
                          'Unreadable objects' in repair/stores.md";

/// How many of the objects were read.
#[derive(Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Coverage {
    Sample,
    All,
    /// The user has stopped the command.
    Interrupted,
}

/// The settings of a store.
pub(super) struct StoreSettings {
    pub(super) kms: Result<KmsStatus, RemoteError>,
    /// The message with which MinIO has logged a start without its configuration or users, if any.
    pub(super) start_failure: Result<Option<&'static str>, RemoteError>,
    /// Why the buckets are unknown, if they are.
    pub(super) bucket_error: Option<RemoteError>,
    pub(super) rules: BTreeMap<String, Result<BucketRule, RemoteError>>,
    /// For MinIO's default key and the keys of its rules, why it can't use them.
    pub(super) key_problems: BTreeMap<String, Result<Option<String>, RemoteError>>,
}

impl StoreSettings {
    pub(super) fn default_key(&self) -> Option<&str> {
        match &self.kms {
            Ok(KmsStatus::Configured { default_key, .. }) => Some(default_key),
            _ => None,
        }
    }

    /// Returns whether MinIO reaches no key server, so that its errors say nothing about its keys.
    fn is_kms_down(&self) -> bool {
        match &self.kms {
            Ok(KmsStatus::Configured { endpoints, .. }) => {
                !endpoints.is_empty() && !endpoints.values().any(|is_online| *is_online)
            }
            Ok(KmsStatus::Failing(_)) => true,
            Ok(KmsStatus::OtherStore | KmsStatus::NotConfigured) | Err(_) => false,
        }
    }

    /// Returns the default key and the keys of the rules, each with a description of its purpose.
    pub(super) fn keys(&self) -> BTreeMap<&str, String> {
        let of_rules = self.rules.iter().filter_map(|(bucket, rule)| match rule {
            Ok(BucketRule::Key(name)) => Some((&**name, format!("the key of the bucket {bucket}"))),
            _ => None,
        });
        let default = self
            .default_key()
            .map(|name| (name, "the default key".to_owned()));
        of_rules.chain(default).collect()
    }
}

/// Everything that is known about a store.
pub(super) struct StoreReport {
    pub(super) scope: Scope,
    pub(super) settings: StoreSettings,
    pub(super) buckets: Vec<BucketScan>,
    pub(super) coverage: Coverage,
    /// The keys of the settings and of unreadable objects, by name.
    pub(super) cluster_keys: BTreeMap<String, ClusterKey>,
    /// Whether the server can protect keys against removal.
    pub(super) can_protect_keys: bool,
}

/// Returns the finding for a check that could not be made.
fn not_checked(what: &str, cause: impl Display) -> Finding {
    Finding::new(
        Warning,
        "store_not_checked",
        format!("could not check {what}: {cause}"),
        CHECK_ACCESS,
    )
}

/// Returns the finding for a store that doesn't respond.
pub(super) fn unreachable(error: &RemoteError) -> Finding {
    let action = "check the address of the store, and that it runs. Its certificate must be \
                  trusted by mc, or be in AWS_CA_BUNDLE";
    Finding::new(Critical, "store_unreachable", error.to_string(), action)
}

fn in_bucket(name: &str, finding: Finding) -> Finding {
    Finding {
        bucket: Some(name.to_owned()),
        ..finding
    }
}

fn about_key(name: Option<&str>, finding: Finding) -> Finding {
    Finding {
        keys: name.map(str::to_owned).into_iter().collect(),
        ..finding
    }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl StoreReport {
    pub(super) fn findings(&self) -> Vec<Finding> {
        let mut findings = self.key_server();
        findings.extend(self.configuration());
        for (name, purpose) in self.settings.keys() {
            let of_key = self.key(name, &purpose).into_iter();
            findings.extend(of_key.map(|finding| about_key(Some(name), finding)));
        }

        let bucket_error = self.settings.bucket_error.as_ref();
        findings.extend(bucket_error.map(|error| not_checked("any bucket", error)));
        for bucket in &self.buckets {
            let of_bucket = self.rule(&bucket.name).into_iter();
            let of_bucket = of_bucket
                .chain(self.listing(bucket))
                .chain(self.objects(bucket));
            findings.extend(of_bucket.map(|finding| in_bucket(&bucket.name, finding)));
        }

        findings.push(self.summary());
        findings
    }

    fn key_server(&self) -> Vec<Finding> {
        let offline = |severity, message: String| {
            let action = "check that the sidecar and the nodes run; see 'When a node fails' in \
                          deploy/minio.md";
            Finding::new(severity, "store_kms_unreachable", message, action)
        };

        let (default_key, endpoints) = match &self.settings.kms {
            Ok(KmsStatus::Configured {
                default_key,
                endpoints,
            }) => (default_key, endpoints),
            Ok(KmsStatus::OtherStore) => return Vec::new(),
            Ok(KmsStatus::NotConfigured) => {
                let message = "MinIO has no key server, so it encrypts nothing";
                let action = "run 'kes access grant NAME --preset object-store --sidecar', install \
                              its files, and restart MinIO; see deploy/minio.md";
                return vec![Finding::new(Critical, "store_without_kms", message, action)];
            }
            Ok(KmsStatus::Failing(error)) => {
                return vec![offline(Critical, format!("MinIO has failed to {error}"))];
            }
            Err(error) => return vec![not_checked("MinIO's key server, keys and log", error)],
        };

        let all = Vec::from_iter(endpoints.keys().map(String::as_str));
        let message = format!("MinIO uses the key server at {}", all.join(", "));
        let action =
            "check that this is the cluster or its sidecar: equal key names do not prove it";
        let mut findings = vec![about_key(
            Some(default_key),
            Finding::new(Note, "store_kms", message, action),
        )];

        let down = Vec::from_iter(all.iter().copied().filter(|url| !endpoints[*url]));
        if !down.is_empty() {
            let severity = Severity::critical_if(down.len() == all.len());
            let message = format!("MinIO cannot reach its key server at {}", down.join(", "));
            findings.push(offline(severity, message));
        }
        findings
    }

    fn configuration(&self) -> Option<Finding> {
        match &self.settings.start_failure {
            Ok(None) => None,
            Ok(Some(logged)) => {
                let message = format!(
                    "MinIO has logged '{logged}': it may run without users or settings, and store \
                     new objects in plain text"
                );
                let action = self.repair_of_objects(self.settings.default_key()).unwrap_or_else(|| {
                    "restart MinIO. If the message returns, bring back its former default key or \
                     version; see 'After a repair, restart MinIO' in deploy/minio.md"
                        .to_owned()
                });
                Some(Finding::new(
                    Critical,
                    "store_config_unreadable",
                    message,
                    action,
                ))
            }
            Err(error) => Some(not_checked("MinIO's log", error)),
        }
    }

    fn key(&self, name: &str, purpose: &str) -> Vec<Finding> {
        let Some(in_cluster) = self.cluster_keys.get(name) else {
            return Vec::new();
        };
        let unusable = |message: String| {
            let action = in_cluster.repair_of_key(name).unwrap_or_else(|| {
                "run 'kes diagnose'. If it shows a denial, add the key to '--keys' of 'kes access \
                 grant', and restart the store"
                    .to_owned()
            });
            Finding::new(Critical, "store_key_unusable", message, action)
        };

        let in_store = self
            .settings
            .key_problems
            .get(name)
            .filter(|_| !self.settings.is_kms_down());
        let mut findings = Vec::from_iter(match in_store {
            Some(Ok(Some(problem))) => {
                Some(unusable(format!("MinIO cannot use {purpose}: {problem}")))
            }
            Some(Err(error)) => Some(not_checked(&format!("that MinIO can use {purpose}"), error)),
            Some(Ok(None)) | None => None,
        });
        let is_reported = matches!(in_store, Some(Ok(Some(_))));
        let is_default = self.settings.default_key() == Some(name);

        findings.extend(match &in_cluster.current {
            Err(error) => Some(not_checked(
                &format!("that this cluster has {purpose}"),
                error,
            )),
            Ok(None) => {
                let action = match in_store {
                    Some(Ok(None)) => "the store uses another key server: check its address, and \
                                       KES_SERVER"
                        .to_owned(),
                    _ => in_cluster.repair_of_key(name).unwrap_or_default(),
                };
                let message = format!("this cluster lacks {purpose}");
                Some(Finding::new(Critical, "store_key_missing", message, action))
            }
            Ok(Some(key)) if key.state == "disabled" && !is_reported => {
                Some(unusable(format!("{purpose} is disabled")))
            }
            Ok(Some(key)) if is_default && self.can_protect_keys && !key.deletion_protected => {
                let message = "the default key is not protected against removal";
                let action = format!("run 'kes key edit --deletion-allowed false {name}'");
                Some(Finding::new(
                    Warning,
                    "store_key_unprotected",
                    message,
                    action,
                ))
            }
            Ok(Some(_)) => None,
        });
        findings
    }

    fn rule(&self, bucket: &str) -> Option<Finding> {
        match self.settings.rules.get(bucket)? {
            Ok(BucketRule::None) => {
                let message = "the bucket has no encryption rule, so it can get plain text";
                let action = format!(
                    "run: mc encrypt set sse-kms {} {}",
                    system::SHELL.word(self.settings.default_key().unwrap_or("KEY")),
                    system::SHELL.word(&format!("{}/{bucket}", self.scope.alias))
                );
                Some(Finding::new(
                    Warning,
                    "bucket_without_rule",
                    message,
                    action,
                ))
            }
            Ok(BucketRule::DefaultKey | BucketRule::Key(_)) => None,
            Err(error) => Some(not_checked("the encryption rule", error)),
        }
    }

    fn listing(&self, bucket: &BucketScan) -> Option<Finding> {
        let Some(failure) = &bucket.listing_error else {
            // A mistyped prefix must not pass.
            let finds_nothing =
                bucket.has_ended && bucket.count() == 0 && !self.scope.prefix.is_empty();
            return finds_nothing
                .then(|| not_checked("any object", "none was found with this prefix"));
        };

        let what = match bucket.count() {
            0 => "the objects".to_owned(),
            count => format!("the objects after the first {count}"),
        };
        Some(match failure.has_unreadable_object {
            true => {
                let message = format!("an unreadable object hides {what}: {}", failure.error);
                self.unreadable(None, message)
            }
            false => not_checked(&what, &failure.error),
        })
    }

    fn objects<'a>(&'a self, bucket: &'a BucketScan) -> impl Iterator<Item = Finding> + 'a {
        let total = match self.coverage {
            Coverage::Sample => format!("a sample of {}", counted(bucket.count(), "object")),
            Coverage::All | Coverage::Interrupted => counted(bucket.count(), "object"),
        };

        bucket.groups.iter().filter_map(move |(state, group)| {
            let share = format!("{} of {total}", group.count);
            let finding = match state {
                ObjectState::Plain => {
                    let message = format!("plain text in {share}");
                    let action = "copy them onto themselves, and delete plain old versions once \
                                  you no longer need them; see 'Encrypt old objects' in \
                                  deploy/minio.md";
                    Finding::new(Critical, "plain_objects", message, action)
                }
                ObjectState::Unreadable { key, cause } => {
                    self.unreadable(key.as_deref(), format!("cannot read {share}: {cause}"))
                }
                ObjectState::NotChecked(cause) => not_checked(&share, cause),
                ObjectState::Encrypted(_) | ObjectState::CustomerKey | ObjectState::Empty => {
                    return None;
                }
            };
            Some(Finding {
                objects: group.examples.clone(),
                ..finding
            })
        })
    }

    /// Returns the finding for objects that need `key`, or else probably the default key.
    fn unreadable(&self, key: Option<&str>, message: String) -> Finding {
        let action = match self.settings.kms {
            Ok(KmsStatus::NotConfigured) => Some("give MinIO its key server again".to_owned()),
            _ if self.settings.is_kms_down() => {
                Some("let MinIO reach its key server again, and repeat the command".to_owned())
            }
            _ => self.repair_of_objects(key.or(self.settings.default_key())),
        };
        let action = action.unwrap_or_else(|| FIND_CAUSE.to_owned());
        about_key(
            key,
            Finding::new(Critical, "unreadable_objects", message, action),
        )
    }

    fn repair_of_objects(&self, key: Option<&str>) -> Option<String> {
        self.cluster_keys.get(key?)?.repair_of_objects(key?)
    }

    /// Returns the finding that says which objects were read.
    fn summary(&self) -> Finding {
        let objects = counted(self.buckets.iter().map(BucketScan::count).sum(), "object");
        let buckets = counted(self.buckets.len() as u64, "bucket");
        let (severity, code, message, action) = match self.coverage {
            Coverage::Sample => (
                Note,
                "store_coverage",
                format!(
                    "checked only a sample: {objects} in {buckets}, from the first \
                     {SAMPLE_ENTRIES} of each"
                ),
                "add '--all-objects' to read every version of every object",
            ),
            Coverage::All => (
                Note,
                "store_coverage",
                format!("found {objects} in {buckets}, counting each version"),
                "check that no bucket is missing: a store lists only what the credentials may see",
            ),
            Coverage::Interrupted => {
                let ended = self
                    .buckets
                    .iter()
                    .filter(|bucket| bucket.has_ended)
                    .count();
                (
                    Warning,
                    "store_not_checked",
                    format!("interrupted after {objects}; {ended} of {buckets} were finished"),
                    "repeat the command for the other buckets",
                )
            }
        };
        Finding::new(severity, code, message, action)
    }
}
