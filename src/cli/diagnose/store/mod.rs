//! `kes diagnose --store`: checks whether the objects of an object store, such as MinIO, are
//! encrypted and readable.
//!
//! [`run`] goes through these steps:
//!
//! 1. `target` finds the store's address and credentials.
//! 2. `settings` reads the store's key server, bucket rules and log.
//! 3. `keys` and `former_keys` look up the store's keys in the cluster. These include its former
//!    *default keys*, with which MinIO has encrypted its own settings in the past.
//! 4. `scan` reads a sample of the objects, or all of them. With `--resume`, `journal` records the
//!    progress.
//! 5. `findings` evaluates the resulting `report`, and gives each part of the `checklist` a result.
//!
//! A [`Gap`] is the reason why something could not be checked. The requests to the store are in
//! `providers::aws::inspection`.

mod bucket_findings;
mod checklist;
mod counts;
mod findings;
mod former_keys;
mod journal;
mod key_findings;
mod keys;
mod log;
mod mc;
mod outages;
mod output;
mod problem_file;
mod report;
mod scan;
mod settings;
mod target;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use keswick_base::clock::Timestamp;
use keswick_client::Client;
use keswick_config::env::process_variable;
use keswick_http_client::Roots;
use keswick_providers::aws::inspection::{Gap, InspectedStore, KmsStatus, ObjectState, Obstacle};

use self::counts::{BucketScan, ObjectGroup};
use self::former_keys::FormerKeys;
use self::journal::{Journal, ScanHeader};
use self::keys::ClusterKey;
use self::problem_file::ProblemFile;
use self::report::{Coverage, StoreReport};
use self::scan::{Scanner, Stop};
use self::settings::StoreSettings;
use self::target::Scope;
use super::args::DiagnoseArgs;
use crate::connect;
use crate::failure::Failure;
use crate::signals::stop_signal;
use crate::terminal::progress::with_progress_details;

/// Number of concurrent requests in addition to the reads of objects: one for a listing or the log,
/// and the probes after a failure.
const OTHER_REQUESTS: usize = 1 + outages::PARALLEL_PROBES;

