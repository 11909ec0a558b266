//! Runs the steps of a check.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use keswick_base::clock::Timestamp;
use keswick_base::os::files::FileError;
use keswick_client::{Client, Progress};
use keswick_http_client::Roots;

use crate::counts::{BucketScan, ObjectGroup};
use crate::error::{CheckError, store_flag_error};
use crate::first_use::DefaultKey;
use crate::former_keys::FormerKeys;
use crate::inspection::{InspectedStore, KmsStatus, ObjectState, Obstacle, SkippedCheck};
use crate::journal::{Journal, ScanHeader};
use crate::keys::ClusterKey;
use crate::options::Options;
use crate::problem_file::ProblemFile;
use crate::report::{Coverage, StoreReport};
use crate::result::CheckResult;
use crate::scan::{Scanner, Stop};
use crate::settings::StoreSettings;
use crate::target::{self, Scope};
use crate::{findings, keys, new_rules, outages};

/// Number of concurrent requests in addition to the reads of objects: one for a listing or the log,
/// and the probes after a failure.
const OTHER_REQUESTS: usize = 1 + outages::PARALLEL_PROBES;

/// A check of one store that has not begun.
pub struct StoreCheck<'a> {
    store: InspectedStore,
    scope: Scope,
    /// Whether the store's certificate is accepted without verification.
    is_insecure: bool,
    options: Options<'a>,
}

impl<'a> StoreCheck<'a> {
    /// Prepares to examine the store that `text` names. `variables` reads the environment.
    ///
    /// # Errors
    ///
    /// [`CheckError`] if the address or the credentials of the store are missing or invalid.
    pub fn new(
        text: &str,
        variables: &dyn Fn(&str) -> Option<String>,
        options: Options<'a>,
    ) -> Result<Self, CheckError> {
        let (access, scope) = target::parse(text, variables)?;
        if options.add_rules && !scope.prefix.is_empty() {
            return Err(store_flag_error(
                "a rule applies to a whole bucket, so '--add-rules' takes no prefix",
            ));
        }

        let is_insecure = access.roots == Roots::Unverified;
        let store = InspectedStore::new(access, options.parallel + OTHER_REQUESTS)
            .map_err(|error| store_flag_error(&error.to_string()))?;
        Ok(Self {
            store,
            scope,
            is_insecure,
            options,
        })
    }

    /// Examines the store, and its keys at the servers of `client`. A scan of all objects calls
    /// `listen_for_stop` when it begins, and ends early if the returned future completes.
    ///
    /// # Errors
    ///
    /// The error of `listen_for_stop`, or [`CheckError`] if a file of the options is unusable.
    pub async fn run<S: Future<Output = ()>, E: From<CheckError> + From<FileError>>(
        self,
        client: &Client,
        listen_for_stop: impl FnOnce() -> Result<S, E>,
    ) -> Result<CheckResult, E> {
        let Self {
            store,
            scope,
            is_insecure,
            options,
        } = self;
        let options = &options;
        if options.out.is_some() && options.out == options.resume {
            return Err(store_flag_error("'--out' and '--resume' need different files").into());
        }
        let problem_file = options.out.map(ProblemFile::create).transpose()?;

        // The first request, for the status of the store's key server, also tests the connection.
        // Any other error of it becomes part of the settings, and is reported with the findings.
        let mut settings = match store.kms_status().await {
            Err(gap) if matches!(gap.obstacle, Obstacle::Unreachable | Obstacle::Tls) => {
                return Ok(CheckResult {
                    checklist: findings::unreachable(&gap),
                    report: None,
                    finished_journal: None,
                });
            }
            kms => Box::pin(StoreSettings::read(&store, client, &scope, kms, options)).await,
        };

        // Look up the store's current and former keys in the cluster.
        let (mut cluster_keys, cluster_stores_keys) = tokio::join!(
            keys::look_up(client, settings.keys().into_keys().collect()),
            cluster_stores_keys(client)
        );
        // Former default keys only matter if they are disabled or removed. A cluster with an
        // external keystore has no such keys, except for removed ones that a migration has left.
        let former_keys = if cluster_stores_keys {
            Box::pin(FormerKeys::find(client, &settings, options.notify)).await
        } else {
            FormerKeys::default()
        };

        let default_key = DefaultKey::of(&settings, &cluster_keys);
        let mut first_use = default_key.as_ref().map(DefaultKey::first_use);
        if let Some(key) = default_key.filter(|_| options.add_rules) {
            let recording = Box::pin(key.record_start(&store, &settings, client));
            first_use = recording.await.or(first_use);
        }
        let scanner = Scanner::new(
            &store,
            &settings,
            &scope.prefix,
            first_use,
            options,
            problem_file,
        );
        let mut journal = options.resume.map(Journal::open).transpose()?;
        let header = scan_header(&store, &scope, &cluster_keys, options);
        // Pass the results of earlier runs to the scanner. `continued_from` is the time at which
        // the first of these runs began, or `None` for a new scan.
        let continued_from = match &mut journal {
            Some(journal) => journal.replay(&header, |page| scanner.adopt(page))?,
            None => None,
        };
        let stop_signal = options.all_objects.then(listen_for_stop).transpose()?;
        let coverage = Box::pin(read_objects(
            &scanner,
            journal.as_mut(),
            stop_signal,
            client.progress(),
        ))
        .await?;

        // The scan is over, so take its results out of the scanner.
        let problem_file = scanner.problem_file.map(RefCell::into_inner);
        let mut buckets: Vec<_> = scanner
            .buckets
            .into_iter()
            .map(RefCell::into_inner)
            .collect();

        // Send no more requests after Ctrl-C. The caller has received that signal too. At the next
        // wait, it would end the command without a report.
        if coverage != Coverage::Interrupted {
            Box::pin(follow_up_on_problems(
                &store,
                client,
                &mut buckets,
                &mut cluster_keys,
            ))
            .await;
        }
        correct_mistaken_product(&mut settings, &store);

        let mut report = StoreReport {
            address: store.url().to_owned(),
            is_unverified: is_insecure && store.url().starts_with("https:"),
            scope,
            settings,
            buckets,
            coverage,
            is_resumable: journal.is_some(),
            continued_from,
            cluster_keys,
            former_keys,
            can_protect_keys: cluster_stores_keys,
            rule_additions: BTreeMap::new(),
        };
        if options.add_rules {
            Box::pin(new_rules::add(&store, &mut report, options)).await;
        }
        Ok(conclude(report, problem_file, journal)?)
    }
}

