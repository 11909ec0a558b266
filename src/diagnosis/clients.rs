//! Findings about clients that were rejected, or that asked for keys that can't be used.

use std::collections::BTreeMap;

use keswick_base::text::duration::display_seconds;
use keswick_wire::diagnosis::{ClientProblemKind as Kind, ClientProblemSummary};
use keswick_wire::message_texts::{is_certificate_alert, is_kv_failure};

use crate::finding::Severity::{Critical, Note, Warning};
use crate::finding::{Finding, Severity};
use crate::observations::Observations;

/// Seconds without a repetition after which a problem is only a note.
const CURRENT_SECONDS: u64 = 5 * 60;

/// Number of occurrences from which a problem is unlikely to be a typing error.
const REPEATED_COUNT_MIN: u64 = 3;

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    // Group the reports of all nodes by client and kind of problem. A problem with one key version
    // is kept apart from a problem with a whole key.
    let mut by_client = BTreeMap::<_, Vec<_>>::new();
    for (node, report) in &observations.nodes {
        for problem in &report.clients {
            by_client
                .entry((problem.kind, problem.version.is_some(), &problem.client))
                .or_default()
                .push((*node, problem));
        }
    }

    // A report lists a limited number of clients, and only counts the rest.
    let overflow_notes = observations
        .nodes
        .iter()
        .filter(|(_, report)| report.more_clients > 0)
        .map(|(node, report)| {
            let message = format!(
                "has further clients with problems, which are not listed: {}",
                report.more_clients
            );
            Finding::new(
                Note,
                "more_clients",
                message,
                "read the error log or the audit log",
            )
            .on([*node])
        });

    by_client
        .values()
        .filter_map(|node_problems| merge(node_problems))
        .chain(overflow_notes)
        .collect()
}

/// Merges the nodes' reports of one client's problem into one finding. Returns `None` if there are
/// no reports.
fn merge(node_problems: &[(&str, &ClientProblemSummary)]) -> Option<Finding> {
    let problems = || node_problems.iter().map(|(_, problem)| problem);
    let latest = problems().min_by_key(|problem| problem.age)?;
    let count = problems()
        .map(|problem| problem.count)
        .fold(0, u64::saturating_add);

    let (age, ip) = (display_seconds(latest.age), &latest.ip);
    let occurrences = match (count, latest.kind) {
        (1, _) => format!("once, {age} ago from {ip}"),
        // The message names one path, but the count includes all denials of the client.
        (_, Kind::Denied) => {
            format!("{age} ago from {ip}; the client was denied {count} times, for any path")
        }
        _ => format!("{count} times, last {age} ago from {ip}"),
    };
    let context = match latest.kind {
        Kind::Handshake | Kind::RejectedCertificate => "TLS handshake failed: ",
        Kind::Denied => "a client lacks a right: ",
        Kind::MissingKey | Kind::RemovedKey | Kind::DisabledKey | Kind::BadCiphertext => {
            "a client's request has failed: "
        }
        Kind::InvalidBody | Kind::InvalidRequest => "a client has sent an invalid request: ",
        _ => "",
    };
    let message = format!("{context}{} ({occurrences})", latest.message);

    let finding = Finding {
        client: Some(latest.client.clone()),
        keys: problems()
            .flat_map(|problem| problem.keys.clone())
            .collect(),
        ..Finding::new(
            severity(latest, count),
            latest.kind.as_str(),
            message,
            action(latest),
        )
    };
    Some(finding.on(node_problems.iter().map(|(node, _)| *node)))
}