/// Examines the store that `text` names, and prints the findings.
pub(super) async fn run(text: &str, args: &DiagnoseArgs) -> Result<(), Failure> {
    let (access, scope) = target::parse(text, &process_variable)?;
    let is_insecure = access.roots == Roots::Unverified;
    let store = InspectedStore::new(access, usize::from(args.parallel) + OTHER_REQUESTS)
        .map_err(|error| mc::store_flag_error(&error.to_string()))?;
    let client = connect::connect(&args.connection)?.client;
    if args.out.is_some() && args.out == args.resume {
        return Err(mc::store_flag_error(
            "'--out' and '--resume' need different files",
        ));
    }
    let problem_file = args.out.as_deref().map(ProblemFile::create).transpose()?;

    // The first request, for the status of the store's key server, also tests the connection. Any
    // other error of it becomes part of the settings, and is reported with the findings.
    let mut settings = match store.kms_status().await {
        Err(gap) if matches!(gap.obstacle, Obstacle::Unreachable | Obstacle::Tls) => {
            let checklist = findings::unreachable(&gap);
            output::print(&checklist, None, args)?;
            return checklist.diagnosis().result();
        }
        kms => Box::pin(StoreSettings::read(&store, &client, &scope, kms, args)).await,
    };

    // Look up the store's current and former keys in the cluster.
    let (mut cluster_keys, cluster_stores_keys) = tokio::join!(
        keys::look_up(&client, settings.keys().into_keys().collect()),
        cluster_stores_keys(&client)
    );
    // Former default keys only matter if they are disabled or removed. A cluster with an external
    // keystore has no such keys, except for the removed ones that a migration has left.
    let former_keys = if cluster_stores_keys {
        Box::pin(FormerKeys::find(&client, &settings)).await
    } else {
        FormerKeys::default()
    };

    let scanner = Scanner::new(&store, &settings, &scope.prefix, args, problem_file);
    let mut journal = args.resume.as_deref().map(Journal::open).transpose()?;
    let header = scan_header(&store, &scope, &cluster_keys, args);
    // Pass the results of earlier runs to the scanner. `continued_from` is the time at which the
    // first of these runs began, or `None` for a new scan.
    let continued_from = match &mut journal {
        Some(journal) => journal.replay(&header, |page| scanner.adopt(page))?,
        None => None,
    };
    let coverage = Box::pin(read_objects(&scanner, journal.as_mut(), args)).await?;

    // The scan is over, so take its results out of the scanner.
    let problem_file = scanner.problem_file.map(RefCell::into_inner);
    let mut buckets: Vec<_> = scanner
        .buckets
        .into_iter()
        .map(RefCell::into_inner)
        .collect();

    // Send no more requests after Ctrl-C. The CLI's top-level runner, `crate::runtime::block_on`, has
    // received that signal too. At the next wait, it would end the command without a report.
    if coverage != Coverage::Interrupted {
        Box::pin(follow_up_on_problems(
            &store,
            &client,
            &mut buckets,
            &mut cluster_keys,
        ))
        .await;
    }
    correct_mistaken_product(&mut settings, &store);

    let report = StoreReport {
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
    };
    conclude(&report, problem_file, journal, args)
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

/// Turns `settings.kms` into a gap if it says that the store is another product, but later
/// responses have shown that it is MinIO. The request for the status has then missed MinIO's API,
/// for example because a proxy has sent it to the web console.
fn correct_mistaken_product(settings: &mut StoreSettings, store: &InspectedStore) {
    if settings.kms == Ok(KmsStatus::OtherStore) && store.is_known_as_minio() {
        let cause = "the store is MinIO, but the request has not reached its routes below /minio/";
        settings.kms = Err(Gap::new(Obstacle::Console, cause));
    }
}

/// Completes the files, prints the report, and returns the result that sets the exit code.
fn conclude(
    report: &StoreReport,
    problem_file: Option<ProblemFile>,
    journal: Option<Journal>,
    args: &DiagnoseArgs,
) -> Result<(), Failure> {
    // If a later run will continue this scan, keep the journal and write no file for `--out`. The
    // run that ends the scan writes the problems of all runs.
    let will_continue = report.is_resumable && report.is_unfinished();
    if let Some(problem_file) = problem_file
        && !will_continue
    {
        problem_file.finish()?;
    }

    let checklist = findings::checklist(report);
    output::print(&checklist, Some(report), args)?;

    if let Some(journal) = journal
        && !will_continue
    {
        journal.remove()?;
    }
    checklist.diagnosis().result()
}

/// Returns whether the server belongs to a cluster that stores its keys itself. Only such a cluster
/// can protect keys against removal. Assumes `true` if the request fails.
async fn cluster_stores_keys(client: &Client) -> bool {
    match client.survey_any().await {
        Ok(survey) => survey.server.cluster.is_some() && survey.server.keystore.is_none(),
        Err(_) => true,
    }
}

/// Describes this scan for the file of `--resume`.
fn scan_header(
    store: &InspectedStore,
    scope: &Scope,
    keys: &BTreeMap<String, ClusterKey>,
    args: &DiagnoseArgs,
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
        reads_tiers: args.read_tiers,
        began_at: Timestamp::from_seconds(Timestamp::now().seconds).to_rfc3339(),
        keys: keys.collect(),
    }
}

/// Reads a sample, or all objects until a signal or a long outage stops the scan.
async fn read_objects(
    scanner: &Scanner<'_>,
    journal: Option<&mut Journal>,
    args: &DiagnoseArgs,
) -> Result<Coverage, Failure> {
    // Only a scan of all objects handles signals, so `None` means that a sample is read.
    let stop_signal = args.all_objects.then(stop_signal).transpose()?;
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

    let progress = || format!(", {} objects", scanner.progress.get());
    match with_progress_details("Reading", progress, reading).await {
        Ok(coverage) => Ok(coverage),
        Err(Stop::Outage(gap)) => Ok(Coverage::Abandoned(gap)),
        Err(Stop::File(error)) => Err(error.into()),
    }
}

/// Drops the failed replications of buckets that are no longer replicated. Their objects keep the
/// status of a failed replication for good, although there is nothing to repair.
async fn drop_obsolete_replication_failures(store: &InspectedStore, buckets: &mut [BucketScan]) {
    for bucket in buckets {
        if bucket.unreplicated.count > 0 && store.lacks_replication(&bucket.name).await {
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
