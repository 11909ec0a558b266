//! Compares the crates and their dependencies with the table in `src/README.md`.

use std::collections::BTreeSet;
use std::path::Path;

use toml::Table;

/// Returns the folders of the crates in the table, from the top to the bottom.
fn listed_crates() -> Vec<&'static str> {
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/", "src/README.md"))
        .lines()
        .filter_map(|row| {
            row.split('|')
                .nth(2)?
                .trim()
                .strip_prefix('`')?
                .strip_suffix('`')
        })
        .collect()
}

#[test]
fn the_table_lists_every_crate() {
    let folders =
        std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).expect("src");
    let crates: BTreeSet<_> = folders
        .map(|folder| folder.expect("a folder"))
        .filter(|folder| folder.path().join("Cargo.toml").exists())
        .map(|folder| folder.file_name().into_string().expect("a name"))
        .collect();
    assert_eq!(
        crates,
        listed_crates().into_iter().map(str::to_owned).collect()
    );
}

#[test]
fn a_crate_uses_only_crates_that_stand_below_it() {
    let listed = listed_crates();
    let mut violations = Vec::new();
    for (row, name) in listed.iter().enumerate() {
        // The helpers for tests use the crates that they help to test.
        if *name == "test_services" {
            continue;
        }

        let path = format!("{}/src/{name}/Cargo.toml", env!("CARGO_MANIFEST_DIR"));
        let manifest: Table = std::fs::read_to_string(path)
            .expect("a manifest")
            .parse()
            .expect("TOML");
        let dependencies = manifest["dependencies"].as_table().expect("a table").keys();
        let own_crates = dependencies.filter_map(|dependency| dependency.strip_prefix("keswick-"));
        for used in own_crates.map(|used| used.replace('-', "_")) {
            if !listed[row + 1..].contains(&used.as_str()) {
                violations.push(format!("`{name}` uses `{used}`"));
            }
        }
    }
    assert!(
        violations.is_empty(),
        "src/README.md has another order: {violations:#?}"
    );
}
