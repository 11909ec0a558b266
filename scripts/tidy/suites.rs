//! Checks that every rig belongs to a suite of `.ci/table`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use regex_lite::Regex;

/// Files outside `cluster-tests/rigs` that run rigs: the suites, tests that suites run, and the benchmark.
const CALLERS: [&str; 5] = [
    ".ci/setup",
    ".ci/suites",
    "cluster-tests/apis/aws_kms.rs",
    "cluster-tests/monitoring/prometheus.rs",
    "scripts/bench/run.sh",
];

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// Returns the first group of each match of `pattern` in `file`, apart from those in comments.
fn matches(file: &Path, pattern: &str) -> BTreeSet<String> {
    let pattern = Regex::new(pattern).expect("a pattern");
    let text = std::fs::read_to_string(file).expect("a file");
    let code = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    code.flat_map(|line| pattern.captures_iter(line))
        .map(|found| found[1].to_owned())
        .collect()
}

/// Returns the paths that the scripts which `caller` names or imports can have.
fn named_scripts(caller: &Path) -> BTreeSet<PathBuf> {
    let modules = matches(caller, r"^(?:from|import) (\w+)").into_iter();
    let mut names = matches(
        caller,
        r"(?:\$\w+/|cluster-tests/rigs/)*(\w[\w/-]*\.(?:sh|py))\b",
    );
    names.extend(modules.map(|module| module + ".py"));

    let own = caller.parent().expect("a folder");
    let folders = [path(super::RIGS), own.to_owned(), own.join("python")];
    folders
        .iter()
        .flat_map(|folder| names.iter().map(|name| folder.join(name)))
        .flat_map(|path| path.canonicalize())
        .collect()
}

#[test]
fn a_suite_runs_every_script_of_the_rigs() {
    let mut scripts = Vec::new();
    super::files_with(&["sh", "py"], &path(super::RIGS), &mut scripts);
    let mut unused = scripts
        .iter()
        .flat_map(|script| script.canonicalize())
        .collect::<BTreeSet<_>>();

    let mut callers = Vec::from(CALLERS.map(path));
    while let Some(caller) = callers.pop() {
        callers.extend(
            named_scripts(&caller)
                .iter()
                .filter_map(|script| unused.take(script)),
        );
    }
    assert!(
        unused.is_empty(),
        "call these from .ci/suites, or delete them: {unused:#?}"
    );
}

#[test]
fn every_suite_has_a_row_a_function_and_a_listed_group() {
    let functions = matches(&path(".ci/suites"), r"^suite_(\w+)\(\)");
    let names = functions
        .iter()
        .map(|name| name.replace('_', "-"))
        .collect::<BTreeSet<_>>();
    assert_eq!(names, matches(&path(".ci/table"), r"^(\S+)"));

    let listed = matches(&path(".ci/run"), r"(?:^ +list .*:|^parallel_groups=)(.*)");
    let words = listed
        .iter()
        .flat_map(|line| line.split([' ', '(', ')']))
        .collect::<Vec<_>>();
    for group in matches(&path(".ci/table"), r"^\S+ +(\S+)") {
        assert!(
            words.contains(&&*group) && !names.contains(&group),
            "{group}"
        );
    }
}
