//! `kes diagnose --store`: asks an object store whether its objects are encrypted and readable.
//!
//! `target` finds the store, `scan` reads its objects, `keys` queries the cluster, and `findings`
//! has the rules. The requests are in `providers::aws::inspection`.

mod findings;
mod keys;
mod scan;
mod target;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufWriter};
use std::path::Path;

use futures_util::{StreamExt as _, stream};
use keswick_base::os::files::failed;
use keswick_base::os::output_file::{IfExists, OutputFile};
use keswick_client::Client;
use keswick_config::env::process_variable;
use keswick_http_client::RemoteError;
use keswick_providers::aws::inspection::{InspectedStore, KmsStatus, ObjectState};
use serde::Serialize;

use self::findings::{Coverage, StoreReport, StoreSettings};
use self::scan::{BucketScan, Scanner, StateFields};
use self::target::Scope;
use super::Diagnosis;
use super::args::DiagnoseArgs;
use crate::connect;
use crate::failure::Failure;
use crate::signals::stop_signal;
use crate::terminal::output::Output;
use crate::terminal::progress::with_progress_details;

/// Requests beside those for objects: a listing, or the log.
const OTHER_REQUESTS: usize = 1;

/// The JSON output.
#[derive(Serialize)]
struct StoreDiagnosis<'a> {
    #[serde(flatten)]
    diagnosis: &'a Diagnosis,
    /// Absent if the store has not responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    store: Option<StoreSummary<'a>>,
}

#[derive(Serialize)]
struct StoreSummary<'a> {
    coverage: Coverage,
    /// Whether MinIO reaches each address of its key server.
    kms_endpoints: Option<&'a BTreeMap<String, bool>>,
    buckets: Vec<BucketSummary<'a>>,
}

#[derive(Serialize)]
struct BucketSummary<'a> {
    name: &'a str,
    /// Whether every version of every object was counted.
    complete: bool,
    objects: Vec<ObjectCount<'a>>,
}

#[derive(Serialize)]
struct ObjectCount<'a> {
    count: u64,
    #[serde(flatten)]
    state: StateFields<'a>,
}

/// Examines the store that `text` names, and prints the findings.
pub(super) async fn run(text: &str, args: &DiagnoseArgs) -> Result<(), Failure> {
    let (access, scope) = target::parse(text, &process_variable)?;
    let store = InspectedStore::new(access, usize::from(args.parallel) + OTHER_REQUESTS);
    let store = store.map_err(|error| Failure::Refused(format!("--store: {error}")))?;
    let client = connect::connect(&args.connection)?.client;
    let problems = args.out.as_deref().map(|path| {
        OutputFile::create(path, 0o600, IfExists::Fail).map_err(failed("create", path))
    });
    let problems = problems.transpose()?;

    let settings = match store.kms_status().await {
        Err(error) if error.is_transport_error() => {
            return print(
                &Diagnosis::new(vec![findings::unreachable(&error)]),
                None,
                args,
            );
        }
        kms => read_settings(&store, &scope, kms, args.parallel.into()).await,
    };
    let (mut cluster_keys, can_protect_keys) = tokio::join!(
        keys::look_up(&client, settings.keys().into_keys().collect()),
        can_protect_keys(&client)
    );

    let names = Vec::from_iter(settings.rules.keys().cloned());
    let mut scanner = Scanner::new(&store, &names, &scope.prefix, args.parallel.into());
    scanner.problems = problems.map(|file| RefCell::new(BufWriter::new(file)));
    let (buckets, coverage) = read_objects(scanner, args).await?;

    // After an interruption, the next wait would end the command without its report.
    if coverage != Coverage::Interrupted {
        let mut names = keys_of_unreadable_objects(&buckets);
        names.retain(|name| !cluster_keys.contains_key(*name));
        cluster_keys.extend(keys::look_up(&client, names).await);
        keys::add_refused_versions(&client, &mut cluster_keys).await;
    }

    let report = StoreReport {
        scope,
        settings,
        buckets,
        coverage,
        cluster_keys,
        can_protect_keys,
    };
    print(&Diagnosis::new(report.findings()), Some(&report), args)
}

/// Reads the rules of the buckets in `scope`. Also reads the log of a MinIO with a key server, and
/// lets it try its keys.
async fn read_settings(
    store: &InspectedStore,
    scope: &Scope,
    kms: Result<KmsStatus, RemoteError>,
    parallel: usize,
) -> StoreSettings {
    let buckets = match &scope.bucket {
        Some(name) => Ok(vec![name.clone()]),
        None => store.buckets().await,
    };
    let rules = stream::iter(buckets.iter().flatten())
        .map(|name| async move { (name.clone(), store.rule(name).await) });

    let has_kms = matches!(kms, Ok(KmsStatus::Configured { .. }));
    let start_failure = async {
        match has_kms {
            true => store.logged_start_failure().await,
            false => Ok(None),
        }
    };
    let (rules, start_failure) =
        tokio::join!(rules.buffer_unordered(parallel).collect(), start_failure);

    let mut settings = StoreSettings {
        kms,
        start_failure,
        bucket_error: buckets.err(),
        rules,
        key_problems: BTreeMap::new(),
    };
    if has_kms {
        let problems = stream::iter(settings.keys().into_keys())
            .map(|name| async move { (name.to_owned(), store.key_problem(name).await) });
        settings.key_problems = problems.buffer_unordered(parallel).collect().await;
    }
    settings
}

