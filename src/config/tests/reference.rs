//! Checks that the manual lists exactly the settings that the code reads.
//!
//! The settings are discovered by parsing documents, because `Section` records every key that the
//! code tries to read. Each recorded key is then given a subsection, to discover the keys below it.

use std::collections::BTreeSet;

use super::*;
use crate::section::{REQUESTED_PATHS, legacy_paths};

const CONFIGURATION: &str = include_str!("../../docs/reference/configuration.md");
const KEYSTORES: &str = include_str!("../../docs/deploy/keystores.md");

/// Possible values of a key that has nested keys: a section, a section with user-defined keys, and
/// a list.
const FORMS: [&str; 3] = ["{}", "{\"<name>\": {}}", "[{}]"];

/// Path of the section that has the same settings as `keystore`. The manual doesn't repeat them.
const SECOND_KEYSTORE: &str = "migrate.from";

/// Returns the paths that the code tries to read while parsing `yaml`. Parse errors are ignored.
fn requested_paths(yaml: &str) -> BTreeSet<String> {
    REQUESTED_PATHS.set(BTreeSet::new());
    drop(parse(yaml.as_bytes(), &|_| None));
    REQUESTED_PATHS.take()
}

/// Returns the paths that the code tries to read below `path` if that key is present.
fn requested_paths_below(path: &str) -> BTreeSet<String> {
    let prefix = format!("{path}.");
    // Nest each form in the keys of the path: `a.b` and `{}` yield `{"a": {"b": {}}}`.
    let documents = FORMS.iter().map(|form| {
        path.rsplit('.').fold((*form).to_owned(), |value, key| {
            format!("{{\"{key}\": {value}}}")
        })
    });
    documents
        .flat_map(|yaml| requested_paths(&yaml))
        .filter(|path| path.starts_with(&prefix))
        .collect()
}

/// Returns all settings that the code reads.
fn settings() -> BTreeSet<String> {
    let mut settings = BTreeSet::new();
    let mut paths: Vec<String> = requested_paths("{}").into_iter().collect();
    while let Some(path) = paths.pop() {
        let children = requested_paths_below(&path);
        if children.is_empty() || path == SECOND_KEYSTORE {
            settings.insert(path);
        } else {
            paths.extend(children);
        }
    }
    settings
}

/// Returns the settings in the first column of the Markdown tables in `page`.
///
/// Only tables whose first heading starts with `setting` are read. If that heading has a path in
/// backticks, the settings of the table are relative to the path.
fn documented_settings(page: &str) -> BTreeSet<String> {
    let mut settings = BTreeSet::new();
    // The prefix of the settings in the current table, or `None` outside of a table of settings.
    let mut prefix: Option<String> = None;
    let is_separator_row = |line: &str| line.starts_with("|-");
    for line in page.lines().filter(|line| !is_separator_row(line)) {
        let Some(cell) = first_cell(line) else {
            prefix = None;
            continue;
        };

        if cell.starts_with("setting") {
            prefix = Some(match code_spans(cell).next() {
                Some(path) => format!("{path}."),
                None => String::new(),
            });
        } else if let Some(prefix) = &prefix {
            for name in code_spans(cell) {
                // The manual calls a user-defined key `<name>` or `<path>`.
                settings.insert(format!("{prefix}{name}").replace("<path>", "<name>"));
            }
        }
    }
    settings
}

/// Returns the first cell of a table row, or `None` if `line` is not part of a table.
fn first_cell(line: &str) -> Option<&str> {
    line.strip_prefix("| ")?.split(" | ").next()
}

/// Returns the parts of `text` that are between backticks.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

#[test]
fn every_setting_is_in_the_manual() {
    let settings = settings();
    for setting in [
        "address",
        "policy.<name>.allow",
        "keys.name",
        "keystore.vault.approle.id",
    ] {
        assert!(settings.contains(setting), "{setting}: {settings:?}");
    }
    let documented = &documented_settings(CONFIGURATION) | &documented_settings(KEYSTORES);
    let missing = &settings - &documented;
    assert!(missing.is_empty(), "not in the manual: {missing:?}");
    let unknown = &documented - &settings;
    assert!(unknown.is_empty(), "no settings: {unknown:?}");
}

/// A support bundle contains a *listing* of the configuration. It shows `(hidden)` for the value of
/// every string setting that neither `PUBLIC_SECTIONS` nor `PUBLIC_SETTINGS` in `listing.rs`
/// covers.
///
/// This test notices a new `cluster` setting that is hidden by accident. If the setting is not
/// secret, add it to `PUBLIC_SETTINGS`.
#[test]
fn only_known_cluster_settings_are_hidden_from_the_listing() {
    let is_hidden = |name: &&str| {
        let yaml = format!("cluster: {{{name}: text}}");
        file::File::parse(&yaml, &|_| None).is_ok_and(|file| file.listing.contains("(hidden)"))
    };

    let settings = settings();
    let hidden: Vec<_> = settings
        .iter()
        .filter_map(|path| path.strip_prefix("cluster."))
        .filter(|name| !name.contains('.'))
        .filter(is_hidden)
        .collect();

    // These are the known cases. They are not secret, but `PUBLIC_SETTINGS` doesn't have them.
    assert_eq!(
        hidden,
        ["low_memory", "raise_level_after", "site", "without_quorum"]
    );
}

#[test]
fn old_names_are_in_the_manual() {
    for path in legacy_paths() {
        let row = format!("\n| `{}` |", path.replace('*', "<name>"));
        assert!(CONFIGURATION.contains(&row), "{path}");
    }
}

/// Each example is part of a valid configuration and causes no warnings.
#[test]
fn examples_are_valid() {
    let blocks = CONFIGURATION
        .split("```yaml\n")
        .skip(1)
        .filter_map(|block| block.split("```").next());

    let mut example_count = 0;
    for block in blocks {
        let has_section = |section: &str| block.lines().any(|line| line.starts_with(section));
        let mut yaml = block.to_owned();
        for required in [
            "admin: {identity: disabled}\n",
            "tls: {key: k, cert: c}\n",
            "keystore: {fs: {path: /keys}}\n",
        ] {
            let section = required.split(' ').next().unwrap_or_default();
            if !has_section(section) {
                yaml.push_str(required);
            }
        }

        // Leave the OpenTelemetry variables unset, because they take effect even if the file
        // doesn't reference them.
        let env = |name: &str| (!name.starts_with("OTEL_")).then(|| IDENTITY.to_owned());
        let config = parse(yaml.as_bytes(), &env).unwrap_or_else(|error| panic!("{error}\n{yaml}"));
        assert!(config.warnings.is_empty(), "{:?}\n{yaml}", config.warnings);
        example_count += 1;
    }

    assert!(example_count > 10, "{example_count}");
}
