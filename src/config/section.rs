//! Tracks which keys of a configuration mapping have been read, in order to report the unknown
//! ones.

use std::collections::HashMap;
use std::rc::Rc;

use crate::node::{Kind, Node, Position};

/// A YAML mapping that is being read, with its merge keys (`<<`) resolved.
pub(crate) struct Section {
    /// Path of this section in the document. Empty for the root section.
    pub(crate) path: String,
    entries: Vec<(Rc<Node>, Rc<Node>)>,
    /// Position in `entries` of each key.
    index: HashMap<String, usize>,
    /// Keys that the code has tried to read, whether they are present or not.
    known_keys: Vec<&'static str>,
}

/// Advice for the obsolete `retry` settings. It is never shown as a hint for an error, because
/// these settings have no effect.
const RETRY_ADVICE: &str = "remove it, the retry delay is fixed";

/// Deprecated configuration keys. Each entry holds the key's path and advice for the user.
const LEGACY_KEYS: [(&str, &str); 6] = [
    ("root", "move its value to 'admin.identity'"),
    ("policy.*.paths", "rename it to 'allow'"),
    (
        "keystore.generic",
        "use another keystore, plugins are no longer supported",
    ),
    ("keystore.vault.approle.retry", RETRY_ADVICE),
    ("keystore.vault.kubernetes.retry", RETRY_ADVICE),
    ("keystore.gemalto.keysecure.credentials.retry", RETRY_ADVICE),
];

/// Sections that determine where keys are stored. Misplacing one is an error instead of a warning,
/// because the server would otherwise use the wrong keystore, possibly an empty one.
const KEY_STORAGE_SECTIONS: [&str; 3] = ["keystore", "migrate", "cluster"];

#[cfg(test)]
thread_local! {
    /// Paths of all keys that this thread has tried to read from a section.
    pub(crate) static REQUESTED_PATHS: std::cell::RefCell<std::collections::BTreeSet<String>> =
        const { std::cell::RefCell::new(std::collections::BTreeSet::new()) };
}

/// Returns the paths of the deprecated configuration keys.
#[cfg(test)]
pub(crate) fn legacy_paths() -> impl Iterator<Item = &'static str> {
    LEGACY_KEYS.into_iter().map(|(path, _)| path)
}

/// A configuration key that has no effect.
pub(crate) struct IgnoredKey {
    pub(crate) at: Position,
    /// Text of the warning.
    pub(crate) text: String,
    /// Whether the warning may help to explain a configuration error.
    pub(crate) is_hint: bool,
}

