//! Adapts a diagnosis to a [sidecar](keswick_keystore::kes::KesStore). A sidecar has no admin and
//! only that one client, so the usual advice often doesn't fit.

use std::path::Path;

use keswick_deployment::grant::sidecar::{RENEW_CERTIFICATE, configured_servers};
use keswick_diagnosis::{CHECK_DATES, CORRECT_CLOCKS, Diagnosis, Finding, Severity};
use keswick_wire::diagnosis::NodeReport;

use crate::diagnosis::Surveys;

/// Diagnoses the sidecar that runs with `directory`.
pub(super) fn diagnose(directory: &Path, surveys: &Surveys) -> Diagnosis {
    let mut findings = keswick_diagnosis::diagnose(&surveys.observations());
    findings.iter_mut().for_each(adapt_advice);

    let missed_reloads = surveys
        .responses
        .iter()
        .filter_map(|(_, survey)| missed_reload(directory, &survey.as_ref().ok()?.server));
    findings.extend(missed_reloads);
    Diagnosis::new(findings)
}

/// Replaces the advice in `finding` if a sidecar needs different steps than other servers.
fn adapt_advice(finding: &mut Finding) {
    if finding.action == CORRECT_CLOCKS {
        return;
    }

    let action = match finding.code {
        "server_certificate" => RENEW_CERTIFICATE,
        "server_unreachable" if finding.action == CHECK_DATES => {
            "check this machine's clock. If it is right, sidecar.crt has expired: see 'Replace the \
             certificate' in deploy/sidecar.md"
        }
        "server_unreachable" => {
            "check that the sidecar runs. If the directory has a new API key, the sidecar still \
             serves the old one: restart sidecar and application together"
        }
        "handshake" | "denied" => {
            "if this client is the application, give it the API key and the sidecar.crt of this \
             directory, and restart it"
        }
        "reload_failed" => "read the cause in the sidecar's log, correct the files, and reload",
        "keystore" | "central_server" => {
            "check the nodes, the firewall and this machine's clock. For a wrong address or \
             servers.crt, or after HTTP 403, repeat 'kes access grant', and install its files; see \
             deploy/sidecar.md"
        }
        _ => return,
    };
    finding.action = action.into();
}

/// Returns a finding if the sidecar with this `report` doesn't use the nodes of its `directory`.
fn missed_reload(directory: &Path, report: &NodeReport) -> Option<Finding> {
    let used_nodes = &report.keystore.as_ref()?.location;
    let configured_nodes = configured_servers(directory)?.join(", ");

    let message =
        format!("the sidecar uses {used_nodes}, but its directory has {configured_nodes}");
    (used_nodes.starts_with("https://") && *used_nodes != configured_nodes).then(|| {
        Finding::new(
            Severity::Warning,
            "reload_needed",
            message,
            "reload the sidecar",
        )
    })
}
