//! Checks the imports between the top-level modules of the large crates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::visit::Visit as _;

use super::Source;
use crate::files_with;

/// For each top-level module of a crate, the paths that it uses in the other modules.
type Imports = BTreeMap<String, BTreeSet<Vec<String>>>;

fn imports_of(crate_name: &str) -> Imports {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folder = root.join("src").join(crate_name);
    let mut files = Vec::new();
    files_with(&["rs"], &folder, &mut files);

    let mut imports = Imports::new();
    for file in files {
        let text = std::fs::read_to_string(&file).expect("source");
        let path = file.strip_prefix(root).expect("below the root");
        let mut source = Source::new(&path.to_string_lossy(), &text);
        source.visit_file(&syn::parse_file(&text).expect("Rust"));

        let is_test = source.module.iter().any(|name| name.starts_with("test"));
        if let Some(name) = source.module.get(1).filter(|_| !is_test) {
            let paths = imports.entry(name.clone()).or_default();
            paths.extend(source.siblings);
        }
    }
    assert!(imports.len() > 5, "{crate_name} was not found");
    imports
}

/// Returns the modules that are in a cycle, or import from one.
fn modules_with_cycles(mut imports: Imports) -> Vec<String> {
    // Repeatedly remove the modules that import none of the remaining modules.
    for _ in 0..imports.len() {
        let left: BTreeSet<String> = imports.keys().cloned().collect();
        imports.retain(|_, paths| paths.iter().any(|path| left.contains(&path[0])));
    }
    imports.into_keys().collect()
}

#[test]
fn the_modules_of_a_crate_form_no_cycle() {
    for name in ["api", "raft", "storage", "cluster", "node", "cli"] {
        let modules = modules_with_cycles(imports_of(name));
        assert!(modules.is_empty(), "{name} has a cycle among: {modules:?}");
    }
}

#[test]
fn no_import_through_the_root_of_a_crate_hides_a_cycle() {
    for name in ["raft", "storage", "cluster", "node", "cli"] {
        let imports = imports_of(name);
        for path in imports.values().flatten() {
            assert!(
                imports.contains_key(&path[0]),
                "{name} imports {path:?} from lib.rs"
            );
        }
    }
}

#[test]
fn a_cycle_is_found() {
    let imports = |edges: [(&str, &str); 2]| {
        edges
            .map(|(from, to)| (from.to_owned(), [vec![to.to_owned()]].into()))
            .into()
    };
    assert!(modules_with_cycles(imports([("a", "b"), ("b", "c")])).is_empty());
    assert_eq!(
        modules_with_cycles(imports([("a", "b"), ("b", "a")])),
        ["a", "b"]
    );
}

#[test]
fn only_one_module_of_the_api_imports_the_front_ends() {
    let imports = imports_of("api");
    for front_end in ["aws", "kes", "transit"] {
        let users: Vec<_> = imports
            .iter()
            .filter(|(_, paths)| paths.iter().any(|path| path[0] == front_end))
            .map(|(name, _)| name)
            .collect();
        assert_eq!(users, ["front_ends"], "{front_end}");
    }
}

#[test]
fn only_the_arguments_of_a_command_are_imported() {
    let cli = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/cli");
    let is_command = |name: &str| {
        ["args", "args.rs"]
            .iter()
            .any(|args| cli.join(name).join(args).exists())
    };

    for (module, paths) in imports_of("cli") {
        for path in paths.iter().filter(|path| is_command(&path[0])) {
            let is_arguments = path.get(1).is_some_and(|name| name == "args");
            assert!(is_arguments, "{module} imports {path:?}");
        }
    }
}
