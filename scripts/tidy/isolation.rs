//! Checks that shell scripts remove and mount files only through `scripts/testing/isolate.sh`.

use std::path::Path;

use regex_lite::Regex;

/// Returns the numbers of the lines in `script` that remove or mount files outside the isolated namespace.
fn unprotected_lines(script: &str) -> Vec<usize> {
    let dangerous =
        Regex::new(r#"(^\s*|[;&|('"]\s*)(rm|rmdir|u?mount)\s|\s-delete(\s|$)"#).expect("a pattern");
    let code = (1..)
        .zip(script.lines())
        .filter(|(_, line)| !line.trim_start().starts_with('#'));
    // A script that checks this variable either re-executes itself in the namespace or exits, so the rest is protected.
    code.take_while(|(_, line)| !line.contains("${KES_ISOLATED:"))
        .filter(|(_, line)| dangerous.is_match(line))
        .filter(|(_, line)| !line.contains("isolate") && !line.contains("unshare --mount"))
        .map(|(number, _)| number)
        .collect()
}

#[test]
fn scripts_remove_and_mount_files_only_in_a_namespace() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::from(
        [
            "jobs", "lint", "records", "run", "search", "setup", "stale", "suites",
        ]
        .map(|name| root.join(".ci").join(name)),
    );
    files.extend(super::scripts(&["sh"]));
    files.retain(|file| !file.ends_with("scripts/testing/isolate.sh"));
    // The playbooks are part of the product, and change the hosts of its users. Their tests isolate them.
    files.retain(|file| !file.starts_with(root.join("scripts/ansible")));
    // The same holds for the scripts that the packages run.
    let of_packages = ["preinstall.sh", "postinstall.sh", "preremove.sh"]
        .map(|name| root.join("scripts/packages").join(name));
    files.retain(|file| !of_packages.contains(file));

    let mut violations = Vec::new();
    for file in files {
        let script = std::fs::read_to_string(&file).expect("a script");
        for line in unprotected_lines(&script) {
            violations.push(format!("{}:{line}", file.display()));
        }
    }

    assert!(
        violations.is_empty(),
        "run these commands through scripts/testing/isolate.sh: {violations:#?}"
    );
}

#[test]
fn unprotected_lines_are_found() {
    let cases: [(&str, &[usize]); 7] = [
        ("cd \"$work\"\nrm -rf data", &[2]),
        ("trap 'stop; umount \"$disk\"' EXIT", &[1]),
        ("find . -delete", &[1]),
        ("scripts/testing/isolate.sh find . -delete", &[]),
        ("kes key rm my-key\n# rm -rf data", &[]),
        (": \"${KES_ISOLATED:?}\"\nrm -rf data", &[]),
        ("rm -rf data\n: \"${KES_ISOLATED:?}\"", &[1]),
    ];
    for (script, lines) in cases {
        assert_eq!(unprotected_lines(script), lines, "{script}");
    }
}
