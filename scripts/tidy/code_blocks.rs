//! Checks that each YAML, JSON and shell block of the Markdown files parses.

use std::process::Command;

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};

use super::pages;

/// Returns why `code` is not valid in `language`. Returns `None` if it is, or if the language has no check.
fn syntax_error(language: &str, code: &str) -> Option<String> {
    match language {
        "yaml" | "yml" => granit_parser::Parser::new_from_str(code)
            .find_map(Result::err)
            .map(|error| error.to_string()),
        // A block may show several values, as a log does.
        "json" => serde_json::Deserializer::from_str(code)
            .into_iter::<serde_json::Value>()
            .find_map(Result::err)
            .map(|error| error.to_string()),
        "sh" | "bash" | "shell" => {
            // With `-n`, Bash runs nothing. It only warns of a here-document without an end.
            let output = Command::new("bash")
                .args(["-n", "-c", code])
                .output()
                .expect("Bash");
            let is_valid = output.status.success() && output.stderr.is_empty();
            (!is_valid).then(|| String::from_utf8_lossy(&output.stderr).into_owned())
        }
        _ => None,
    }
}

/// Returns the line and the error of each invalid block of `page`.
fn invalid_blocks(page: &str) -> Vec<(usize, String)> {
    let mut invalid = Vec::new();
    let (mut language, mut code) = (String::new(), String::new());

    for (event, range) in Parser::new(page).into_offset_iter() {
        match event {
            Event::Start(Tag::CodeBlock(kind)) => {
                code.clear();
                language = match kind {
                    CodeBlockKind::Fenced(name) => name.into_string(),
                    CodeBlockKind::Indented => String::new(),
                };
            }
            Event::Text(text) => code.push_str(&text),
            Event::End(TagEnd::CodeBlock) => {
                let line = page[..range.start].matches('\n').count() + 1;
                invalid.extend(syntax_error(&language, &code).map(|error| (line, error)));
            }
            _ => {}
        }
    }
    invalid
}

#[test]
fn every_block_parses() {
    let mut problems = Vec::new();
    for path in pages() {
        for (line, error) in invalid_blocks(&std::fs::read_to_string(&path).expect("a page")) {
            problems.push(format!("{}:{line}: {error}", path.display()));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn invalid_blocks_are_found_in_lists_too() {
    for (language, code) in [
        ("yaml", "env:\n    - a\n  - b"),
        ("json", "{\"a\": 1,}"),
        ("sh", "kes ls &&"),
        ("sh", "cat <<EOF\ntext"),
    ] {
        let block = format!("```{language}\n{code}\n```").replace('\n', "\n   ");
        let found = invalid_blocks(&format!("1. Step\n\n   {block}\n"));
        assert!(matches!(found[..], [(3, _)]), "{code}: {found:?}");
    }
}
