//! Checks the rules for Rust files: layers within a crate, file headers, clocks, portability, hot paths, and test
//! hygiene.

mod layers;
mod places;
mod tests;
mod visitor;

use std::collections::BTreeSet;

use proc_macro2::{Span, TokenStream, TokenTree};
use syn::spanned::Spanned as _;
use syn::visit::Visit as _;

use self::places::{
    ACTORS, BLACK_BOX, ENVIRONMENT, LOWER_LAYERS, MAY_SLEEP, NO_WALL_CLOCK, SIMULATED,
    SYSTEM_SPECIFIC, THREAD_EXCEPTIONS, WALL_CLOCK_EXCEPTIONS, WHITE_BOX,
};
use crate::{RIGS, test_folders};

/// Names in conditions that select a system.
const SYSTEM_CONDITIONS: &[&str] = &["target_family", "target_os", "target_vendor"];

/// A source file and the violations found in it.
struct Source {
    /// Path relative to the repository root.
    path: String,
    /// Path relative to `src/`, or empty for files outside it.
    below_src: String,
    /// Module path of the file, for files below `src/`.
    module: Vec<String>,
    /// Number of enclosing items that are test code.
    test_depth: usize,
    hot: bool,
    /// Paths into the other top-level modules of this file's crate that its non-test code uses.
    siblings: BTreeSet<Vec<String>>,
    violations: Vec<String>,
}

impl Source {
    fn new(path: &str, text: &str) -> Self {
        let below_src = path.strip_prefix("src/").unwrap_or_default().to_owned();
        let mut module: Vec<String> = below_src
            .trim_end_matches(".rs")
            .split('/')
            .map(str::to_owned)
            .collect();
        if matches!(
            module.last().map(String::as_str),
            Some("mod" | "lib" | "main" | "")
        ) {
            module.pop();
        }
        let test_file =
            path.starts_with(BLACK_BOX) && !path.starts_with(RIGS) || path.ends_with("tests.rs");
        Self {
            path: path.to_owned(),
            below_src,
            module,
            test_depth: usize::from(test_file),
            hot: text.lines().any(|line| line.starts_with("//! Hot path")),
            siblings: BTreeSet::new(),
            violations: Vec::new(),
        }
    }

    fn violation(&mut self, span: Span, what: &str) {
        self.violations
            .push(format!("{}:{}: {what}", self.path, span.start().line));
    }

    fn lies_in(&self, places: &[&str]) -> bool {
        places.iter().any(|place| match place.strip_suffix('/') {
            Some(_) => self.below_src.starts_with(place),
            None => self.below_src == *place || self.below_src.ends_with(&format!("/{place}")),
        })
    }

    /// Reports code that depends on the operating system, unless this place may have such code.
    fn report_system_specific(&mut self, span: Span) {
        let is_test = self.test_depth > 0 || self.path.contains("/tests/");
        if !is_test && !self.below_src.is_empty() && !self.lies_in(SYSTEM_SPECIFIC) {
            self.violation(
                span,
                "what differs between systems belongs in `base::os::system`",
            );
        }
    }

    /// Checks the macro or attribute `name` for the conditions `unix` and `windows`. They may only choose the file of a module.
    fn check_family(&mut self, name: &syn::Path, tokens: &TokenStream) {
        let text = tokens.to_string();
        let mut words = text.split(|c: char| !c.is_alphanumeric());
        let is_condition = name.is_ident("cfg") || name.is_ident("cfg_attr");
        if is_condition
            && words.any(|word| word == "unix" || word == "windows")
            && !text.starts_with("windows , path =")
        {
            self.report_system_specific(name.span());
        }
    }

    /// Checks `tokens` for conditions on the target system, and for paths that only Linux has.
    fn check_portability(&mut self, tokens: TokenStream) {
        for token in tokens {
            let is_specific = match &token {
                TokenTree::Ident(name) => SYSTEM_CONDITIONS.iter().any(|known| name == known),
                TokenTree::Literal(text) => ["\"/proc/", "\"/proc\"", "\"/sys/fs/"]
                    .iter()
                    .any(|path| text.to_string().contains(path)),
                TokenTree::Group(group) => {
                    self.check_portability(group.stream());
                    false
                }
                TokenTree::Punct(_) => false,
            };
            if is_specific {
                self.report_system_specific(token.span());
            }
        }
    }

