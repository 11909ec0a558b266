//! Checks that a folder of `cluster-tests` imports only from `harness` and from itself.

/// Folders that hold separate programs, each with its own crate root.
const OTHER_PROGRAMS: [&str; 3] = ["fuzz", "rigs", "simulation"];

/// Returns the other test folder that the path `segments` in `file` refers to, or `None` if the path is allowed.
///
/// `inline_depth` is the number of `mod` blocks around the path.
pub(super) fn forbidden_import<'a>(
    file: &str,
    inline_depth: usize,
    segments: &'a [String],
) -> Option<&'a str> {
    let module = file.strip_prefix("cluster-tests/")?;
    let module = module.trim_end_matches(".rs").trim_end_matches("/mod");
    let folder = module.split('/').next()?;
    if OTHER_PROGRAMS.contains(&folder) {
        return None;
    }

    let depth = module.split('/').count() + inline_depth;
    let climbed = segments.iter().take_while(|name| *name == "super").count();
    let target = match segments {
        [first, target, ..] if first == "crate" => target,
        _ if climbed == depth => segments.get(climbed)?,
        _ => return None,
    };

    (target != "harness" && target != folder).then_some(target.as_str())
}

#[test]
fn imports_from_other_test_folders_are_found() {
    let cases = [
        ("keys/a.rs", "use crate::{harness::b, keys::c};", 0),
        ("keys/a.rs", "use crate::{harness::b, edge::c};", 1),
        ("keys/a.rs", "fn f() { crate::edge::b(); }", 1),
        ("keys/a.rs", "use super::b;", 0),
        ("keys/a.rs", "use super::super::edge::b;", 1),
        ("keys/mod.rs", "use super::edge::b;", 1),
        ("faults.rs", "mod a { use super::b; }", 0),
        ("harness/a.rs", "use crate::keys::b;", 1),
        ("simulation/a.rs", "use crate::world::b;", 0),
    ];

    for (file, code, expected) in cases {
        let path = format!("cluster-tests/{file}");
        let found = super::source::inspect(&path, &format!("//! x\n{code}"));
        assert_eq!(found.len(), expected, "{file}: {code}\n{found:?}");
    }
}