/// Rates a problem by its `latest` occurrence, and by the `count` of its occurrences on all nodes.
fn severity(latest: &ClientProblemSummary, count: u64) -> Severity {
    match latest.kind {
        _ if latest.is_resolved => Note,
        // A problem with a key version stays a warning even if it doesn't recur. An object store
        // needs its oldest versions only when it starts, so the problem may return at its next
        // start.
        _ if latest.version.is_some() => Warning,
        // A failed request for a KV secret also stays a warning, because NooBaa, an object store,
        // stops all its work after one such failure.
        Kind::UnservedRequest if is_kv_failure(&latest.message) => Warning,
        _ if latest.age > CURRENT_SECONDS => Note,
        Kind::RemovedKey => Critical,
        Kind::DisabledKey | Kind::RejectedCertificate | Kind::BusyClient => Warning,
        Kind::MissingKey
        | Kind::BadCiphertext
        | Kind::Denied
        | Kind::InvalidBody
        | Kind::InvalidRequest
        | Kind::UnservedRequest
            if count >= REPEATED_COUNT_MIN =>
        {
            Warning
        }
        Kind::Handshake if count >= REPEATED_COUNT_MIN && is_certificate_alert(&latest.message) => {
            Warning
        }
        _ => Note,
    }
}

fn action(problem: &ClientProblemSummary) -> &'static str {
    match problem.kind {
        _ if problem.is_resolved => {
            "check that the client works again; if it is an object store, restart it"
        }
        Kind::Handshake if is_certificate_alert(&problem.message) => {
            "the client rejects the server's certificate: give it the current servers.crt, and \
             check the name that it connects to; see 'Clients that no longer connect' in \
             operate/certificates.md"
        }
        Kind::RemovedKey => {
            "restore the key if the client still needs it, in an external keystore with its own \
             tools, and then restart object stores; see guide/keys.md"
        }
        Kind::DisabledKey => {
            "enable the key or version if the client still needs it, and then restart object \
             stores; see guide/keys.md"
        }
        Kind::BadCiphertext if problem.version.is_some() => {
            "do not rotate the key; get the version back from a newer snapshot or a removed key, \
             and then restart object stores; see 'Merge a snapshot' in operate/merge.md"
        }
        Kind::MissingKey => {
            "correct the name in the client; if the key did exist, do not create it, and see \
             repair/recovery.md"
        }
        Kind::BadCiphertext => {
            "check the client's key name and context, and restart object stores after a repair; \
             see 'KesClientErrors' in repair/alerts.md"
        }
        // A client without an identity is reported by its address. No right can help it.
        Kind::Denied if problem.client == problem.ip => {
            "correct what the message names, and then restart object stores, or stop the client; \
             see 'KesRequestsDenied' in repair/alerts.md"
        }
        Kind::Denied => {
            "find out whether the client is meant to do this. If not, correct or stop it, and \
             change no policy. If so, see 'KesRequestsDenied' in repair/alerts.md"
        }
        Kind::RejectedCertificate if problem.message.contains("unknown authority") => {
            "add the client's CA, or its self-signed certificate, to `tls.ca` on every server"
        }
        Kind::RejectedCertificate if problem.message.contains("a CA in the client's chain") => {
            "replace that CA's certificate in the client's file; the client's own one is valid"
        }
        Kind::RejectedCertificate | Kind::ExpiredCertificate => {
            "renew the client's certificate with the same private key, which keeps its identity"
        }
        Kind::Handshake if problem.message.ends_with("didn't provide a certificate") => {
            "give the client its credentials. If it uses Vault transit or AWS KMS, that API is off \
             on this port; 'kes access grant NAME --api vault' or '--api aws' turns it on"
        }
        Kind::Handshake => "see 'KesTlsHandshakeFailures' in repair/alerts.md",
        Kind::InvalidBody => "correct the client; the error log has the paths of its requests",
        Kind::InvalidRequest => {
            "correct the key name or the parameters in the client; for an object store, check the \
             key IDs of its uploads and buckets"
        }
        Kind::UnservedRequest => {
            "correct the client or the node; see 'Differences from Vault' in \
             connect/vault-transit.md, or 'Requests' and 'Limits' in connect/kv.md"
        }
        Kind::BusyClient => {
            "make the client send fewer requests, or end its grant with 'kes access revoke NAME'"
        }
        Kind::Other => "read the error log; see repair/messages.md",
    }
}
