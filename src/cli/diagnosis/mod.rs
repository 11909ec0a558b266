//! Diagnoses servers, for all commands that report what is wrong.
//!
//! `keswick_diagnosis` turns the [`Surveys`] into findings. This module adds the checks that need
//! local files or further requests.

mod store;
mod text;

use std::path::Path;
use std::time::Duration;

use keswick_api::resources::certificate_facts;
use keswick_application_rights::default_keys::DefaultKeys;
use keswick_application_rights::policies::Policies;
use keswick_base::clock::Timestamp;
use keswick_client::Client;
use keswick_client::survey_failure;
use keswick_client::unchecked::Unchecked;
use keswick_crypto::tls::expiry::{Expiry, certificates_at};
use keswick_deployment::directory::comparison::Comparison;
use keswick_deployment::grant::outdated_sidecars;
use keswick_deployment::recovery::save;
use keswick_diagnosis::{
    Backup, Diagnosis, Finding, Observations, Severity, SurveyFailure, diagnose,
};
use keswick_wire::diagnosis::{CertificateFacts, Survey};

pub(crate) use self::store::check_store;
pub(crate) use self::text::{diagnosis_text, severity_label};
use crate::connect::{self, Connection};
use crate::failure::Failure;

/// Time limit of the check of the default keys, so that it doesn't delay the rest.
const DEFAULT_KEYS_TIMEOUT: Duration = Duration::from_secs(2);

/// What the servers of a connection report about themselves, and about the members they reach.
pub(crate) struct Surveys {
    /// The address of each server, with its response.
    pub(crate) responses: Vec<(String, Result<Survey, SurveyFailure>)>,
    /// Unix time at which the responses were complete.
    now: i64,
}

impl Surveys {
    /// Queries all servers. `with_files` adds the files for a support bundle.
    pub(crate) async fn request(connection: &Connection, with_files: bool) -> Self {
        let results = connection
            .client
            .survey_all(with_files)
            .await
            .into_iter()
            .map(|result| result.map_err(survey_failure));
        Self {
            responses: connection.endpoints.iter().cloned().zip(results).collect(),
            now: Timestamp::now().seconds,
        }
    }

    /// Merges the responses.
    pub(crate) fn observations(&self) -> Observations<'_> {
        let mut observations = Observations::new(&self.responses, self.now);
        // The servers don't know which authorities this client trusts, so add their expiry here.
        observations.trusted_certificate = trusted_certificate_facts(self.now);
        observations
    }

    /// Runs all checks. `init_directory` is the result of [`crate::loaded_directory::find`].
    /// `policies` are those that the caller has already read, if it has.
    pub(crate) async fn diagnose(
        &self,
        client: &Client,
        init_directory: Option<&Path>,
        policies: Option<Policies>,
    ) -> Diagnosis {
        let mut observations = self.observations();

        // The default key of an object store should be protected against removal.
        let mut default_keys_gap = None;
        if observations.are_servers_ready() {
            let can_protect = observations.is_ready_cluster_with_keys();
            (observations.unprotected_object_stores, default_keys_gap) =
                DefaultKeys::unprotected_stores(
                    client,
                    policies,
                    can_protect,
                    DEFAULT_KEYS_TIMEOUT,
                )
                .await;
        }

        let mut findings = diagnose(&observations);
        if let Some(gap) = default_keys_gap {
            let question = "whether the default keys of all object stores are protected";
            findings.push(incomplete_check(&gap, question));
        }

        // Skip the comparison if no member is ready, because its requests would only delay the
        // findings about the outage.
        if let Some(init_directory) = init_directory
            && observations.has_ready_member()
        {
            let has_bucket = Backup::of(&observations).is_some_and(|backup| backup.is_in_bucket);
            findings.extend(compare_with_cluster(init_directory, client, has_bucket).await);
        }
        Diagnosis::new(findings)
    }
}

/// Returns the result that sets the exit code.
pub(crate) fn verdict(diagnosis: &Diagnosis) -> Result<(), Failure> {
    if diagnosis.ok {
        Ok(())
    } else {
        // This failure prints no message, because the findings are the explanation.
        Err(Failure::NotReady)
    }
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

/// Returns how the directory of `kes init`, and the sidecars beside it, differ from the cluster.
async fn compare_with_cluster(
    init_directory: &Path,
    client: &Client,
    has_bucket: bool,
) -> Vec<Finding> {
    match Comparison::with_client(init_directory, client).await {
        // The directory belongs to another cluster.
        Ok(None) => Vec::new(),
        Ok(Some(comparison)) => {
            let mut findings: Vec<_> = comparison.findings().collect();
            // An outdated directory can't show which nodes a sidecar should have.
            if findings
                .iter()
                .all(|finding| finding.severity == Severity::Note)
            {
                findings.extend(outdated_sidecars::findings(init_directory));
            }
            findings.push(
                save::finding(init_directory, has_bucket).unwrap_or_else(|error| {
                    let message =
                        format!("the directory cannot be saved for the recovery key: {error}");
                    let action = "correct that, and deploy";
                    Finding::new(Severity::Warning, "directory_not_saved", message, action)
                }),
            );
            findings
        }
        Err(reason) => {
            let question = format!("whether '{}' fits the cluster", init_directory.display());
            vec![incomplete_check(&Unchecked::Unfinished(reason), &question)]
        }
    }
}

/// Returns the note that the check of `question` has no complete result, for the reason `gap`.
fn incomplete_check(gap: &Unchecked, question: &str) -> Finding {
    // A check that has neither failed nor timed out is one that this user or server can never run.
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
