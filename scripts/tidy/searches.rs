//! Checks that a rig fails if the files or the blocks of the manual that it searches are missing.

use std::path::Path;
use std::process::Command;

use regex_lite::Regex;

const PAGE: &str = "## Full\n```sh\ntrue\n```\n## Empty\n```sh\n\n```\n";

/// Returns whether a script with the shared functions gets past `line`.
fn continues_after(line: &str) -> bool {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::write(folder.path().join("page"), PAGE).expect("written");
    let script = format!(
        "set -euo pipefail; . \"$0/checks.sh\"; . \"$0/manual-blocks.sh\"
        mkdir bare full; : >bare/log; echo text >full/log
        {line}
        echo continued"
    );

    let output = Command::new("bash")
        .args(["-c", &script])
        .arg(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join(super::RIGS)
                .join("common"),
        )
        .current_dir(&folder)
        .output()
        .expect("Bash");
    let has_continued = output.stdout.ends_with(b"continued\n");
    assert_eq!(has_continued, output.status.success(), "{output:?}");
    has_continued
}

#[test]
fn a_search_without_content_ends_the_script() {
    assert!(continues_after("! search secret -- full || fail found"));
    assert!(!continues_after("! search text -- full || fail found"));

    for arguments in [
        "secret -- missing",
        "secret -- full bare",
        "secret -- bare/log",
        "secret -- full/*.missing",
        "-f bare/log -- full",
        "-E '(' -- full",
        "secret full",
        "secret --",
    ] {
        let in_condition = format!("! search {arguments} || fail found");
        let in_argument = format!("echo \"$(search {arguments})\"");
        assert!(!continues_after(&in_condition), "{arguments}");
        assert!(!continues_after(&in_argument), "{arguments}");
    }
}

#[test]
fn a_missing_or_empty_block_ends_the_script() {
    let pastes =
        |arguments| continues_after(&format!("paste_into sh \"$(commands {arguments} | cat)\""));

    assert!(pastes("page Full"));
    for arguments in ["page Empty", "page Renamed", "page Full sh 2", "moved Full"] {
        assert!(!pastes(arguments), "{arguments}");
    }
}

#[test]
fn no_rig_takes_a_failure_of_grep_for_an_absent_text() {
    let negated = Regex::new(r"(^\s*|&& )! grep .*\|\| fail").expect("a pattern");
    let mut violations = Vec::new();
    for file in super::scripts(&["sh"]) {
        let script = std::fs::read_to_string(&file).expect("a script");
        let lines = script.lines().filter(|line| negated.is_match(line));
        violations.extend(lines.map(|line| format!("{}: {line}", file.display())));
    }
    assert!(violations.is_empty(), "use `search`: {violations:#?}");
}
