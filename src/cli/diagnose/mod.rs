//! `kes diagnose` and `kes cluster diagnose`: print what is wrong, and what to do.
//!
//! The command requests a *survey* from each server: its own report, and those of the members that
//! it reaches. `keswick_diagnosis` turns the surveys into findings. This module adds the checks
//! that need local files or further requests, and prints the result. With `--store`, the module
//! `store` examines an object store instead.
//!
//! A *sidecar* is a server of this program that runs beside an object store. With `--sidecar`, the
//! command examines that server, and adapts the advice to it.

pub(crate) mod args;
pub(crate) mod bundle;
mod sidecar;
#[cfg(feature = "aws")]
mod store;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use keswick_api::resources::certificate_facts;
use keswick_base::clock::Timestamp;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_crypto::tls::expiry::{Expiry, certificates_at};
use keswick_deployment::access::default_keys::DefaultKeys;
use keswick_deployment::directory::comparison::Comparison;
use keswick_deployment::unchecked::Unchecked;
use keswick_diagnosis::{Finding, Observations, Severity, SurveyFailure, diagnose};
use keswick_wire::diagnosis::CertificateFacts;
use serde::Serialize;

use self::args::DiagnoseArgs;
#[cfg(feature = "aws")]
use self::store::run as diagnose_store;
use super::args::positional::Arguments;
use super::connect;
use super::failure::Failure;
use super::terminal::color::When;
use super::terminal::output::{Output, Style, json, print_note};
use crate::loaded_directory;

/// Time limit of the check of the default keys, so that it doesn't delay the rest.
const DEFAULT_KEYS_TIMEOUT: Duration = Duration::from_secs(2);

/// Result of a diagnosis, in the form of the JSON output.
#[derive(Serialize)]
struct Diagnosis {
    /// Whether all findings are notes.
    ok: bool,
    findings: Vec<Finding>,
}

/// Runs the diagnosis. `command` is its name in usage errors.
pub(crate) async fn run(command: &str, args: &DiagnoseArgs) -> Result<(), Failure> {
    Arguments::new(command, &args.rest).finish()?;
    if let Some(store) = &args.store {
        return diagnose_store(store, args).await;
    }

    let connection = match &args.sidecar {
        Some(sidecar_directory) => connect::sidecar::connect(sidecar_directory)?,
        None => connect::connect(&args.connection)?,
    };

    // The directory that `kes init` has written, with the configuration of the nodes.
    let init_directory = loaded_directory::find(args.directory.path.as_deref())?;

    let results = connection
        .client
        .survey_all(/* with_files */ args.bundle.is_some())
        .await
        .into_iter()
        .map(|result| result.map_err(survey_failure));
    let responses = connection
        .endpoints
        .into_iter()
        .zip(results)
        .collect::<Vec<_>>();

    let now = Timestamp::now().seconds;
    let mut observations = Observations::new(&responses, now);
    // The servers don't know which authorities this client trusts, so add their expiry here.
    observations.trusted_certificate = trusted_certificate_facts(now);

    // An object store such as MinIO encrypts its own settings with its default key, which should
    // therefore be protected against removal. `default_keys_gap` is the reason why the check of
    // that protection is incomplete, if it is.
    let mut default_keys_gap = None;
    if args.sidecar.is_none() && observations.are_servers_ready() {
        let can_protect = observations.is_ready_cluster_with_keys();
        (observations.unprotected_object_stores, default_keys_gap) =
            DefaultKeys::unprotected_stores(&connection.client, can_protect, DEFAULT_KEYS_TIMEOUT)
                .await;
    }

    let mut findings = diagnose(&observations);
    if let Some(gap) = default_keys_gap {
        let question = "whether the default keys of all object stores are protected";
        findings.push(incomplete_check(&gap, question));
    }
    if let Some(sidecar_directory) = &args.sidecar {
        findings.iter_mut().for_each(sidecar::adapt_advice);
        let surveys = responses
            .iter()
            .filter_map(|(_, result)| result.as_ref().ok());
        let missed_reloads =
            surveys.filter_map(|survey| sidecar::missed_reload(sidecar_directory, &survey.server));
        findings.extend(missed_reloads);
    }

    // Skip the comparison if no member is ready, because its requests would only delay the findings
    // about the outage.
    if let Some(init_directory) = init_directory
        && observations.has_ready_member()
    {
        findings.extend(compare_with_cluster(&init_directory, &connection.client).await);
    }

    let diagnosis = Diagnosis::new(findings);
    report(&diagnosis, &observations, args)?;
    diagnosis.result()
}

/// Describes the expiry of the authorities that this client trusts. Returns `None` if it has no
/// file with such authorities.
fn trusted_certificate_facts(now: i64) -> Option<CertificateFacts> {
    let path = connect::ca_file()?;
    let expiry = Expiry::of_authorities(&certificates_at(&path), now)?;
    Some(certificate_facts(
        CertificateFacts::AUTHORITY,
        &path.to_string_lossy(),
        expiry,
        now,
    ))
}

