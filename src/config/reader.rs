//! Typed access to the YAML tree. Collects type errors and duplicate keys in the format of MinIO
//! KES, resolves environment references, and warns about unknown keys.
//!
//! The amount of work is limited, because aliases can expand a small file into a huge document.
//!
//! A method that finds an invalid value records the error and returns an empty value, so that
//! [`Reader::finish`] can report all errors together. The parameter `kind` is the name of the
//! expected type in such an error. As in MinIO KES, it is often a Go type, such as `[]string`.

use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;

use keswick_base::secret::SecretString;
use keswick_base::text::duration::GoDuration;
use keswick_base::text::user_input;
use zeroize::Zeroizing;

use crate::env::{Lookup, reference};
use crate::error::ConfigError;
use crate::ineffective::{GivenSettings, misread_text};
use crate::listing::SettingsListing;
use crate::node::{Kind, Node, Position, Scalar, Tag};
use crate::secret_files::hide_secret_given_as_path;
use crate::section::{IgnoredKey, Section};

/// Maximum number of node visits while reading a document. A long string counts as several visits.
/// Only YAML aliases can make a file of permitted size exceed this limit.
const VISITS_MAX: usize = 1_200_000;

/// Number of bytes of a string that count as one more visit.
const BYTES_PER_VISIT: usize = 64;

/// Maximum nesting depth of merge keys (`<<`).
const MERGE_DEPTH_MAX: usize = 16;

/// Maximum number of warnings that are kept.
pub(crate) const WARNINGS_MAX: usize = 100;

/// Maximum number of type errors that are kept.
const TYPE_ERRORS_MAX: usize = 100;

/// A scalar from the file, with environment references resolved.
struct Value {
    text: Zeroizing<String>,
    tag: Tag,
}

/// One-line warnings from a successfully read document, in file order.
pub(crate) struct ReaderWarnings {
    /// Warnings about settings that are accepted but probably unintended.
    pub(crate) warnings: Vec<String>,
    /// Warnings that are also shown with a configuration error, because they may explain it.
    pub(crate) hints: Vec<String>,
}

