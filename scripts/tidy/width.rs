//! Checks the line width in `src`. rustfmt doesn't wrap comments, strings and many macro calls.

use std::collections::BTreeSet;
use std::path::Path;

use proc_macro2::{TokenStream, TokenTree};

/// Maximum number of characters in a line.
const WIDTH_MAX: usize = 100;

/// Length from which text without a space counts as unbreakable.
const UNBREAKABLE_MIN: usize = 60;

fn is_unbreakable(word: &str) -> bool {
    word.chars().count() >= UNBREAKABLE_MIN
}

/// Adds the numbers of the lines with a raw, multi-line or unbreakable literal to `lines`.
fn add_data_lines(tokens: TokenStream, lines: &mut BTreeSet<usize>) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => add_data_lines(group.stream(), lines),
            TokenTree::Literal(literal) => {
                let text = literal.to_string();
                let is_raw = text.trim_start_matches('b').starts_with('r');
                if is_raw || text.contains('\n') || text.split(' ').any(is_unbreakable) {
                    lines.extend(literal.span().start().line..=literal.span().end().line);
                }
            }
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
}

/// Returns the numbers of the lines that are too wide. Long URLs, tables and diagrams in comments,
/// and test data are exempt.
fn wide_lines(path: &str, text: &str) -> Vec<usize> {
    let mut data_lines = BTreeSet::new();
    add_data_lines(text.parse().expect("Rust"), &mut data_lines);

    let is_test_file = path.ends_with("tests.rs") || path.contains("/tests/");
    let mut in_test_module = false;
    let mut in_diagram = false;
    let mut wide = Vec::new();
    for (number, line) in (1_usize..).zip(text.lines()) {
        in_test_module = line == "mod tests {" || (in_test_module && line != "}");

        let is_exempt = if let Some(comment) = line.trim_start().strip_prefix("//") {
            let comment = comment.trim_start_matches(['/', '!', ' ']);
            if comment.starts_with("```") {
                in_diagram = comment == "```text";
            }
            in_diagram || comment.starts_with('|')
        } else {
            (is_test_file || in_test_module) && data_lines.contains(&number)
        };

        let is_long_url = |word: &str| word.contains("://") && is_unbreakable(word);
        if line.chars().count() > WIDTH_MAX && !is_exempt && !line.split(' ').any(is_long_url) {
            wide.push(number);
        }
    }
    wide
}

#[test]
fn no_line_of_src_is_too_wide() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    super::files_with(&["rs"], &root.join("src"), &mut files);
    assert!(files.len() > 10, "the source tree was not found");

    let mut violations = Vec::new();
    for file in &files {
        let text = std::fs::read_to_string(file).expect("source");
        let path = file.strip_prefix(root).expect("below the root");
        let path = path.to_string_lossy();
        for number in wide_lines(&path, &text) {
            violations.push(format!("{path}:{number}"));
        }
    }

    assert!(
        violations.is_empty(),
        "wider than {WIDTH_MAX} columns: {violations:#?}"
    );
}

#[test]
fn wide_lines_are_found() {
    let word = "a".repeat(WIDTH_MAX);
    let words = "a ".repeat(WIDTH_MAX);
    let cases = [
        ("a.rs", format!("//{}", "ä".repeat(WIDTH_MAX - 2)), 0),
        ("a.rs", format!("//{}", "ä".repeat(WIDTH_MAX - 1)), 1),
        ("a.rs", format!("// https://{word}"), 0),
        ("a.rs", format!("// https://a {words}"), 1),
        ("a.rs", format!("/// | {words} |"), 0),
        ("a.rs", format!("//! ```text\n//! {words}\n//! ```"), 0),
        ("a.rs", format!("//! ```text\n//! ```\n//! {words}"), 1),
        ("a.rs", format!("mod tests {{\nf(\"{word}\");\n}}"), 0),
        ("a.rs", format!("mod tests {{\n}}\nf(\"{word}\");"), 1),
        ("tests.rs", format!("f(r\"{words}\");"), 0),
        ("tests.rs", format!("f(\"\n{words}\");"), 0),
        ("tests.rs", format!("f(\"{words}\");"), 1),
        ("tests.rs", format!("f({word});"), 1),
    ];

    for (path, text, expected) in cases {
        assert_eq!(wide_lines(path, &text).len(), expected, "{path}: {text}");
    }
}
