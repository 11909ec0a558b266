//! Checks that every rig belongs to a suite of `.ci/table`, and the records in `.ci/passed`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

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
    assert_eq!(names, matches(&path(".ci/table"), r"^([^\s=]+)"));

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

#[test]
fn every_record_belongs_to_a_row() {
    let [records, rows] = [".ci/passed", ".ci/table"].map(|file| matches(&path(file), r"^(\S+)"));
    assert_eq!(records.difference(&rows).next(), None);
}

#[test]
#[ignore = "needs Git"]
fn a_pass_replaces_its_record_and_is_stale_after_a_release() {
    let script = r#"
        set -euo pipefail
        export GIT_{AUTHOR,COMMITTER}_{NAME=test,EMAIL=test@example.org} GIT_CONFIG_GLOBAL=/dev/null
        commit() { git add --all && git commit --quiet --allow-empty --message "$1"; }
        releases=cluster-tests/rigs/compatibility/releases
        mkdir -p $releases/1.0.0 scripts/testing
        cp -r "$0/.ci" . && cp "$0/$releases.sh" $releases.sh && cp "$0"/scripts/testing/{isolate.sh,supervise.py} scripts/testing
        printf '%s\n' 'old long kes' 'new long kes' 'part long kes' 'never long kes' 'new=1 seeded kes' >.ci/table
        echo '# records' >.ci/passed && : >.ci/seeds
        git init --quiet && commit release
        . .ci/jobs

        start_recording && record_pass old 1 && record_pass new 1
        echo "| 1.0.0 | $recorded_commit |" >cluster-tests/rigs/compatibility/releases/README.md
        if start_recording; then exit 3; fi
        record_pass never 1 >/dev/null
        commit change

        start_recording && record_pass new 61 && record_pass new=7 1 && record_pass never=event 1 && record_pass part 1 'in part'
        awk '/^[a-z]/ { print $1, $3 }' .ci/passed
        .ci/stale | sed '$d' || echo "exit code $?""#;
    let folder = tempfile::tempdir().expect("a folder");

    let output = Command::new("bash")
        .args(["-c", script, env!("CARGO_MANIFEST_DIR")])
        .current_dir(&folder)
        .output()
        .expect("Bash");

    let expected = "new 2\nnew=1 1\nold 1\npart 1\n\
        These have passed only in part, and their output says what is left out: part\n\
        2 of 5 suites have not passed since release 1.0.0\n    never\n    old\nexit code 1\n";
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        expected,
        "{output:?}"
    );
}