/// Returns how the directory of `kes init` differs from the running cluster.
async fn compare_with_cluster(init_directory: &Path, client: &Client) -> Vec<Finding> {
    match Comparison::with_client(init_directory, client).await {
        // `comparison` is `None` if the directory belongs to another cluster.
        Ok(comparison) => comparison.iter().flat_map(Comparison::findings).collect(),
        Err(reason) => {
            let question = format!("whether '{}' fits the cluster", init_directory.display());
            vec![incomplete_check(&Unchecked::Unfinished(reason), &question)]
        }
    }
}

/// Prints the `diagnosis`, and writes the support bundle if `--bundle` is given.
fn report(
    diagnosis: &Diagnosis,
    observations: &Observations<'_>,
    args: &DiagnoseArgs,
) -> Result<(), Failure> {
    let output = Output::detect().with_color(args.color.color);
    if args.json {
        output.print_json(diagnosis, /* may_indent */ true)?;
    } else {
        output.print(&diagnosis.to_text(&output))?;
    }

    if args.sidecar.is_some() && !args.json {
        print_note("for problems with keys and rights, run 'kes diagnose' at the cluster");
    }

    if let Some(path) = &args.bundle {
        let text = diagnosis.to_text(&output.with_color(When::Never));
        let summaries = [
            ("findings.txt", text),
            ("findings.json", json(diagnosis, /* indent */ true)?),
        ];
        bundle::write(path, summaries, observations)?;
    }
    Ok(())
}

/// Returns the note that the check of `question` has no complete result, for the reason `gap`.
fn incomplete_check(gap: &Unchecked, question: &str) -> Finding {
    // The other kind of gap is a check that this user or server can never run.
    let has_failed_or_timed_out = gap.is_unfinished();
    let action = if has_failed_or_timed_out {
        "repeat the command as an admin, on a machine near the servers"
    } else {
        "repeat the command as an admin"
    };
    Finding::new(
        Severity::Note,
        "check_incomplete",
        gap.message(question),
        action,
    )
}

/// Fails, because this build lacks the S3 client that `--store` needs.
#[cfg(not(feature = "aws"))]
fn diagnose_store(_: &str, _: &DiagnoseArgs) -> std::future::Ready<Result<(), Failure>> {
    let problem = "'--store' needs a program that was built with the feature 'aws'";
    std::future::ready(Err(Failure::Refused(problem.to_owned())))
}

/// Classifies the error of a request for a survey. Status 404 means that the server lacks the
/// route.
pub(crate) fn survey_failure(error: ClientError) -> SurveyFailure {
    let absence = error.absence_cause();
    match error {
        ClientError::Api { status: 404, .. } => SurveyFailure::Unsupported,
        ClientError::Api { message, .. } => SurveyFailure::Rejected(message),
        ClientError::Connection { cause, .. } => {
            SurveyFailure::Unreachable(absence.with_text(cause))
        }
        error => SurveyFailure::Unreachable(absence.with_text(error.to_string())),
    }
}

impl Diagnosis {
    fn new(mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| finding.severity);
        let is_note = |finding: &Finding| finding.severity == Severity::Note;
        Self {
            ok: findings.iter().all(is_note),
            findings,
        }
    }

    /// Returns the result that sets the exit code.
    fn result(&self) -> Result<(), Failure> {
        if self.ok {
            Ok(())
        } else {
            // This failure prints no message, because the findings are the explanation.
            Err(Failure::NotReady)
        }
    }

    fn to_text(&self, output: &Output) -> String {
        let verdict = self.ok.then(|| "No problems found\n".to_owned());
        let findings = self
            .findings
            .iter()
            .map(|finding| finding_text(output, finding));
        verdict
            .into_iter()
            .chain(findings)
            .collect::<Vec<_>>()
            .join("\n")
    }
}

fn finding_text(output: &Output, finding: &Finding) -> String {
    let label = match finding.severity {
        Severity::Critical => output.paint(Style::rgb(0x00fe_0000).bold(), "critical"),
        Severity::Warning => output.paint(Style::rgb(0x00fe_de00).bold(), "warning "),
        Severity::Note => output.paint(Style::FAINT, "note    "),
    };

    let list = |names: &BTreeSet<String>| {
        names
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let subject = finding
        .bucket
        .clone()
        .unwrap_or_else(|| list(&finding.nodes));
    let headline = if subject.is_empty() {
        finding.message.clone()
    } else {
        format!("{subject}: {}", finding.message)
    };
    let objects = finding.objects.iter().map(|object| match &object.version {
        Some(id) => ("Object", format!("{}, version {id}", quote(&object.name))),
        None => ("Object", quote(&object.name)),
    });
    let rows = [
        ("Client", finding.client.clone().unwrap_or_default()),
        ("Keys  ", list(&finding.keys)),
    ];
    let rows = rows
        .into_iter()
        .chain(objects)
        .chain([("Next  ", finding.action.to_string())]);

    let mut text = format!("{label}  {}\n", escape_for_display(&headline));
    for (name, value) in rows.filter(|(_, value)| !value.is_empty()) {
        let name = output.paint(Style::FAINT, name);
        text.push_str(&format!(
            "          {name} {}\n",
            escape_for_display(&value)
        ));
    }
    text
}
