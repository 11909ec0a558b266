//! Reads and changes single settings in the text of a configuration file. Comments and all other
//! lines stay as they are.
//!
//! A section is given as the keys that lead to it, such as `["cluster", "timing"]`. A change edits
//! lines of the text, and then parses the result to verify that no other setting has changed.

use std::collections::HashSet;
use std::rc::Rc;

use keswick_base::secret::SecretString;

use crate::node::{Kind, Node, parse_document};

/// Reason why a setting can't be read or changed.
#[derive(Debug, thiserror::Error)]
pub enum EditError {
    /// The file is not valid YAML.
    #[error(transparent)]
    Syntax(#[from] super::ConfigError),
    /// The section of the setting is missing.
    #[error("there is no section '{0}'")]
    NoSection(String),
    /// Changing one line would not be enough, for example in a section with braces or anchors.
    #[error("'{0}' is not on a line of its own; set it to {1} by hand")]
    Layout(String, String),
    /// Turning the lines of a setting into comments would change other settings too.
    #[error("'{0}' is not on lines of its own; remove it by hand")]
    SharedLines(String),
}

/// Returns the names and values of all scalar settings in `section`, as they are written. A missing
/// section has none.
///
/// # Errors
///
/// Fails if `text` is not valid YAML.
pub fn settings(text: &str, section: &[&str]) -> Result<Vec<(String, String)>, EditError> {
    let root = parse_document(text)?.root;
    let scalars = find(&root, section)
        .map_or(&[][..], entries)
        .iter()
        .filter(|(_, value)| !value.is_null());
    let text = |node: &Node| Some(node.scalar()?.text.to_string());
    Ok(scalars
        .filter_map(|(key, value)| text(key).zip(text(value)))
        .collect())
}

/// Returns the scalar items of the list `setting`, or `None` if `text` has no such list.
pub fn list(text: &str, setting: &[&str]) -> Option<Vec<String>> {
    let root = parse_document(text).ok()?.root;
    let Kind::Sequence(items) = &find(&root, setting)?.kind else {
        return None;
    };
    items
        .iter()
        .map(|item| Some(item.scalar()?.text.to_string()))
        .collect()
}

/// Returns the names of the settings and subsections in `section`.
///
/// # Errors
///
/// [`EditError`] if `text` is not valid YAML.
pub fn keys(text: &str, section: &[&str]) -> Result<Vec<String>, EditError> {
    let root = parse_document(text)?.root;
    let section_entries = find(&root, section).map_or(&[][..], entries);
    Ok(section_entries
        .iter()
        .filter_map(|(key, _)| Some(key.scalar()?.text.to_string()))
        .collect())
}

/// Returns pairs of a setting, such as `tls.ca`, and its value, for each value that begins with a
/// slash.
///
/// # Errors
///
/// [`EditError`] if `text` is not valid YAML.
pub fn absolute_paths(text: &str) -> Result<Vec<(String, String)>, EditError> {
    let mut paths = values(text)?;
    paths.retain(|(_, value)| value.starts_with('/'));
    Ok(paths)
}

/// Returns pairs of a setting, such as `tls.ca`, and its value, for each scalar, including list
/// items.
///
/// # Errors
///
/// [`EditError`] if `text` is not valid YAML.
pub fn values(text: &str) -> Result<Vec<(String, String)>, EditError> {
    let root = parse_document(text)?.root;
    let mut pending: Vec<(String, &Node)> = vec![(String::new(), &root)];
    // Visit each node only once, because YAML aliases can lead to it any number of times.
    let mut visited = HashSet::new();

    let mut values = Vec::new();
    while let Some((setting, node)) = pending.pop() {
        if !visited.insert(std::ptr::from_ref(node)) {
            continue;
        }

        match &node.kind {
            Kind::Scalar(value) => {
                values.push((
                    setting.trim_start_matches('.').to_owned(),
                    value.text.to_string(),
                ));
            }
            Kind::Sequence(items) => {
                pending.extend(items.iter().map(|item| (setting.clone(), &**item)));
            }
            Kind::Mapping(entries) => pending.extend(entries.iter().filter_map(|(key, value)| {
                Some((format!("{setting}.{}", *key.scalar()?.text), &**value))
            })),
        }
    }
    Ok(values)
}

/// Returns `text` with the setting `key` of `section` set to the string `value`. `key` must need no
/// quotes in YAML.
///
/// # Errors
///
/// Fails if the section is missing, or if the result would differ from `text` in any other setting.
pub fn set(
    text: &str,
    section: &[&str],
    key: &str,
    value: &str,
) -> Result<SecretString, EditError> {
    // A JSON string is also a YAML string.
    let quoted = serde_json::Value::from(value).to_string();
    set_literal(text, section, key, value, quoted)
}

/// Returns `text` with `enabled: true` in the top-level `section`, which is appended if it is
/// missing.
///
/// # Errors
///
/// Fails if the result would differ from `text` in any other setting.
pub fn enable(text: &str, section: &str) -> Result<SecretString, EditError> {
    let old = parse_document(text)?.root;
    if find(&old, &[section]).is_some() {
        return set_literal(text, &[section], "enabled", "true", "true".to_owned());
    }

    let line_ending = if text.contains("\r\n") { "\r\n" } else { "\n" };
    let lines = [text, &format!("{section}:"), "  enabled: true", ""];
    let changed = SecretString::new(lines.join(line_ending));
    match parse_document(changed.expose()) {
        Ok(new)
            if find(&new.root, &[section, "enabled"]).is_some()
                && is_same_except(&old, &new.root, &[section]) =>
        {
            Ok(changed)
        }
        _ => Err(EditError::Layout(
            format!("{section}.enabled"),
            "true".to_owned(),
        )),
    }
}

/// Like [`set`], but writes `value` as the YAML text `literal`.
fn set_literal(
    text: &str,
    section: &[&str],
    key: &str,
    value: &str,
    literal: String,
) -> Result<SecretString, EditError> {
    let old = parse_document(text)?.root;
    let siblings = find(&old, section).map_or(&[][..], entries);
    let Some((first, _)) = siblings.first() else {
        return Err(EditError::NoSection(section.join(".")));
    };

    let path = [section, &[key]].concat();
    let has_value = |root: &Node| {
        find(root, &path)
            .and_then(Node::scalar)
            .is_some_and(|scalar| *scalar.text == value)
    };
    if has_value(&old) {
        return Ok(SecretString::new(text.to_owned()));
    }

    let existing = siblings.iter().find(|(name, _)| is_named(name, key));
    let last_scalar = siblings.iter().rfind(|(_, value)| value.scalar().is_some());
    // The new line is placed at this setting, and gets its indentation.
    let neighbour = existing.or(last_scalar).map_or(first, |(name, _)| name);

    let mut lines = text.split_inclusive('\n').collect::<Vec<_>>();
    let index = neighbour.at.line.saturating_sub(1);
    let line = lines.get(index).copied().unwrap_or_default();
    let indent = &line[..line.len() - line.trim_start_matches(' ').len()];
    let line_ending = if text.contains("\r\n") { "\r\n" } else { "\n" };

    let comment = if existing.is_some() {
        trailing_comment(line)
    } else {
        ""
    };
    let new_line = format!("{indent}{key}: {literal}{comment}{line_ending}");

    let range = if existing.is_some() {
        // Replace the setting's line.
        index..index + 1
    } else if last_scalar.is_some() && line.ends_with('\n') {
        // Insert after the last scalar setting.
        index + 1..index + 1
    } else {
        // Insert before the neighbour, which is a subsection, a list or an unterminated last line.
        index..index
    };
    if range.end <= lines.len() {
        lines.splice(range, [new_line.as_str()]);
    }

    let changed = SecretString::new(lines.concat());
    match parse_document(changed.expose()) {
        Ok(new) if has_value(&new.root) && is_same_except(&old, &new.root, &path) => Ok(changed),
        _ => Err(EditError::Layout(path.join("."), literal)),
    }
}

/// Returns `text` with `marker`, which starts a comment, before each line of the setting `key` of
/// `section`. A missing setting changes nothing.
///
/// # Errors
///
/// Fails if the result would differ from `text` in any other setting.
pub fn comment_out(
    text: &str,
    section: &[&str],
    key: &str,
    marker: &str,
) -> Result<SecretString, EditError> {
    let old = parse_document(text)?.root;
    let path = [section, &[key]].concat();
    let siblings = find(&old, section).map_or(&[][..], entries);
    let Some((name, _)) = siblings.iter().find(|(name, _)| is_named(name, key)) else {
        return Ok(SecretString::new(text.to_owned()));
    };

    let mut parts = Vec::new();
    // The indentation of the setting's first line, or `None` outside of the setting.
    let mut setting_indent: Option<usize> = None;
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let content = line.trim_start();
        if !content.is_empty() && !content.starts_with('#') {
            // Count a dash as indentation, because list items may start in the column of their key.
            let indent = line.len() - content.len() + usize::from(content.starts_with('-'));
            let continues_setting = setting_indent.is_some_and(|first| indent > first);
            if !continues_setting {
                let starts_setting = number == name.at.line;
                setting_indent = starts_setting.then_some(indent);
            }
            if setting_indent.is_some() {
                parts.push(marker);
            }
        }
        parts.push(line);
    }

