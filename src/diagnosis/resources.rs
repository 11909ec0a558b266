//! Findings about certificates that expire, folders that fill up, and the limits of key versions.
//!
//! A certificate can be due for replacement, or get an early notice, which is only a note (see
//! `keswick_crypto::tls::expiry`).

use std::collections::{BTreeMap, BTreeSet};

use keswick_base::clock::Timestamp;
use keswick_base::limits::{KEY_VERSIONS_MAX, SIGNING_KEY_VERSIONS_MAX};
use keswick_wire::diagnosis::{CertificateFacts, FolderFacts, NodeReport};

use crate::finding::Finding;
use crate::finding::Severity::{Critical, Note, Warning};
use crate::node::{DAY, high_usage};
use crate::observations::Observations;

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let mut findings = certificates(observations);
    for (name, report) in &observations.nodes {
        findings.extend(server_certificate(report).map(|finding| finding.on([*name])));
        findings.extend(
            report
                .folders
                .iter()
                .filter_map(|facts| Some(folder(facts)?.on([*name]))),
        );
    }

    findings.extend(versions_of_keys(observations));
    findings.extend(versions_of_cluster(observations));
    findings
}

/// Reports that the server's own certificate expires soon, by the server's clock. Returns `None` if
/// there is enough time, or if the times are unknown.
fn server_certificate(report: &NodeReport) -> Option<Finding> {
    let expires_at = report.certificate_expires?;
    let seconds_left = expires_at.saturating_sub(report.time?);
    let severity = match seconds_left / DAY {
        ..3 => Critical,
        3..14 => Warning,
        _ if report.is_certificate_announced => Note,
        _ => return None,
    };

    let verb = if seconds_left < 0 {
        "expired"
    } else {
        "expires"
    };
    let message = format!(
        "the certificate in 'tls.cert' {verb} at {}",
        Timestamp::from_seconds(expires_at)
    );
    let action = "if it is from 'kes init', run 'kes cert renew'; otherwise see 'What expires' in \
                  operate/certificates.md";
    Some(Finding::new(
        severity,
        "server_certificate",
        message,
        action,
    ))
}

/// Returns one finding for each certificate that expires soon, however many nodes report it.
/// [`server_certificate`] covers the servers' own certificates.
fn certificates(observations: &Observations<'_>) -> Vec<Finding> {
    // Each entry has the reporting node (`None` for this machine), its Unix time, and the
    // certificate.
    let local = observations
        .trusted_certificate
        .iter()
        .map(|facts| (None, observations.now, facts));
    let reported = observations.nodes.iter().flat_map(|(name, report)| {
        report
            .certificates
            .iter()
            .map(|facts| (Some(*name), report.time.unwrap_or(observations.now), facts))
    });

    let mut findings = BTreeMap::new();
    let expiring = reported
        .chain(local)
        .filter(|(_, _, facts)| facts.is_due || facts.is_announced);
    for (node, now, facts) in expiring {
        let finding = findings
            .entry((facts.expires, &facts.source, &facts.subject))
            .or_insert_with(|| certificate(facts, now));
        finding.nodes.extend(node.map(str::to_owned));
    }
    findings.into_values().collect()
}

fn certificate(facts: &CertificateFacts, now: i64) -> Finding {
    let (code, action) = match &*facts.kind {
        CertificateFacts::SERVER_ISSUER => (
            "server_issuer",
            "install a newer chain from your CA, or see 'Replace the authority' in \
             operate/certificates.md",
        ),
        CertificateFacts::AUTHORITY => (
            "trusted_certificate",
            "add its successor to that file, and remove it when nothing uses it; see \
             'KesCertificateDue' in repair/alerts.md",
        ),
        _ => (
            "client_certificate",
            "renew it with the same private key, which keeps its identity, or replace it in the \
             client's file if it is a CA's; see 'KesCertificateDue' in repair/alerts.md",
        ),
    };

    let severity = if facts.is_due { Warning } else { Note };
    Finding {
        client: (facts.kind == CertificateFacts::CLIENT).then(|| facts.source.clone()),
        ..Finding::new(severity, code, facts.describe(now), action)
    }
}

/// Reports a folder that is short of space or doesn't respond. Returns `None` if it has no problem.
fn folder(facts: &FolderFacts) -> Option<Finding> {
    let (code, action) = match &*facts.kind {
        _ if facts.unresponsive => (
            "folder_not_responding",
            "repair the disk or its mount; see 'A folder that hangs' in repair/dependencies.md",
        ),
        FolderFacts::AUDIT => (
            "folder_space",
            "free space before requests fail or leave no record; see 'KesFolderFillingUp' in \
             repair/alerts.md",
        ),
        _ => (
            "folder_space",
            "free space; see 'KesFolderFillingUp' in repair/alerts.md",
        ),
    };
    Some(Finding::new(Warning, code, facts.warning()?, action))
}

const VERSIONS_ACTION: &str = "rotate less often with 'kes key rotate --every', and use a new key \
                               instead of one at the limit; see 'Keys' in reference/limits.md";

/// Reports the keys whose scheduled rotations will soon reach the limit of versions per key.
fn versions_of_keys(observations: &Observations<'_>) -> Option<Finding> {
    let keys = observations
        .members()
        .flat_map(|(_, facts)| facts.keys_near_version_limit.clone())
        .collect::<BTreeSet<_>>();

    let message = format!(
        "some keys will stop rotating within 30 days, at the limit of {KEY_VERSIONS_MAX} \
         versions, or {SIGNING_KEY_VERSIONS_MAX} for a signing key"
    );
    (!keys.is_empty()).then(|| Finding {
        keys,
        ..Finding::new(Warning, "version_limit", message, VERSIONS_ACTION)
    })
}

/// Reports that the versions of all keys together are close to the cluster's limit.
fn versions_of_cluster(observations: &Observations<'_>) -> Option<Finding> {
    let (used, limit) = observations
        .members()
        .find_map(|(_, facts)| high_usage(&facts.versions))?;

    let message = format!(
        "keys will soon stop rotating: the cluster has {used} of at most {limit} key versions"
    );
    Some(Finding::new(
        Warning,
        "version_limit",
        message,
        VERSIONS_ACTION,
    ))
}
