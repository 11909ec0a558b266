//! Checks that tests which bound real time have the prefix `timed_` and are ignored, so that only `.ci/run` runs them, alone.
//!
//! The check finds the usual form of such a bound, in the test function itself.

use std::path::Path;

use regex_lite::Regex;

/// Returns the names of the tests in the formatted `source` that bound real time, but would run beside other tests.
fn unmarked_tests(source: &str) -> Vec<&str> {
    let bound = Regex::new(r"assert!\(\s*[\w.]+\.elapsed\(\) < Duration::").expect("a pattern");
    let mut names = Vec::new();
    for (start, _) in source.match_indices("#[").filter(|(at, _)| {
        ["#[test]", "#[tokio::test"]
            .iter()
            .any(|attribute| source[*at..].starts_with(attribute))
    }) {
        let indent = source[..start].rsplit('\n').next().unwrap_or_default();
        let test = source[start..].split_once(&format!("\n{indent}}}"));
        let Some((attributes, function)) = test.and_then(|(test, _)| test.split_once("fn ")) else {
            continue;
        };
        let is_unmarked = if function.starts_with("timed_") {
            !attributes.contains("#[ignore")
        } else if attributes.contains("idle machine") {
            true
        } else {
            function.contains("elapsed")
                && !attributes.contains("start_paused")
                && bound.is_match(function)
        };
        names.extend(function.split('(').next().filter(|_| is_unmarked));
    }
    names
}

#[test]
fn tests_that_bound_real_time_run_alone() {
    let mut files = Vec::new();
    for folder in ["src", "cluster-tests"] {
        super::files_with(
            &["rs"],
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(folder),
            &mut files,
        );
    }
    let mut violations = Vec::new();
    for file in files {
        let source = std::fs::read_to_string(&file).expect("source");
        violations.extend(
            unmarked_tests(&source)
                .iter()
                .map(|name| format!("{}: {name}", file.display())),
        );
    }
    assert!(
        violations.is_empty(),
        "pause the clock, or add the prefix `timed_` and `#[ignore]`: {violations:#?}"
    );
}

#[test]
fn unmarked_tests_are_found() {
    let bound = "assert!(began.elapsed() < Duration::from_secs(1));";
    for (head, body, count) in [
        ("#[test]\nfn f", bound, 1),
        ("#[test]\nfn timed_f", bound, 1),
        (
            "#[test]\n#[ignore = \"needs an idle machine\"]\nfn f",
            "",
            1,
        ),
        ("#[test]\n#[ignore]\nfn timed_f", bound, 0),
        ("#[tokio::test(start_paused = true)]\nfn f", bound, 0),
        ("#[test]\nfn f", "assert!(a.elapsed() < WAIT_TIMEOUT);", 0),
    ] {
        let source = format!("{head}() {{\n    {body}\n}}\n");
        assert_eq!(unmarked_tests(&source).len(), count, "{source}");
    }
}