/// Reads typed values from a YAML document, and collects errors and warnings.
pub(crate) struct Reader<'a> {
    env: Lookup<'a>,
    errors: Vec<(Position, String)>,
    /// Position and name of the first reference to an environment variable that is not set.
    missing_variable: Option<(Position, String)>,
    warnings: Vec<(Position, String)>,
    /// Warnings that are also shown with a configuration error, because they may explain it.
    hints: Vec<(Position, String)>,
    visits: usize,
    /// The errors about restrictions that would have no effect.
    pub(crate) void_restrictions: Vec<String>,
    /// The settings that have been read, without secrets.
    pub(crate) listing: SettingsListing,
    /// The settings that are not empty, for the warnings about ineffective ones.
    pub(crate) given: GivenSettings,
    /// The configured certificate files, as pairs of the setting and the file.
    pub(crate) certificate_files: Vec<(String, PathBuf)>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(env: Lookup<'a>) -> Self {
        Self {
            env,
            errors: Vec::new(),
            missing_variable: None,
            warnings: Vec::new(),
            hints: Vec::new(),
            visits: 0,
            void_restrictions: Vec::new(),
            listing: SettingsListing::default(),
            given: GivenSettings::default(),
            certificate_files: Vec::new(),
        }
    }

    /// Returns the function that looks up environment variables.
    pub(crate) fn environment(&self) -> Lookup<'a> {
        self.env
    }

    /// Finishes reading and returns the collected warnings. Fails if any error was recorded. A
    /// missing environment variable takes precedence over type errors.
    pub(crate) fn finish(self) -> Result<ReaderWarnings, ConfigError> {
        if self.visits > VISITS_MAX {
            return Err(ConfigError::ExcessiveAliasing);
        }
        if let Some((at, name)) = self.missing_variable {
            return Err(ConfigError::MissingVariable {
                name,
                line: at.line,
            });
        }

        let hints = sort_by_position(self.hints);
        if !self.errors.is_empty() {
            return Err(ConfigError::Types(sort_by_position(self.errors)).with_hints(hints));
        }

        Ok(ReaderWarnings {
            warnings: sort_by_position(self.warnings),
            hints,
        })
    }

    /// Records a warning about a setting that is accepted but probably unintended.
    pub(crate) fn warn(&mut self, at: Position, text: String) {
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push((at, text));
        }
    }

    /// Records a warning that may help to explain a configuration error.
    pub(crate) fn hint(&mut self, at: Position, text: String) {
        if self.hints.len() < WARNINGS_MAX {
            self.hints.push((at, text.clone()));
        }
        self.warn(at, text);
    }

    /// Records an error about a restriction that would have no effect.
    pub(crate) fn record_void_restriction(&mut self, at: Position, text: String) {
        if self.void_restrictions.len() < TYPE_ERRORS_MAX {
            self.void_restrictions
                .push(format!("line {}: {text}", at.line));
        }
        self.record_error(at, text);
    }

    /// Records an error.
    pub(crate) fn record_error(&mut self, at: Position, text: String) {
        if self.errors.len() < TYPE_ERRORS_MAX {
            self.errors.push((at, text));
        }
    }

    /// Counts a visit to `node`. Returns `false` once `VISITS_MAX` is exceeded.
    fn visit(&mut self, node: &Node) -> bool {
        if self.visits <= VISITS_MAX {
            let text_bytes = node.scalar().map_or(0, |scalar| scalar.text.len());
            self.visits += 1 + text_bytes / BYTES_PER_VISIT;
        }
        self.visits <= VISITS_MAX
    }

    /// Reads a mapping. Returns `None` for null. For any other type, records an error and returns
    /// `None`. `path` is the setting's path, and `kind` names the expected type in that error.
    pub(crate) fn section(&mut self, node: &Rc<Node>, path: &str, kind: &str) -> Option<Section> {
        if !self.visit(node) || node.is_null() {
            return None;
        }
        let Kind::Mapping(entries) = &node.kind else {
            self.record_mismatch(node, kind, may_be_secret(path));
            return None;
        };
        if !self.check_unique_keys(entries) {
            return None;
        }

        let mut section = Section::new(path);
        self.collect(node, &mut section, 0);
        Some(section)
    }

    /// Reads a mapping like [`Self::section`], and names it by its `path` in a type error.
    pub(crate) fn section_at(&mut self, node: &Rc<Node>, path: &str) -> Option<Section> {
        self.section(node, path, path)
    }

    /// Reads the mapping under `key` of `parent`.
    pub(crate) fn subsection(
        &mut self,
        parent: &mut Section,
        key: &'static str,
    ) -> Option<Section> {
        let node = parent.take(key)?;
        let path = parent.path_of(key);
        self.section_at(&node, &path)
    }

    fn check_unique_keys(&mut self, entries: &[(Rc<Node>, Rc<Node>)]) -> bool {
        let mut lines: HashMap<&str, usize> = HashMap::new();
        let mut unique = true;
        for (key, _) in entries {
            if !self.visit(key) {
                return false;
            }

            let Some(scalar) = key.scalar() else { continue };
            if let Some(first) = lines.get(scalar.text.as_str()) {
                unique = false;
                let text = scalar.text.as_str();
                let text = format!("mapping key {text:?} already defined at line {first}");
                self.record_error(key.at, text);
            } else {
                lines.insert(&scalar.text, key.at.line);
            }
        }

        unique
    }

    /// Adds a mapping's entries to `section`, skipping keys that are already present. Direct
    /// entries come first, followed by entries from YAML merge keys (`<<`) in order.
    fn collect(&mut self, node: &Rc<Node>, section: &mut Section, depth: usize) {
        let Kind::Mapping(entries) = &node.kind else {
            self.record_error(
                node.at,
                "map merge requires map or sequence of maps as the value".to_owned(),
            );
            return;
        };

        let mut merged = Vec::new();
        for (key, value) in entries {
            if !self.visit(key) {
                return;
            }
            match key.scalar() {
                Some(scalar) if scalar.tag == Tag::Merge => merged.push(Rc::clone(value)),
                Some(scalar) if scalar.tag == Tag::Null => {}
                Some(scalar) => section.insert(&scalar.text, key, value),
                None => self.record_mismatch(key, "string", false),
            }
        }

        for source in merged {
            if depth >= MERGE_DEPTH_MAX || !self.visit(&source) {
                return;
            }

            match &source.kind {
                Kind::Sequence(sources) => {
                    for source in sources {
                        if !self.visit(source) {
                            return;
                        }
                        self.collect(source, section, depth + 1);
                    }
                }
                _ => self.collect(&source, section, depth + 1),
            }
        }
    }

    /// Reports the unread keys in `section` as unknown. Call this after reading a section that has
    /// a fixed set of keys.
    pub(crate) fn close(&mut self, section: &Section) {
        self.record_misplaced_sections(section);

        for IgnoredKey { at, text, is_hint } in section.unknown_key_warnings() {
            if is_hint {
                self.hint(at, text);
            } else {
                self.warn(at, text);
            }
        }
    }

    /// Records an error for each section that has no effect inside `section`.
    pub(crate) fn record_misplaced_sections(&mut self, section: &Section) {
        for (at, text) in section.misplaced_section_errors() {
            self.record_error(at, text);
        }
    }

    /// Returns the non-null items of the list under `key`.
    pub(crate) fn list(
        &mut self,
        section: &mut Section,
        key: &'static str,
        kind: &str,
    ) -> Vec<Rc<Node>> {
        let Some(node) = section.take(key) else {
            return Vec::new();
        };
        if !self.visit(&node) || node.is_null() {
            return Vec::new();
        }
        let Kind::Sequence(items) = &node.kind else {
            let is_secret = may_be_secret(&section.path);
            self.record_mismatch(&node, kind, is_secret);
            return Vec::new();
        };

        let mut non_null_items = Vec::new();
        for item in items {
            if !self.visit(item) {
                return Vec::new();
            }
            if !item.is_null() {
                non_null_items.push(Rc::clone(item));
            }
        }
        non_null_items
    }

    /// Reads a list of strings and resolves environment references.
    pub(crate) fn strings(&mut self, section: &mut Section, key: &'static str) -> Vec<String> {
        let items = self.list(section, key, "[]string");
        let path = section.path_of(key);
        items
            .iter()
            .filter_map(|item| Some(self.setting_text(&path, item)?.to_string()))
            .collect()
    }

    /// Reads a list of strings or a single comma-separated string.
    pub(crate) fn comma_separated(
        &mut self,
        section: &mut Section,
        key: &'static str,
    ) -> Vec<String> {
        let is_list = section
            .peek(key)
            .is_some_and(|node| matches!(node.kind, Kind::Sequence(_)));
        let texts = if is_list {
            self.strings(section, key)
        } else {
            vec![self.string(section, key)]
        };

        texts
            .iter()
            .flat_map(|text| user_input::split_list(text))
            .map(str::to_owned)
            .collect()
    }

    /// Reads a list of strings with their positions, without resolving environment references.
    pub(crate) fn literals(
        &mut self,
        section: &mut Section,
        key: &'static str,
    ) -> Vec<(Position, String)> {
        let items = self.list(section, key, "[]string");
        let mut texts = Vec::new();
        for item in items {
            match item.scalar() {
                Some(scalar) if scalar.tag != Tag::Binary => {
                    self.listing.add_text(&section.path_of(key), &scalar.text);
                    texts.push((item.at, scalar.text.as_str().to_owned()));
                }
                _ => self.record_mismatch(&item, "string", false),
            }
        }
        texts
    }

    /// Reads a string. Returns an empty string if `key` is missing.
    pub(crate) fn string(&mut self, section: &mut Section, key: &'static str) -> String {
        std::mem::take(&mut *self.text_of(section, key))
    }

    /// Reads the path of a certificate file, whose expiry the server will watch. Returns an empty
    /// string if `key` is missing.
    pub(crate) fn certificate_file(&mut self, section: &mut Section, key: &'static str) -> String {
        let path = self.string(section, key);
        if !path.is_empty() {
            self.certificate_files
                .push((section.path_of(key), path.clone().into()));
        }
        path
    }

    /// Reads a secret, or returns an empty one if `key` is missing. Strips trailing line breaks,
    /// which often come from files and environment variables.
    pub(crate) fn secret(&mut self, section: &mut Section, key: &'static str) -> SecretString {
        let mut text = self.text_of(section, key);
        let end = text.trim_end_matches(['\r', '\n']).len();
        text.truncate(end);
        SecretString::new(std::mem::take(&mut *text))
    }

    fn text_of(&mut self, section: &mut Section, key: &'static str) -> Zeroizing<String> {
        let node = section.take(key);
        node.and_then(|node| self.setting_text(&section.path_of(key), &node))
            .unwrap_or_default()
    }

    /// Reads and records `node` as a text of the setting `path`. Returns `None` if it has no text.
    fn setting_text(&mut self, path: &str, node: &Rc<Node>) -> Option<Zeroizing<String>> {
        let mut text = self.value(node, "string")?.text;
        hide_secret_given_as_path(path, &mut text);
        self.listing.add_text(path, &text);
        self.given.add(path, node.at, &text);
        Some(text)
    }

    /// Reads `node` as a string. Null yields an empty string.
    pub(crate) fn text(&mut self, node: &Rc<Node>) -> String {
        let value = self.value(node, "string");
        value.map_or_else(String::new, |value| value.text.as_str().to_owned())
    }

    /// Reads a duration, or returns zero if `key` is missing. A unit is required, even for 0.
    pub(crate) fn duration(&mut self, section: &mut Section, key: &'static str) -> GoDuration {
        self.optional_duration(section, key).unwrap_or_default()
    }

    /// Reads a duration. Returns `None` if `key` is missing or invalid.
    pub(crate) fn optional_duration(
        &mut self,
        section: &mut Section,
        key: &'static str,
    ) -> Option<GoDuration> {
        const KIND: &str = "time.Duration";
        let node = section.take(key)?;
        let value = self.value(&node, KIND)?;

        let parsed = match value.tag {
            Tag::Str => GoDuration::parse(&value.text),
            _ => None,
        };

        self.given.add(&section.path_of(key), node.at, &value.text);
        match &parsed {
            Some(duration) => self.listing.add_public(&section.path_of(key), duration),
            None => self.record_scalar_mismatch(node.at, value.tag, &value.text, KIND),
        }
        parsed
    }

    /// Reads a boolean, which is `false` if `key` is missing. Accepts the YAML 1.1 spellings,
    /// quoted or not.
    pub(crate) fn boolean(&mut self, section: &mut Section, key: &'static str) -> bool {
        const KIND: &str = "bool";
        let Some(node) = section.take(key) else {
            return false;
        };
        let Some(value) = self.value(&node, KIND) else {
            return false;
        };

        let is_on = match value.text.as_str() {
            "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => {
                true
            }
            "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False"
            | "FALSE" => false,
            text => {
                self.record_scalar_mismatch(node.at, value.tag, text, KIND);
                false
            }
        };

        self.given.add(&section.path_of(key), node.at, &value.text);
        self.listing.add_public(&section.path_of(key), &is_on);
        is_on
    }

    /// Reads the scalar in `node`. Returns `None` for null. For a non-scalar, records an error and
    /// returns `None`.
    fn value(&mut self, node: &Rc<Node>, kind: &str) -> Option<Value> {
        if !self.visit(node) || node.is_null() {
            return None;
        }
        let Some(Scalar { text, tag }) = node.scalar() else {
            self.record_mismatch(node, kind, false);
            return None;
        };
        if *tag == Tag::Binary {
            self.record_error(node.at, mismatch_text("!!binary", kind));
            return None;
        }

        let Some(name) = reference(text) else {
            if let Some(problem) = misread_text(text) {
                self.warn(node.at, format!("the value {problem}"));
            }
            return Some(Value {
                text: text.clone(),
                tag: *tag,
            });
        };

        match (self.env)(name) {
            Some(text) => Some(Value {
                text: Zeroizing::new(text),
                tag: Tag::Str,
            }),
            None => {
                // Settings are not read in file order, so keep the one that is first in the file.
                let missing_variable = (node.at, name.to_owned());
                if self
                    .missing_variable
                    .as_ref()
                    .is_none_or(|first| missing_variable < *first)
                {
                    self.missing_variable = Some(missing_variable);
                }
                None
            }
        }
    }

    /// Records that `node` is not of the type `kind`. The error quotes the start of a scalar,
    /// unless `is_secret` is set.
    fn record_mismatch(&mut self, node: &Node, kind: &str, is_secret: bool) {
        let found = match &node.kind {
            Kind::Sequence(_) => "!!seq",
            Kind::Mapping(_) => "!!map",
            Kind::Scalar(scalar) if is_secret => scalar.tag.name(),
            Kind::Scalar(scalar) => {
                return self.record_scalar_mismatch(node.at, scalar.tag, &scalar.text, kind);
            }
        };
        self.record_error(node.at, mismatch_text(found, kind));
    }

    fn record_scalar_mismatch(&mut self, at: Position, tag: Tag, text: &str, kind: &str) {
        let excerpt = if text.len() > 10 {
            let start: String = text.chars().take(7).collect();
            format!("{start}...")
        } else {
            text.to_owned()
        };

        let found = format!("{} `{excerpt}`", tag.name());
        self.record_error(at, mismatch_text(&found, kind));
    }
}

/// Formats a type error as MinIO KES does. Adds advice if the Go type name in the message wouldn't
/// help the user.
fn mismatch_text(found: &str, kind: &str) -> String {
    let advice = match kind {
        "time.Duration" => "; write a number with a unit, such as 5m",
        "bool" => "; write true or false",
        "[]string" => "; write a list, such as [ a, b ]",
        _ => "",
    };
    format!("cannot unmarshal {found} into {kind}{advice}")
}

fn sort_by_position(mut notes: Vec<(Position, String)>) -> Vec<String> {
    notes.sort();
    notes
        .into_iter()
        .map(|(at, text)| format!("line {}: {text}", at.line))
        .collect()
}

/// Returns whether a misplaced scalar at `path`, where a mapping is expected, could be a wrongly
/// indented secret.
fn may_be_secret(path: &str) -> bool {
    path.starts_with("keystore.")
        || path.starts_with("cluster.root_key")
        || path.starts_with("cluster.join_secret")
        || path.starts_with("cluster.snapshots.s3")
        || path.starts_with("migrate.from.")
        || matches!(
            path,
            "telemetry.traces.headers" | "telemetry.metrics.headers"
        )
}
