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
fn profiles_of_installed_programs_only_set_the_optimization() {
    let mut optimized = profile("optimized");
    assert_eq!(optimized.remove("inherits"), Some("release".into()));

    for mut profile in [profile("release"), optimized] {
        let packages = profile.remove("package").expect("settings of packages");
        let sections = table(&packages).values().map(table).chain([&profile]);
        for setting in sections.flat_map(Table::keys) {
            assert!(
                OPTIMIZATION_SETTINGS.contains(&setting.as_str()),
                "`{setting}` could change how an installed program behaves"
            );
        }
    }
}

/// The level that a package inherits from `release` outranks the general level of `optimized`.
#[test]
fn the_optimized_profile_inherits_no_lower_level() {
    let optimized = profile("optimized");

    for (name, inherited) in table(&profile("release")["package"]) {
        let settings = optimized["package"].get(name).unwrap_or(inherited);
        assert_eq!(
            settings["opt-level"], optimized["opt-level"],
            "set the level of {name} in [profile.optimized.package]"
        );
    }
}