    let changed = SecretString::new(parts.concat());
    match parse_document(changed.expose()) {
        Ok(new) if find(&new.root, &path).is_none() && is_same_except(&old, &new.root, &path) => {
            Ok(changed)
        }
        _ => Err(EditError::SharedLines(path.join("."))),
    }
}

/// Returns the comment at the end of `line` with the spaces before it, or an empty string if none
/// is recognized.
fn trailing_comment(line: &str) -> &str {
    let line = line.trim_end();
    let Some(start) = line.rfind(" #") else {
        return "";
    };
    // If a quote follows, the `#` may be part of a quoted value.
    if line[start..].contains(['"', '\'']) {
        return "";
    }

    let value_end = line[..start].trim_end().len();
    &line[value_end..]
}

fn find<'a>(root: &'a Node, path: &[&str]) -> Option<&'a Node> {
    path.iter()
        .try_fold(root, |node, key| node.first_value_of(key).map(Rc::as_ref))
}

fn entries(node: &Node) -> &[(Rc<Node>, Rc<Node>)] {
    match &node.kind {
        Kind::Mapping(entries) => entries,
        Kind::Scalar(_) | Kind::Sequence(_) => &[],
    }
}

fn is_named(node: &Node, name: &str) -> bool {
    node.scalar().is_some_and(|scalar| *scalar.text == name)
}

