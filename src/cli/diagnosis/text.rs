//! Formats a diagnosis for a terminal.

use std::collections::BTreeSet;

use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_diagnosis::{Diagnosis, Finding, Severity};

use crate::terminal::output::{Output, Style};

/// Formats the verdict and the findings.
pub(crate) fn diagnosis_text(diagnosis: &Diagnosis, output: &Output) -> String {
    let verdict = diagnosis.ok.then(|| "No problems found\n".to_owned());
    let findings = diagnosis
        .findings
        .iter()
        .map(|finding| finding_text(output, finding));
    verdict
        .into_iter()
        .chain(findings)
        .collect::<Vec<_>>()
        .join("\n")
}

/// Returns the name of `severity` in its color. All names have the same width.
pub(crate) fn severity_label(output: &Output, severity: Severity) -> String {
    match severity {
        Severity::Critical => output.paint(Style::rgb(0x00fe_0000).bold(), "critical"),
        Severity::Warning => output.paint(Style::rgb(0x00fe_de00).bold(), "warning "),
        Severity::Note => output.paint(Style::FAINT, "note    "),
    }
}

fn finding_text(output: &Output, finding: &Finding) -> String {
    let label = severity_label(output, finding.severity);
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
        ("Facts ", finding.facts.clone()),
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
