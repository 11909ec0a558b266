//! Checks the Cargo profiles of the programs that users install.

use toml::{Table, Value};

/// Settings that change only a program's size and speed. Others could make a panic abort the
/// server, or enable the hooks for tests, which depend on debug assertions.
const OPTIMIZATION_SETTINGS: [&str; 3] = ["codegen-units", "lto", "opt-level"];

fn profile(name: &str) -> Table {
    let manifest: Table = include_str!("../../Cargo.toml").parse().expect("TOML");
    table(&manifest["profile"][name]).clone()
}

fn table(value: &Value) -> &Table {
    value.as_table().expect("a table")
}

#[test]
fn the_profile_of_installed_programs_only_sets_the_optimization() {
    let mut release = profile("release");
    let packages = release.remove("package").expect("settings of packages");
    // These settings apply only to macros and build scripts.
    release.remove("build-override");

    let sections = table(&packages).values().map(table).chain([&release]);
    for setting in sections.flat_map(Table::keys) {
        assert!(
            OPTIMIZATION_SETTINGS.contains(&setting.as_str()),
            "`{setting}` could change how an installed program behaves"
        );
    }
}