impl Section {
    pub(crate) fn new(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            entries: Vec::new(),
            index: HashMap::new(),
            known_keys: Vec::new(),
        }
    }

    /// Adds an entry unless `name` is already present.
    pub(crate) fn insert(&mut self, name: &str, key: &Rc<Node>, value: &Rc<Node>) {
        if !self.index.contains_key(name) {
            self.index.insert(name.to_owned(), self.entries.len());
            self.entries.push((Rc::clone(key), Rc::clone(value)));
        }
    }

    /// Returns the value under `key` and marks the key as known.
    pub(crate) fn take(&mut self, key: &'static str) -> Option<Rc<Node>> {
        self.known_keys.push(key);
        #[cfg(test)]
        REQUESTED_PATHS.with_borrow_mut(|paths| paths.insert(self.path_of(key)));
        let &entry = self.index.get(key)?;
        self.entries.get(entry).map(|(_, value)| Rc::clone(value))
    }

    /// Returns the value under `key` without marking the key as known.
    pub(crate) fn peek(&self, key: &str) -> Option<&Node> {
        let &entry = self.index.get(key)?;
        self.entries.get(entry).map(|(_, value)| &**value)
    }

    /// Returns the path from the document root to `key` in this section.
    pub(crate) fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }

    /// Returns the entries of a section with user-defined keys.
    pub(crate) fn into_entries(self) -> impl Iterator<Item = (String, Rc<Node>)> {
        self.entries.into_iter().filter_map(|(key, value)| {
            let name = key.scalar()?.text.as_str().to_owned();
            Some((name, value))
        })
    }

    /// Returns the entries that were never read. Skips top-level `x-` keys, which are reserved for
    /// user-defined YAML anchors.
    fn unknown_entries(&self) -> impl Iterator<Item = (&Node, &str, &Node)> {
        self.entries.iter().filter_map(|(key, value)| {
            let name = key.scalar()?.text.as_str();
            let is_extension = self.path.is_empty() && name.starts_with("x-");
            let is_unknown = !self.known_keys.contains(&name) && !is_extension;
            is_unknown.then_some((&**key, name, &**value))
        })
    }

    /// Returns an error message for each misplaced `keystore`, `migrate` or `cluster` section.
    pub(crate) fn misplaced_section_errors(&self) -> impl Iterator<Item = (Position, String)> {
        self.unknown_entries().filter_map(|(key, name, value)| {
            let path = self.path_of(name);
            let advice = placement_advice(name, value)?;
            let text = format!("'{path}' has no effect here, and keys would be missing; {advice}");
            Some((key.at, text))
        })
    }

    /// Returns an error message for each unknown key, for sections in which ignoring a key would be
    /// unsafe. Skips deprecated keys, which get a warning.
    pub(crate) fn unknown_key_errors(&self) -> impl Iterator<Item = (Position, String)> {
        let errors = self
            .unknown_entries()
            .filter(|(_, name, _)| legacy_advice(&self.path_of(name)).is_none());
        errors.map(|(key, name, _)| {
            let path = self.path_of(name);
            let known = self.known_keys.join(", ");
            (
                key.at,
                format!("unknown key '{path}'; expected one of: {known}"),
            )
        })
    }

    /// Returns a warning for each unknown key. Skips misplaced sections, which
    /// `misplaced_section_errors` reports.
    pub(crate) fn unknown_key_warnings(&self) -> impl Iterator<Item = IgnoredKey> {
        let others = self
            .unknown_entries()
            .filter(|(_, name, value)| placement_advice(name, value).is_none());
        others.map(|(key, name, _)| {
            let path = self.path_of(name);
            let advice = legacy_advice(&path);
            let similar_key = self.similar_known_key(name);
            let may_explain_error = advice.is_some_and(|advice| advice != RETRY_ADVICE);
            // An ignored key in the keystore's section may be the cause of an error such as "no
            // keystore specified" or "no approle ID specified".
            let is_hint =
                may_explain_error || similar_key.is_some() || self.path.starts_with("keystore");

            let text = match (advice, similar_key) {
                (Some(advice), _) => {
                    format!("'{path}' is deprecated and ignored; {advice}")
                }
                (None, Some(similar_key)) => {
                    format!("unknown key '{path}' ignored; did you mean '{similar_key}'?")
                }
                (None, None) => format!("unknown key '{path}' ignored"),
            };
            IgnoredKey {
                at: key.at,
                text,
                is_hint,
            }
        })
    }

    /// Returns the known key that matches `name` case-insensitively, if any.
    fn similar_known_key(&self, name: &str) -> Option<&'static str> {
        self.known_keys
            .iter()
            .copied()
            .find(|known| known.eq_ignore_ascii_case(name))
    }
}

/// Returns advice on where a misplaced key storage section belongs, or `None` if `name` is not such
/// a section.
fn placement_advice(name: &str, value: &Node) -> Option<String> {
    if !matches!(value.kind, Kind::Mapping(_)) {
        return None;
    }

    let intended_section = KEY_STORAGE_SECTIONS
        .into_iter()
        .find(|section| section.eq_ignore_ascii_case(name));
    match intended_section {
        Some(section) => Some(format!("use the top-level section '{section}'")),
        None if name == "from" => Some("move it to the top-level section 'migrate'".to_owned()),
        None => None,
    }
}

fn legacy_advice(path: &str) -> Option<&'static str> {
    LEGACY_KEYS.into_iter().find_map(|(pattern, advice)| {
        let matches = match pattern.split_once('*') {
            Some((start, end)) => path.starts_with(start) && path.ends_with(end),
            None => path == pattern,
        };
        matches.then_some(advice)
    })
}