/// Returns whether two documents have the same settings, apart from the one at `path`.
fn is_same_except(old: &Node, new: &Node, path: &[&str]) -> bool {
    let [key, rest_of_path @ ..] = path else {
        return true;
    };

    let others = |node| {
        entries(node)
            .iter()
            .filter(|(name, _)| !is_named(name, key))
            .map(|(name, value)| (name.fingerprint(), value.fingerprint()))
            .collect::<Vec<_>>()
    };
    if others(old) != others(new) {
        return false;
    }

    match (old.first_value_of(key), new.first_value_of(key)) {
        (Some(old), Some(new)) => is_same_except(old, new, rest_of_path),
        // Only the setting itself may be missing, not a section on the way to it.
        _ => rest_of_path.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_id(text: &str) -> Result<String, String> {
        set(text, &["cluster"], "id", "01")
            .map(|text| text.expose().to_owned())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn one_line_is_added_or_replaced() {
        for (before, after) in [
            (
                "cluster:\n  a: 1\n  b:\n    c: 2\nid: 3\n",
                "cluster:\n  a: 1\n  id: \"01\"\n  b:\n    c: 2\nid: 3\n",
            ),
            (
                "cluster:\r\n    a: 1\r\n",
                "cluster:\r\n    a: 1\r\n    id: \"01\"\r\n",
            ),
            (
                "\u{feff}cluster:\n a: 1",
                "\u{feff}cluster:\n id: \"01\"\n a: 1",
            ),
            (
                "cluster:\n  id:   # none yet\n  a: ${A}\n",
                "cluster:\n  id: \"01\"   # none yet\n  a: ${A}\n",
            ),
            ("cluster:\n  id: 'a #b'\n", "cluster:\n  id: \"01\"\n"),
            ("cluster: {id: '01'}", "cluster: {id: '01'}"),
        ] {
            assert_eq!(with_id(before).as_deref(), Ok(after));
        }
    }

    #[test]
    fn a_section_is_enabled_or_appended() {
        for (before, after) in [
            ("a: 1", "a: 1\ns:\n  enabled: true\n"),
            ("s:\n  b: 1\n", "s:\n  b: 1\n  enabled: true\n"),
            ("s:\n  enabled: no # c\n", "s:\n  enabled: true # c\n"),
        ] {
            assert_eq!(enable(before, "s").expect("YAML").expose(), after);
        }
        assert!(enable("{a: 1}", "s").is_err());
    }

    #[test]
    fn no_other_setting_changes() {
        for text in [
            "cluster: {a: 1}\n",
            "cluster: {a: 1,\n  id: 2, b: 3\n}\n",
            "cluster:\n  a: |\n    text\n",
            "cluster:\n  id: &id 2\nother: *id\n",
            "other: &shared\n  a: 1\ncluster: *shared\n",
        ] {
            assert!(
                with_id(text).is_err_and(|error| error.contains("by hand")),
                "{text}"
            );
        }
        assert_eq!(
            with_id("a: 1\n"),
            Err("there is no section 'cluster'".to_owned())
        );
    }
}
