//! Limits the size of the manual, which would otherwise gain a sentence with each fault.

use std::path::Path;

use super::files_with;

/// Maximum number of words, as `wc -w` counts them, in the pages for users.
const WORDS_MAX: usize = 55_000;

/// Folders for developers, and generated pages.
const NOT_COUNTED: &[&str] = &[
    "adr",
    "design",
    "reference/commands.md",
    "reference/http-api.md",
];

#[test]
fn the_pages_for_users_stay_short() {
    let manual = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/docs");
    let mut pages = Vec::new();
    files_with(&["md"], &manual, &mut pages);
    pages.retain(|page| {
        !NOT_COUNTED
            .iter()
            .any(|path| page.starts_with(manual.join(path)))
    });

    let words = pages
        .iter()
        .map(|page| std::fs::read_to_string(page).expect("a page"))
        .map(|text| text.split_whitespace().count())
        .sum::<usize>();
    assert!(
        words <= WORDS_MAX,
        "the manual has {words} words; remove what the program says itself, or what changes nothing for the reader"
    );
}
