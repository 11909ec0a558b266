//! The results of a diagnosis.

use std::borrow::Cow;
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
    /// Nothing is urgent, and the diagnosis passes.
    Note,
}

impl Severity {
    /// Returns `Critical` if `is_critical` is set, and `Warning` otherwise.
    pub fn critical_if(is_critical: bool) -> Self {
        if is_critical {
            Self::Critical
        } else {
            Self::Warning
        }
    }
}

/// All findings and the verdict, in the form of the JSON output.
#[derive(Clone, Serialize)]
pub struct Diagnosis {
    /// Whether the diagnosis has passed.
    pub ok: bool,
    /// The findings, most urgent first.
    pub findings: Vec<Finding>,
}

impl Diagnosis {
    /// Sorts the `findings`. The diagnosis is ok if all of them are notes.
    pub fn new(mut findings: Vec<Finding>) -> Self {
        findings.sort_by_key(|finding| finding.severity);
        let is_note = |finding: &Finding| finding.severity == Severity::Note;
        Self {
            ok: findings.iter().all(is_note),
            findings,
        }
    }

    /// Removes the notes that are [routine](Finding::is_routine).
    pub fn remove_routine_notes(&mut self) {
        self.findings.retain(|finding| !finding.is_routine);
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
    /// The affected object store as the user has named it, if a command checks several things.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
    /// Name of the affected bucket of an object store, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// Some of the affected objects in that bucket.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub objects: Vec<AffectedObject>,
    /// What is wrong, in one sentence.
    pub message: String,
    /// Further facts and figures, or an empty text.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub facts: String,
    /// The next step, or the section of the manual that describes it.
    pub action: Cow<'static, str>,
    /// Whether this is a note that needs no action, and that the user has to ask for.
    #[serde(skip)]
    pub is_routine: bool,
}

/// The result of the check of an object store.
#[derive(Serialize)]
pub struct CheckedStore {
    /// The store as the user has named it.
    pub name: String,
    /// Whether the check has passed.
    pub ok: bool,
    /// Name of the store's default key, if it has reported one.
    pub default_key: Option<String>,
    /// The findings of the check.
    #[serde(skip)]
    pub findings: Vec<Finding>,
}

/// One version of an object in a store.
#[derive(Clone, Debug, Serialize)]
pub struct AffectedObject {
    /// Name of the object.
    pub name: String,
    /// ID of the version, or `None` for a current version that has no ID.
    pub version: Option<String>,
}

impl Finding {
    /// Creates a finding that affects the whole cluster.
    pub fn new(
        severity: Severity,
        code: &'static str,
        message: impl Into<String>,
        action: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self {
            severity,
            code,
            nodes: BTreeSet::new(),
            client: None,
            keys: BTreeSet::new(),
            store: None,
            facts: String::new(),
            bucket: None,
            objects: Vec::new(),
            message: message.into(),
            action: action.into(),
            is_routine: false,
        }
    }

    /// Marks the finding as [routine](Self::is_routine) if it is a note.
    pub fn routine(self) -> Self {
        self.routine_if(true)
    }

    /// Applies [`Self::routine`] if `needs_no_action` is set.
    pub(crate) fn routine_if(self, needs_no_action: bool) -> Self {
        Self {
            is_routine: needs_no_action && self.severity == Severity::Note,
            ..self
        }
    }

    /// Adds affected nodes.
    pub fn on<'a>(mut self, nodes: impl IntoIterator<Item = &'a str>) -> Self {
        self.nodes.extend(nodes.into_iter().map(str::to_owned));
        self
    }
}