/// Returns `false` if the server is known to use a keystore that can't protect keys.
async fn can_protect_keys(client: &Client) -> bool {
    match client.survey_any().await {
        Ok(survey) => survey.server.cluster.is_some() && survey.server.keystore.is_none(),
        Err(_) => true,
    }
}

/// Reads a sample, or all objects until a signal stops the command. Completes the file of `--out`.
async fn read_objects(
    scanner: Scanner<'_>,
    args: &DiagnoseArgs,
) -> Result<(Vec<BucketScan>, Coverage), Failure> {
    let stop_signal = args.all_objects.then(stop_signal).transpose()?;
    let reading = async {
        match stop_signal {
            None => scanner.read_samples().await.map(|()| Coverage::Sample),
            Some(stop_signal) => tokio::select! {
                biased;
                () = stop_signal => Ok(Coverage::Interrupted),
                read = scanner.read_all() => read.map(|()| Coverage::All),
            },
        }
    };
    let progress = || format!(", {} objects", scanner.progress.get());
    let coverage = with_progress_details("Reading", progress, reading).await;

    let finish = |file: RefCell<BufWriter<OutputFile>>| {
        file.into_inner()
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?
            .finish()
    };
    let coverage =
        coverage.and_then(|coverage| scanner.problems.map_or(Ok(()), finish).map(|()| coverage));
    let coverage = coverage.map_err(failed(
        "write",
        args.out.as_deref().unwrap_or(Path::new("")),
    ))?;

    Ok((
        scanner
            .buckets
            .into_iter()
            .map(RefCell::into_inner)
            .collect(),
        coverage,
    ))
}

fn keys_of_unreadable_objects(buckets: &[BucketScan]) -> BTreeSet<&str> {
    let states = buckets.iter().flat_map(|bucket| bucket.groups.keys());
    let keys = states.filter_map(|state| match state {
        ObjectState::Unreadable { key, .. } => key.as_deref(),
        _ => None,
    });
    keys.collect()
}

/// Prints the `diagnosis`, and returns the result that sets the exit code.
fn print(
    diagnosis: &Diagnosis,
    report: Option<&StoreReport>,
    args: &DiagnoseArgs,
) -> Result<(), Failure> {
    let output = Output::detect().with_color(args.color.color);
    if args.json {
        let store = report.map(summary);
        output.print_json(&StoreDiagnosis { diagnosis, store }, true)?;
        return diagnosis.result();
    }

    if let Some(report) = report.filter(|_| args.all_objects) {
        let rows = report.buckets.iter().flat_map(table_rows);
        output.print(&format!(
            "{}\n",
            output.table(["Bucket", "Objects", "State"], rows)
        ))?;
    }
    output.print(&diagnosis.to_text(&output))?;
    diagnosis.result()
}

fn summary(report: &StoreReport) -> StoreSummary<'_> {
    let buckets = report.buckets.iter().map(|bucket| {
        let objects = bucket.groups.iter().map(|(state, group)| ObjectCount {
            count: group.count,
            state: state.into(),
        });
        BucketSummary {
            name: &bucket.name,
            complete: report.coverage != Coverage::Sample && bucket.is_complete(),
            objects: objects.collect(),
        }
    });

    StoreSummary {
        coverage: report.coverage,
        kms_endpoints: match &report.settings.kms {
            Ok(KmsStatus::Configured { endpoints, .. }) => Some(endpoints),
            _ => None,
        },
        buckets: buckets.collect(),
    }
}

/// Returns a row for each state of the objects in `bucket`. The findings have the causes.
fn table_rows(bucket: &BucketScan) -> Vec<[String; 3]> {
    let mut counts: Vec<(String, u64)> = Vec::new();
    for (state, group) in &bucket.groups {
        let text = match state {
            ObjectState::Encrypted(Some(key)) => format!("encrypted with {key}"),
            ObjectState::Encrypted(None) => {
                "encrypted with the store's own choice of key (SSE-S3)".to_owned()
            }
            ObjectState::CustomerKey => "encrypted with a customer's key (SSE-C)".to_owned(),
            ObjectState::Empty => "empty".to_owned(),
            ObjectState::Plain => "plain text".to_owned(),
            ObjectState::Unreadable { .. } => "unreadable".to_owned(),
            ObjectState::NotChecked(_) => "not checked".to_owned(),
        };
        match counts.last_mut() {
            Some((last, count)) if *last == text => *count += group.count,
            _ => counts.push((text, group.count)),
        }
    }

    let row = |count: String, text: &str| [bucket.name.clone(), count, text.to_owned()];
    let mut rows = Vec::from_iter(
        counts
            .iter()
            .map(|(text, count)| row(count.to_string(), text)),
    );
    if !bucket.is_complete() {
        rows.push(row("unknown".to_owned(), "not checked"));
    } else if rows.is_empty() {
        rows.push(row("0".to_owned(), ""));
    }
    rows
}
