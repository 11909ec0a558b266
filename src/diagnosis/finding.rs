//! One result of a diagnosis.

use std::collections::BTreeSet;

use serde::Serialize;

/// How urgent a finding is. The most urgent severity sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Requests fail or keys are at risk, now or very soon.
    Critical,
    /// An operator should act.
    Warning,
    /// No action is required.
    Note,
}

impl Severity {
    /// Returns `Critical` if `is_critical` is set, and `Warning` otherwise.
    pub(crate) fn critical_if(is_critical: bool) -> Self {
        match is_critical {
            true => Self::Critical,
            false => Self::Warning,
        }
    }
}

/// A problem or a notable fact. Its texts may contain unescaped text from servers and their
/// clients.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// How urgent the finding is.
    pub severity: Severity,
    /// Stable name of the kind of finding, for scripts.
    pub code: &'static str,
    /// Names of the affected nodes, or addresses of servers without a name. Empty if the whole
    /// cluster is affected.
    pub nodes: BTreeSet<String>,
    /// Identity or IP address of the affected client, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// Names of the affected keys.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub keys: BTreeSet<String>,
    /// What was found.
    pub message: String,
    /// The next step, or the section of the manual that describes it.
    pub action: &'static str,
}

impl Finding {
    /// Creates a finding that affects the whole cluster.
    pub fn new(
        severity: Severity,
        code: &'static str,
        message: impl Into<String>,
        action: &'static str,
    ) -> Self {
        Self {
            severity,
            code,
            nodes: BTreeSet::new(),
            client: None,
            keys: BTreeSet::new(),
            message: message.into(),
            action,
        }
    }

    /// Adds affected nodes.
    pub fn on<'a>(mut self, nodes: impl IntoIterator<Item = &'a str>) -> Self {
        self.nodes.extend(nodes.into_iter().map(str::to_owned));
        self
    }
}
