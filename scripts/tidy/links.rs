//! Checks the relative links of all Markdown files, the manual's table of contents, and the pages that other files name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use regex_lite::Regex;

/// Folder of the manual.
const MANUAL: &str = "src/docs/";

/// Table of contents of the manual. mdBook leaves out pages that it doesn't list.
const SUMMARY: &str = "src/docs/SUMMARY.md";

/// Ends of the names of Markdown files that code may name although the repository doesn't have them.
const OTHER_FILES: &[&str] = &["/RELEASE-NOTES.md"];

/// Contents of files by their path in the repository. A file that is not text is empty.
type Files = BTreeMap<String, String>;

/// What a Markdown file offers to links, and what it links to.
#[derive(Default)]
struct Page {
    headings: BTreeSet<String>,
    anchors: BTreeSet<String>,
    links: Vec<String>,
}

impl Page {
    fn parse(text: &str) -> Self {
        let (mut page, mut heading) = (Self::default(), String::new());
        for event in Parser::new_ext(text, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::Text(text) | Event::Code(text) => heading.push_str(&text),
                Event::End(TagEnd::Heading(_)) => page.add_heading(&heading),
                _ => {}
            }
        }
        page
    }

    /// Adds a heading with the anchor that GitHub and mdBook give it. They number repeated anchors.
    fn add_heading(&mut self, heading: &str) {
        let mut name = heading.to_lowercase().replace(' ', "-");
        name.retain(|letter| letter.is_alphanumeric() || matches!(letter, '-' | '_'));
        let (mut anchor, mut repeats) = (name.clone(), 0);
        while !self.anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
        self.headings.insert(heading.to_owned());
    }
}