/// Gathers details about the problems that the scan has found in `buckets`. Adds the keys of
/// unreadable objects to `cluster_keys`.
async fn follow_up_on_problems(
    store: &InspectedStore,
    client: &Client,
    buckets: &mut [BucketScan],
    cluster_keys: &mut BTreeMap<String, ClusterKey>,
) {
    drop_obsolete_replication_failures(store, buckets).await;

    let mut names = keys_of_unreadable_objects(buckets);
    names.retain(|name| !cluster_keys.contains_key(*name));
    cluster_keys.extend(keys::look_up(client, names).await);
    keys::add_refused_versions(client, cluster_keys).await;
}

/// Turns `settings.kms` into a `SkippedCheck` if it says that the store is another product, but
/// later responses have shown that it is MinIO. The request for the status has then missed MinIO's
/// API, for example because a proxy has sent it to the web console.
fn correct_mistaken_product(settings: &mut StoreSettings, store: &InspectedStore) {
    if settings.kms == Ok(KmsStatus::OtherStore) && store.is_known_as_minio() {
        let cause = "the store is MinIO, but the request has not reached its routes below /minio/";
        settings.kms = Err(SkippedCheck::new(Obstacle::Console, cause));
    }
}

/// Completes the file of `--out`, and evaluates the `report`.
fn conclude(
    report: StoreReport,
    problem_file: Option<ProblemFile>,
    journal: Option<Journal>,
) -> Result<CheckResult, FileError> {
    // If a later run will continue this scan, keep the journal and write no file for `--out`. The
    // run that ends the scan writes the problems of all runs.
    let will_continue = report.is_resumable && report.is_unfinished();
    if let Some(problem_file) = problem_file
        && !will_continue
    {
        problem_file.finish()?;
    }

    Ok(CheckResult {
        checklist: findings::checklist(&report),
        report: Some(report),
        finished_journal: journal.filter(|_| !will_continue),
    })
}

/// Returns whether the server belongs to a cluster that stores its keys itself. Only such a cluster
/// can protect keys against removal. Assumes `true` if the request fails, unless the server lacks
/// the route, as MinIO KES does.
async fn cluster_stores_keys(client: &Client) -> bool {
    match client.survey_any().await {
        Ok(survey) => survey.server.cluster.is_some() && survey.server.keystore.is_none(),
        Err(error) => error.status() != Some(404),
    }
}

/// Describes this scan for the file of `--resume`.
fn scan_header(
    store: &InspectedStore,
    scope: &Scope,
    keys: &BTreeMap<String, ClusterKey>,
    options: &Options<'_>,
) -> ScanHeader {
    let bucket = scope.bucket.as_deref().unwrap_or_default();
    let keys = keys
        .iter()
        .filter_map(|(name, key)| Some((name.clone(), key.version_states()?)));

    ScanHeader {
        scanned: match &*scope.prefix {
            "" => format!("{}/{bucket}", store.url()),
            prefix => format!("{}/{bucket}/{prefix}", store.url()),
        },
        reads_tiers: options.read_tiers,
        began_at: Timestamp::from_seconds(Timestamp::now().seconds).to_rfc3339(),
        keys: keys.collect(),
    }
}

/// Reads all objects until `stop_signal` or a long outage stops the scan. Without a `stop_signal`,
/// reads a sample.
async fn read_objects(
    scanner: &Scanner<'_>,
    journal: Option<&mut Journal>,
    stop_signal: Option<impl Future<Output = ()>>,
    progress: Progress,
) -> Result<Coverage, FileError> {
    let reading = Box::pin(async {
        match stop_signal {
            None => scanner.read_samples().await.map(|()| Coverage::Sample),
            Some(stop_signal) => tokio::select! {
                biased;
                () = stop_signal => Ok(Coverage::Interrupted),
                read = scanner.read_all(journal) => read.map(|()| Coverage::All),
            },
        }
    });

    let count = || format!(", {} objects", scanner.progress.get());
    match progress.during("Reading", count, reading).await {
        Ok(coverage) => Ok(coverage),
        Err(Stop::Outage(gap)) => Ok(Coverage::Abandoned(gap)),
        Err(Stop::File(error)) => Err(error),
    }
}

/// Drops the failed replications of buckets that are no longer replicated. Their objects keep the
/// status of a failed replication for good, although there is nothing to repair.
async fn drop_obsolete_replication_failures(store: &InspectedStore, buckets: &mut [BucketScan]) {
    for bucket in buckets {
        if bucket.unreplicated.count > 0 && store.is_replicated(&bucket.name).await == Ok(false) {
            bucket.unreplicated = ObjectGroup::default();
        }
    }
}

fn keys_of_unreadable_objects(buckets: &[BucketScan]) -> BTreeSet<&str> {
    buckets
        .iter()
        .flat_map(|bucket| bucket.groups.keys())
        .filter_map(|state| match state {
            ObjectState::Unreadable { key, .. } => key.as_deref(),
            _ => None,
        })
        .collect()
}