    /// Checks one path as written in a `use`, an expression, a type or a macro.
    fn check_path(&mut self, segments: &[String], span: Span) {
        self.check_layer(segments, span);
        self.check_test_folder(segments, span);
        if self.test_depth == 0 {
            self.siblings.extend(self.sibling(segments));
        }

        let first = segments.first().map(String::as_str).unwrap_or_default();
        if first == "actix"
            && self.test_depth == 0
            && !self.below_src.is_empty()
            && !self.lies_in(ACTORS)
        {
            self.violation(
                span,
                &format!("`actix` may be used only in {}", ACTORS.join(", ")),
            );
        }

        let is_black_box = self.path.starts_with(BLACK_BOX)
            && !WHITE_BOX.iter().any(|place| self.path.starts_with(place));
        if first.starts_with("keswick") && first != "keswick_test_services" && is_black_box {
            self.violation(
                span,
                "a black-box test knows nothing of the product's crates",
            );
        }

        let tail: Vec<&str> = segments.iter().rev().take(2).map(String::as_str).collect();
        let is_of_one_system = |pair: &[String]| {
            matches!(
                [&*pair[0], &*pair[1]],
                ["os" | "signal", "fd" | "unix" | "windows"] | ["consts", "OS"]
            )
        };
        let is_system_crate = ["libc", "rustix", "winapi_util", "windows_sys"].contains(&first);
        if is_system_crate || segments.windows(2).any(is_of_one_system) {
            self.report_system_specific(span);
        }

        let reads_environment = matches!(tail[..], ["var" | "var_os" | "vars" | "vars_os", "env"]);
        if reads_environment && !self.below_src.is_empty() && !self.lies_in(ENVIRONMENT) {
            let places = ENVIRONMENT.join(", ");
            self.violation(span, &format!("the environment is read only in {places}"));
        }

        let tells_time = matches!(tail[..], ["now", "SystemTime" | "Timestamp" | "UnixTime"]);
        let is_timeless = self.lies_in(NO_WALL_CLOCK) && !self.lies_in(WALL_CLOCK_EXCEPTIONS);
        if tells_time && self.test_depth == 0 && is_timeless {
            self.violation(span, "the time of day jumps: use `Instant`");
        }

        let is_simulated =
            self.lies_in(SIMULATED) && self.test_depth == 0 && !self.path.contains("/tests/");
        if is_simulated && segments == ["std", "time", "Instant"] {
            self.violation(
                span,
                "the simulation can't control this clock: use `tokio::time::Instant`",
            );
        }

        let starts_thread = matches!(
            tail[..],
            ["spawn_blocking" | "spawn_blocking_on", _]
                | ["spawn" | "Builder", "thread" | "background"]
        );
        if is_simulated && starts_thread && !self.lies_in(THREAD_EXCEPTIONS) {
            self.violation(
                span,
                "the simulation has no threads: use `storage::BlockingJobs`",
            );
        }

        let sleeps = matches!(tail[..], ["sleep", "thread" | "time"]);
        let allowed = MAY_SLEEP.iter().any(|(path, _)| *path == self.path);
        if sleeps && self.test_depth > 0 && !allowed {
            self.violation(span, "a test must not sleep: wait for a condition");
        }

        if self.hot
            && segments
                .iter()
                .any(|name| name == "Mutex" || name == "RwLock")
        {
            self.violation(span, "a lock in a file marked as hot path");
        }
    }

    /// Returns a path as seen from the root of this file's crate, if it leads out of the file's top-level module.
    fn sibling(&self, segments: &[String]) -> Option<Vec<String>> {
        let climbed = segments.iter().take_while(|name| *name == "super").count();
        let path = match segments {
            [first, rest @ ..] if first == "crate" => rest,
            _ if climbed > 0 && climbed + 1 == self.module.len() => &segments[climbed..],
            _ => return None,
        };
        (Some(path.first()?) != self.module.get(1)).then(|| path.to_vec())
    }

    fn check_test_folder(&mut self, segments: &[String], span: Span) {
        // Outside `src/`, `module` holds only the enclosing `mod` blocks.
        let inline_depth = self.module.len();
        if let Some(folder) = test_folders::forbidden_import(&self.path, inline_depth, segments) {
            let what =
                format!("imports from the test folder `{folder}`: move the helper to `harness`");
            self.violation(span, &what);
        }
    }

    fn check_layer(&mut self, segments: &[String], span: Span) {
        let layer = LOWER_LAYERS
            .iter()
            .find(|(folder, _)| self.lies_in(&[folder]));
        if let (Some((folder, allowed)), [first, target, ..]) = (layer, segments)
            && first == "crate"
            && target != "limits"
            && !allowed.contains(&target.as_str())
        {
            self.violation(
                span,
                &format!("`{folder}` imports `{target}`, which is a higher layer"),
            );
        }
    }

    /// Reports `..` in a struct pattern or literal, for types whose fields must all be listed so that a new field can't
    /// be overlooked.
    fn check_all_fields(&mut self, path: &syn::Path) {
        let types = ["NamedKeys", "RemovedKey", "WholeKey"];
        if types.iter().any(|name| path.is_ident(name)) {
            self.violation(path.span(), "name all fields of a key, without `..`");
        }
    }
}

/// Returns the violations in one file.
pub(super) fn inspect(path: &str, text: &str) -> Vec<String> {
    let mut source = Source::new(path, text);
    if !text.starts_with("//!") {
        source.violations.push(format!("{path}:1: no `//!` header"));
    }
    match syn::parse_file(text) {
        Ok(file) => source.visit_file(&file),
        Err(error) => source.violation(error.span(), &format!("does not parse: {error}")),
    }
    source.violations.sort();
    source.violations.dedup();
    source.violations
}