/// Returns the path in the repository that the relative link `target` of `file` leads to.
fn follow(file: &str, target: &str) -> String {
    if target.is_empty() {
        return file.to_owned();
    }
    let mut parts = file.split('/').collect::<Vec<_>>();
    parts.pop();
    for part in target.split_terminator('/').filter(|part| *part != ".") {
        if part != ".." || parts.pop().is_none() {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Returns why the relative `link` of `file` is broken, or `None` if it works.
fn link_problem(
    files: &Files,
    pages: &BTreeMap<&str, Page>,
    file: &str,
    link: &str,
) -> Option<&'static str> {
    let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = follow(file, target);
    let is_folder = files
        .keys()
        .any(|path| path.starts_with(&format!("{target}/")));
    let has_anchor = pages
        .get(&*target)
        .is_some_and(|page| page.anchors.contains(anchor));
    if !is_folder && !files.contains_key(&target) {
        Some("no such file")
    } else if !anchor.is_empty() && !has_anchor {
        Some("no such heading")
    } else if file.starts_with(MANUAL)
        && (is_folder || !target.starts_with(MANUAL) || target == SUMMARY)
    {
        Some("mdBook has no such page; link to a page of the manual, or write the path as code")
    } else {
        None
    }
}

/// Returns the broken references to pages in `text`, which is not Markdown. A reference is the path of a page, optionally
/// with an anchor, or with quoted headings and the word "in" before it.
fn broken_references(pages: &BTreeMap<&str, Page>, file: &str, text: &str) -> Vec<String> {
    let regex = |pattern| Regex::new(pattern).expect("a pattern");

    // Search only the lines with a page, and the two lines before each, because the patterns are slow.
    let lines = text
        .split_inclusive('\n')
        .chain(["", ""])
        .collect::<Vec<_>>();
    let text = lines
        .windows(3)
        .filter(|lines| lines.iter().any(|line| line.contains(".md")))
        .map(|lines| lines[0])
        .collect::<String>();
    // Join the lines of string literals and of comments.
    let text = regex(r"\\\n *|\n *(//[/!]?|#) ").replace_all(&text, " ");
    let text = regex(" +").replace_all(&text, " ");

    let quoted = r#"['"]([A-Z0-9][^'"\n]*)['"]"#;
    let reference =
        format!(r"(?:{quoted}(?: and {quoted})? in `?)?([\w./:$-]*\w\.md)\b(?:#([\w-]+))?");

    let mut broken = Vec::new();
    for found in regex(&reference).captures_iter(&text) {
        let name = &found[3];
        if name.contains("://") || OTHER_FILES.iter().any(|end| name.ends_with(end)) {
            continue;
        }

        let in_manual = name
            .rsplit_once("docs/")
            .or(name.rsplit_once("doc/keswick/"))
            .map_or(name, |(_, rest)| rest)
            .trim_start_matches("../");
        // Scripts that test packages copy single pages next to themselves.
        let is_copy = |path: &str| {
            file.contains("/packages/")
                && file.ends_with(".sh")
                && path.ends_with(&format!("/{name}"))
        };

        let mut named = pages.iter().filter(|(path, _)| {
            **path == name || path.strip_prefix(MANUAL) == Some(in_manual) || is_copy(path)
        });
        let fits = named.any(|(_, page)| {
            let mut headings = [found.get(1), found.get(2)].into_iter().flatten();
            headings.all(|heading| page.headings.contains(heading.as_str()))
                && found
                    .get(4)
                    .is_none_or(|anchor| page.anchors.contains(anchor.as_str()))
        });
        if !fits {
            broken.push(format!("{file}: {}: no such page or heading", &found[0]));
        }
    }
    broken
}

/// Returns all broken links and references in `files`, and the pages that the table of contents lacks.
fn problems(files: &Files) -> Vec<String> {
    let pages = files
        .iter()
        .filter(|(path, _)| path.ends_with(".md"))
        .map(|(path, text)| (&**path, Page::parse(text)))
        .collect::<BTreeMap<_, _>>();
    let listed = pages[SUMMARY]
        .links
        .iter()
        .map(|link| follow(SUMMARY, link))
        .collect::<BTreeSet<_>>();
    let mut problems = Vec::new();
    for (file, text) in files {
        let Some(page) = pages.get(&**file) else {
            if text.contains(".md") {
                problems.extend(broken_references(&pages, file, text));
            }
            continue;
        };
        if file.starts_with(MANUAL) && file != SUMMARY && !listed.contains(file) {
            problems.push(format!("{file}: not in {SUMMARY}"));
        }
        for link in page.links.iter().filter(|link| !link.contains(':')) {
            let problem = link_problem(files, &pages, file, link);
            problems.extend(problem.map(|problem| format!("{file}: {link}: {problem}")));
        }
    }
    problems
}

/// Adds the files below `folder` of the repository, without those of git and cargo.
fn read_files(folder: &str, files: &mut Files) {
    let folder_path = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    for entry in std::fs::read_dir(folder_path).expect("folder") {
        let entry = entry.expect("entry");
        let name = entry.file_name().to_string_lossy().into_owned();
        if !entry.path().is_dir() {
            let text = std::fs::read_to_string(entry.path()).unwrap_or_default();
            files.insert(format!("{folder}{name}"), text);
        } else if name != "target" && (!name.starts_with('.') || name == ".ci" || name == ".github")
        {
            read_files(&format!("{folder}{name}/"), files);
        }
    }
}

#[test]
fn all_links_and_named_pages_exist() {
    let mut files = Files::new();
    read_files("", &mut files);
    // This file has broken references as test cases.
    assert!(files.insert(file!().to_owned(), String::new()).is_some());
    let problems = problems(&files);
    assert!(
        problems.is_empty(),
        "{} problems:\n{}",
        problems.len(),
        problems.join("\n")
    );
}

#[test]
fn broken_links_are_found() {
    let manual = [
        (SUMMARY, "[A](a.md) [B](use/b.md)"),
        (
            "src/docs/a.md",
            "# The `kes` way, again\n# Two\n# Two\n```sh\n# Comment\n```",
        ),
        ("src/docs/use/b.md", ""),
        ("LICENSE", ""),
    ];
    let page = "src/docs/use/b.md";

    for (file, text, expected) in [
        (
            page,
            "[a](../a.md#the-kes-way-again) [a](../a.md#two-1) [a](https://example.com/c.md)",
            0,
        ),
        (
            page,
            "[a](a.md) ![a](a.svg) [a](#two) [a](../a.md#comment) [a](../a.md#two-2)",
            5,
        ),
        (
            page,
            "[a](../../../LICENSE) [a](../use/) [a](../SUMMARY.md)",
            3,
        ),
        (
            "README.md",
            "[a](LICENSE) [a](src/docs/) [a](src/docs/a.md#two)",
            0,
        ),
        (
            ".github/a.md",
            "[a](../LICENSE) [a](LICENSE) [a](../../LICENSE)",
            2,
        ),
        ("src/docs/c.md", "", 1),
        (
            "src/a.rs",
            "see 'Two' in \\\n   a.md, or use/b.md. https://example.com/c.md",
            0,
        ),
        ("src/a.rs", "see 'Three' in \\\n   a.md, or b.md", 2),
        ("a.toml", "# \"Three\" and \"Two\" in\n# a.md", 1),
        (
            "a.yml",
            "src/docs/a.md#two /usr/share/doc/keswick/use/b.md",
            0,
        ),
        (
            "a.yml",
            "src/docs/a.md#three /usr/share/doc/keswick/b.md",
            2,
        ),
    ] {
        let files = manual.into_iter().chain([(file, text)]);
        let mut all = Files::new();
        all.extend(files.map(|(path, text)| (path.to_owned(), text.to_owned())));
        let found = problems(&all);
        assert_eq!(found.len(), expected, "{file}: {text}\n{found:?}");
    }
}
