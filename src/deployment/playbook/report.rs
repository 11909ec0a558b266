//! Parses what the Ansible role's scripts `inspect.sh` and `inspect-service.sh` find on a host.
//!
//! A report has a line `file:BASE64 NAME` for each file, a line for each other *fact*, and the last
//! line `end`. A fact is a word, such as `package`, or has the form `NAME:VALUE`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keswick_base::secret::SecretBytes;

use super::host::Files;

/// The state of one host.
pub(super) struct Report {
    pub(super) files: Files,
    facts: Vec<String>,
}

impl Report {
    /// Returns `None` if `text` is not a complete report.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut report = Self {
            files: Files::new(),
            facts: Vec::new(),
        };
        for line in text.lines() {
            let Some(file) = line.strip_prefix("file:") else {
                report.facts.push(line.to_owned());
                continue;
            };
            let (content, name) = file.split_once(' ')?;
            let content = SecretBytes::new(STANDARD.decode(content).ok()?);
            report.files.insert(name.to_owned(), content);
        }
        report.has("end").then_some(report)
    }

    pub(super) fn has(&self, fact: &str) -> bool {
        self.facts.iter().any(|line| line == fact)
    }

    /// Returns the values of the facts with this `name`, in their order.
    pub(super) fn values(&self, name: &str) -> Vec<&str> {
        self.facts
            .iter()
            .filter_map(|fact| fact.strip_prefix(name)?.strip_prefix(':'))
            .collect()
    }
}
