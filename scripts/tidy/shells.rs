//! Checks that the documented commands mean the same in Bash and at the prompt of a plain zsh.

use std::path::Path;

use regex_lite::Regex;

use super::{files_with, pages};

/// Patterns for a command without its quoted text, each with its problem.
const UNQUOTED: &[(&str, &str)] = &[
    (
        r"(^|\s)#",
        "zsh has no comments at its prompt; explain the command in the text",
    ),
    (
        r"[^/%,:\\]\*|[^$]\?|\w\[",
        "zsh rejects a pattern that matches no file; quote it",
    ),
    (r"\s=\w", "zsh replaces a word that begins with '='"),
    (r"(^|\s)(path|status)=", "this variable is special in zsh"),
    (
        r"jobs -p|read -\w*[ap]\b|mapfile|shopt",
        "this works only in Bash",
    ),
];

/// Patterns that are a problem within double quotes too.
const EXPANDED: &[(&str, &str)] = &[
    (
        r"[^$]![^\s=]",
        "an interactive shell expands '!' from its history",
    ),
    (
        r"\$\w+(:[a-zA-Z]|\[)",
        "zsh reads a modifier or an index after this variable; add braces",
    ),
];

/// Returns the lines of the shell blocks of a Markdown page, and the examples in help texts.
fn commands(page: &str) -> Vec<&str> {
    let mut commands = Vec::new();
    let mut is_shell = false;
    let mut is_here_document = false;
    for line in page.lines().map(str::trim) {
        if let Some(language) = line.strip_prefix("```") {
            is_shell = matches!(language, "sh" | "bash" | "shell");
        } else if is_here_document {
            is_here_document = line != "EOF";
        } else if is_shell {
            is_here_document = line.contains("<<EOF") || line.contains("<<'EOF'");
            commands.push(line);
        } else {
            commands.extend(line.strip_prefix("$ "));
        }
    }
    commands
}

fn problems(page: &str) -> Vec<String> {
    let regex = |pattern| Regex::new(pattern).expect("a regular expression");
    let mut problems = Vec::new();
    for (quotes, rules) in [
        (r#"'[^']*'|"(\\.|[^"])*""#, UNQUOTED),
        ("'[^']*'", EXPANDED),
    ] {
        let quotes = regex(quotes);
        for (pattern, problem) in rules {
            let pattern = regex(pattern);
            let found = commands(page)
                .into_iter()
                .filter(|line| pattern.is_match(&quotes.replace_all(line, "_")));
            problems.extend(found.map(|line| format!("{line}: {problem}")));
        }
    }
    problems
}

#[test]
fn documented_commands_can_be_pasted_into_zsh() {
    for path in pages() {
        let found = problems(&std::fs::read_to_string(&path).expect("a page"));
        assert!(found.is_empty(), "{}: {found:#?}", path.display());
    }
}

#[test]
fn printed_commands_have_no_comments() {
    let mut sources = Vec::new();
    files_with(
        &["rs"],
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("src/cli"),
        &mut sources,
    );
    let commented = Regex::new(r#"\b(kes|sudo|mc) [^"\n]* # "#).expect("a regular expression");

    for path in sources {
        let text = std::fs::read_to_string(&path).expect("source");
        assert_eq!(commented.find(&text), None, "{}", path.display());
    }
}

#[test]
fn commands_that_fail_in_zsh_are_found() {
    let count = |command| problems(&format!("```sh\n{command}\n```\n# Title")).len();

    for command in [
        "kes ls # all",
        "kes ls my*",
        "curl a?b",
        "kill $(jobs -p)",
        "echo \"a!b\"",
        "scp a $host:tmp",
    ] {
        assert_eq!(count(command), 1, "{command}");
    }
    for command in [
        "kes ls 'my*' \"a #b\"",
        "cp a/* b",
        "kill $!",
        "cat <<EOF\n# text\nEOF",
    ] {
        assert_eq!(count(command), 0, "{command}");
    }
}
