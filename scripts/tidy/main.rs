//! Checks rules of the source tree that the compiler can't enforce: layers within a crate, file headers,
//! clocks, hot paths, and test hygiene. All violations are reported at once.

#![expect(clippy::expect_used, reason = "all of this is test code")]

mod isolation;
mod links;
mod profiles;
#[path = "../proto/digest.rs"]
mod proto_digest;
mod real_time;
mod shells;
mod suites;
mod test_folders;
mod width;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use proc_macro2::{Span, TokenStream, TokenTree};
use syn::spanned::Spanned as _;
use syn::visit::Visit;

/// Modules that share a crate with a higher layer. Each imports only from itself and from the listed modules of its crate.
const LOWER_LAYERS: &[(&str, &[&str])] = &[
    ("access/audit/", &["audit"]),
    ("access/authz/", &["authz"]),
    ("keys/cache/", &["cache", "gateway"]),
    ("keys/gateway/", &["gateway"]),
];

/// Entries that are allowed in the repository root, in addition to dotfiles.
const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "src",
    "proto",
    "cluster-tests",
    "scripts",
    "docker-compose.yml",
    "LICENSE",
    "README.md",
];

/// Test files that may sleep, each with the reason.
const MAY_SLEEP: &[(&str, &str)] = &[
    (
        "src/test_services/wait.rs",
        "bounded polling and paced load, for all other tests",
    ),
    ("src/base/testing/polling.rs", "the same for unit tests"),
    ("cluster-tests/simulation/node.rs", "time is simulated"),
    (
        "cluster-tests/simulation/world/disk.rs",
        "time is simulated",
    ),
    (
        "src/keys/cache/actor/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/api/ingress/http2.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/keys/cache/handle/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/keys/gateway/actor/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/keys/gateway/pending_keys.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/cluster/external/coordinated_keystore/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/keystore/migration/live/tests.rs",
        "time is paused: a sleep only moves the clock",
    ),
    (
        "src/cluster/external/coordinated_keystore/tests/migration.rs",
        "time is paused: a sleep only moves the clock",
    ),
];

/// The only places that may use the actor library.
const ACTORS: &[&str] = &["actor.rs", "messages.rs", "node/"];

/// Directories that must not use the wall clock, because it can jump. `WALL_CLOCK_EXCEPTIONS` lists exceptions, such as
/// certificates, which have dates.
const NO_WALL_CLOCK: &[&str] = &["state_machine/", "storage/", "raft/", "keys/cache/"];
const WALL_CLOCK_EXCEPTIONS: &[&str] = &[
    "raft/transport/tls/",
    "raft/transport/tls.rs",
    // The wall clock is safe here: the first term after a start only has to be greater than earlier terms.
    "raft/election/campaign/mod.rs",
];

/// The only places that may read environment variables.
const ENVIRONMENT: &[&str] = &[
    "base/build.rs",
    "base/tasks/thread_counts.rs",
    "http_client/http_proxy.rs",
    "config/env.rs",
    "cli/",
    "telemetry/",
    "live_tests.rs",
    "test_services/bao.rs",
    "crypto/tls/system_roots.rs",
    "providers/aws/chain.rs",
];

/// The only files with `unsafe` code. They define or call C functions. Only the first two are part of `kes`.
const UNSAFE: &[&str] = &[
    "src/base/os/windows/calls.rs",
    "src/storage/db/engine_sync.rs",
    "cluster-tests/simulation/world/c_library.rs",
    "cluster-tests/fuzz/guided.rs",
];

/// The only places below `src/` that may depend on the operating system, apart from tests.
const SYSTEM_SPECIFIC: &[&str] = &[
    "base/os/mod.rs",
    "base/os/linux.rs",
    "base/os/macos.rs",
    "base/os/unix/",
    "base/os/windows/",
    "base/testing/",
    "test_services/",
    // Only Unix compiles these modules.
    "keystore/directory.rs",
    "keystore/directory/",
    "kubernetes_kms/",
    "storage/db/engine_sync.rs",
];

/// Names in conditions that select a system.
const SYSTEM_CONDITIONS: &[&str] = &["target_family", "target_os", "target_vendor"];

/// Directories that the simulation runs. They must take their time from tokio, and leave threads to the executor of the
/// storage.
const SIMULATED: &[&str] = &["state_machine/", "storage/", "raft/", "cluster/"];
const THREAD_EXCEPTIONS: &[&str] = &[
    "storage/executor.rs",
    // The simulation has no snapshot files and no migrations.
    "cluster/snapshot/coverage.rs",
    "cluster/snapshot/save.rs",
    "cluster/snapshot/restore.rs",
    "cluster/migration/",
];

/// Directory of the test programs that `cargo test` doesn't run.
const RIGS: &str = "cluster-tests/rigs/";

/// Directory of the black-box tests. Only the paths in `WHITE_BOX` may use the crate.
const BLACK_BOX: &str = "cluster-tests/";
const WHITE_BOX: &[&str] = &[
    RIGS,
    "cluster-tests/fuzz/",
    "cluster-tests/simulation/",
    "cluster-tests/security/access_matrix.rs",
    "cluster-tests/references/openapi.rs",
];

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
    /// Direct children of this file's top-level module that its non-test code imports.
    siblings: BTreeSet<String>,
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

    /// Returns the direct child of this file's top-level module that a path refers to, unless that child contains this
    /// file.
    fn sibling(&self, segments: &[String]) -> Option<String> {
        let climbed = segments.iter().take_while(|name| *name == "super").count();
        let target = match segments {
            [first, target, ..] if first == "crate" => target,
            _ if climbed > 0 && climbed + 1 == self.module.len() => segments.get(climbed)?,
            _ => return None,
        };
        (Some(target) != self.module.get(1)).then(|| target.clone())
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

    fn visit_use_tree(&mut self, tree: &syn::UseTree, prefix: &mut Vec<String>) {
        match tree {
            syn::UseTree::Path(path) => {
                prefix.push(path.ident.to_string());
                self.visit_use_tree(&path.tree, prefix);
                prefix.pop();
            }
            syn::UseTree::Group(group) => {
                for tree in &group.items {
                    self.visit_use_tree(tree, prefix);
                }
            }
            syn::UseTree::Name(name) => self.check_use_path(prefix, name.ident.to_string(), tree),
            syn::UseTree::Rename(name) => self.check_use_path(prefix, name.ident.to_string(), tree),
            syn::UseTree::Glob(_) => self.check_use_path(prefix, "*".to_owned(), tree),
        }
    }

    fn check_use_path(&mut self, prefix: &[String], last: String, tree: &syn::UseTree) {
        let mut segments = prefix.to_vec();
        segments.push(last);
        self.check_path(&segments, tree.span());
    }

    /// Checks the paths in the tokens of a macro call.
    fn visit_tokens(&mut self, tokens: TokenStream) {
        let mut path: Vec<String> = Vec::new();
        let mut start = Span::call_site();
        let mut colons = 0;
        let ended = |source: &mut Self, path: &mut Vec<String>, span| {
            if path.len() > 1 {
                source.check_path(path, span);
            }
            path.clear();
        };
        for token in tokens {
            match token {
                TokenTree::Ident(ident) => {
                    if colons != 2 {
                        ended(self, &mut path, start);
                        start = ident.span();
                    }
                    path.push(ident.to_string());
                    colons = 0;
                }
                TokenTree::Punct(punct) if punct.as_char() == ':' => colons += 1,
                TokenTree::Group(group) => {
                    ended(self, &mut path, start);
                    colons = 0;
                    self.visit_tokens(group.stream());
                }
                _ => {
                    ended(self, &mut path, start);
                    colons = 0;
                }
            }
        }
        ended(self, &mut path, start);
    }

    /// Reports `..` in a struct pattern or literal, for types whose fields must all be listed so that a new field can't
    /// be overlooked.
    fn check_all_fields(&mut self, path: &syn::Path) {
        let types = ["NamedKeys", "RemovedKey", "WholeKey"];
        if types.iter().any(|name| path.is_ident(name)) {
            self.violation(path.span(), "name all fields of a key, without `..`");
        }
    }

    fn in_item(&mut self, attributes: &[syn::Attribute], visit: impl FnOnce(&mut Self)) {
        let test = attributes.iter().any(is_test_attribute);
        self.test_depth += usize::from(test);
        visit(self);
        self.test_depth -= usize::from(test);
    }
}

fn is_test_attribute(attribute: &syn::Attribute) -> bool {
    let last = attribute
        .path()
        .segments
        .last()
        .map(|segment| segment.ident.to_string());
    match last.as_deref() {
        Some("test") => true,
        Some("cfg") => {
            let syn::Meta::List(list) = &attribute.meta else {
                return false;
            };
            let condition = list.tokens.to_string();
            condition == "test" || condition.starts_with("all (test")
        }
        _ => false,
    }
}

/// Returns whether the value of `attribute` is a text that begins with "needs" or "slow:".
fn gives_reason(attribute: &syn::Attribute) -> bool {
    let value = attribute.meta.require_name_value().map(|meta| &meta.value);
    matches!(value, Ok(syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. })) if ["needs ", "slow: "].iter().any(|start| text.value().starts_with(start)))
}

/// Returns whether `statement` is `let … else { …; return }`, with which a test would pass without running.
fn returns_if_absent(statement: &syn::Stmt) -> bool {
    let syn::Stmt::Local(local) = statement else {
        return false;
    };
    let otherwise = local.init.as_ref().and_then(|init| init.diverge.as_ref());
    let Some(syn::Expr::Block(otherwise)) = otherwise.map(|(_, block)| &**block) else {
        return false;
    };
    let last = otherwise.block.stmts.last();
    matches!(last, Some(syn::Stmt::Expr(syn::Expr::Return(_), _)))
}

impl<'ast> Visit<'ast> for Source {
    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.in_item(&item.attrs, |source| {
            source.visit_use_tree(&item.tree, &mut Vec::new());
        });
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let segments: Vec<String> = path
            .segments
            .iter()
            .map(|segment| segment.ident.to_string())
            .collect();
        self.check_path(&segments, path.span());
        syn::visit::visit_path(self, path);
    }

    fn visit_lit_str(&mut self, text: &'ast syn::LitStr) {
        self.check_portability(TokenTree::from(text.token()).into());
    }

    fn visit_meta_list(&mut self, list: &'ast syn::MetaList) {
        self.check_family(&list.path, &list.tokens);
        self.check_portability(list.tokens.clone());
        syn::visit::visit_meta_list(self, list);
    }

    fn visit_macro(&mut self, item: &'ast syn::Macro) {
        self.check_family(&item.path, &item.tokens);
        self.check_portability(item.tokens.clone());
        self.visit_tokens(item.tokens.clone());
        syn::visit::visit_macro(self, item);
    }

    fn visit_attribute(&mut self, attribute: &'ast syn::Attribute) {
        if attribute.path().is_ident("ignore") && !gives_reason(attribute) {
            let what = "an ignored test gives its reason: \"needs …\" or \"slow: …\"";
            self.violation(attribute.span(), what);
        }
        if !UNSAFE.contains(&self.path.as_str())
            && let syn::Meta::List(list) = &attribute.meta
            && list.tokens.to_string().contains("unsafe_code")
        {
            let what = format!("`unsafe` code is allowed only in {}", UNSAFE.join(", "));
            self.violation(attribute.span(), &what);
        }
        syn::visit::visit_attribute(self, attribute);
    }

    fn visit_expr_method_call(&mut self, call: &'ast syn::ExprMethodCall) {
        if self.hot && call.method == "lock" {
            self.violation(call.method.span(), "a lock in a file marked as hot path");
        }
        syn::visit::visit_expr_method_call(self, call);
    }

    fn visit_pat_struct(&mut self, pattern: &'ast syn::PatStruct) {
        if pattern.rest.is_some() {
            self.check_all_fields(&pattern.path);
        }
        syn::visit::visit_pat_struct(self, pattern);
    }

    fn visit_expr_struct(&mut self, literal: &'ast syn::ExprStruct) {
        if literal.rest.is_some() {
            self.check_all_fields(&literal.path);
        }
        syn::visit::visit_expr_struct(self, literal);
    }

    fn visit_item_mod(&mut self, item: &'ast syn::ItemMod) {
        self.in_item(&item.attrs, |source| {
            source.module.push(item.ident.to_string());
            syn::visit::visit_item_mod(source, item);
            source.module.pop();
        });
    }

    fn visit_item_fn(&mut self, item: &'ast syn::ItemFn) {
        if item.attrs.iter().any(is_test_attribute)
            && let Some(statement) = item.block.stmts.iter().find(|line| returns_if_absent(line))
        {
            let what = "a test must not pass without running: fail, and mark it as ignored";
            self.violation(statement.span(), what);
        }
        self.in_item(&item.attrs, |source| {
            syn::visit::visit_item_fn(source, item);
        });
    }

    fn visit_item_impl(&mut self, item: &'ast syn::ItemImpl) {
        self.in_item(&item.attrs, |source| {
            syn::visit::visit_item_impl(source, item);
        });
    }
}

/// Returns the violations in one file.
fn inspect(path: &str, text: &str) -> Vec<String> {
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

/// Adds the files below `folder` that have one of `extensions` to `found`.
fn files_with(extensions: &[&str], folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("folder") {
        let path = entry.expect("entry").path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() {
            files_with(extensions, &path, found);
        } else if extension.is_some_and(|extension| extensions.contains(&extension)) {
            found.push(path);
        }
    }
}

/// Returns the scripts for maintainers and those of the test rigs that have one of `extensions`.
fn scripts(extensions: &[&str]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for folder in ["scripts", RIGS] {
        files_with(
            extensions,
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(folder),
            &mut files,
        );
    }
    files
}

#[test]
fn the_source_tree_keeps_its_rules() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for folder in ["src", "proto", "cluster-tests", "scripts"] {
        files_with(&["rs"], &root.join(folder), &mut files);
    }
    files.retain(|file| !file.starts_with(root.join(proto_digest::GENERATED)));
    files.sort();
    let mut violations = Vec::new();
    for file in &files {
        let text = std::fs::read_to_string(file).expect("source");
        let path = file
            .strip_prefix(root)
            .expect("below the root")
            .to_string_lossy()
            .into_owned();
        violations.extend(inspect(&path, &text));
    }
    assert!(files.len() > 10, "the source tree was not found");
    assert!(
        violations.is_empty(),
        "{} violations:\n{}",
        violations.len(),
        violations.join("\n")
    );
}

#[test]
fn the_files_of_the_api_form_no_cycle_and_only_one_imports_the_front_ends() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    files_with(&["rs"], &root.join("src/api"), &mut files);
    let mut imports = BTreeMap::<String, BTreeSet<String>>::new();
    for file in files {
        let text = std::fs::read_to_string(&file).expect("source");
        let path = file.strip_prefix(root).expect("below the root");
        let mut source = Source::new(&path.to_string_lossy(), &text);
        source.visit_file(&syn::parse_file(&text).expect("Rust"));
        if let Some(name) = source.module.get(1).filter(|name| *name != "tests") {
            imports
                .entry(name.clone())
                .or_default()
                .extend(source.siblings);
        }
    }
    for front_end in ["aws", "kes", "transit"] {
        let users: Vec<_> = imports
            .iter()
            .filter(|(_, used)| used.contains(front_end))
            .map(|(name, _)| name)
            .collect();
        assert_eq!(users, ["front_ends"], "{front_end}");
    }
    // Repeatedly remove files that import none of the remaining files. Only cycles, and files that import them, remain.
    for _ in 0..imports.len() {
        let left: BTreeSet<String> = imports.keys().cloned().collect();
        imports.retain(|_, used| !used.is_disjoint(&left));
    }
    assert!(imports.is_empty(), "a cycle is among: {imports:#?}");
}

#[test]
fn the_generated_code_matches_the_proto_files() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let recorded = std::fs::read_to_string(root.join(proto_digest::FILE)).expect("digest");
    assert!(
        proto_digest::of_files(root).expect("proto files") == recorded,
        "a file in proto was changed; run: cargo run --manifest-path scripts/proto/Cargo.toml --example generate"
    );
}

/// Scripts that are only sourced have no `#!` line and are not executable.
#[test]
fn only_scripts_with_a_shebang_are_executable() {
    let mut files = scripts(&["sh", "py"]);
    assert!(files.len() > 10, "the scripts were not found");
    files.retain(|file| {
        let names_interpreter = std::fs::read(file).expect("script").starts_with(b"#!");
        let mode = file.metadata().expect("metadata").permissions().mode();
        names_interpreter != (mode & 0o111 != 0)
    });
    assert!(files.is_empty(), "wrong mode: {files:?}");
}

#[test]
fn the_repository_root_has_only_allowed_entries() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut strangers = Vec::new();
    for entry in std::fs::read_dir(root).expect("root") {
        let name = entry
            .expect("entry")
            .file_name()
            .to_string_lossy()
            .into_owned();
        // `target` is cargo's default output directory, which git ignores.
        let known = name.starts_with('.') || name == "target" || TOP_LEVEL.contains(&&*name);
        if !known {
            strangers.push(name);
        }
    }
    assert!(
        strangers.is_empty(),
        "not at the top of the repository: {strangers:?}"
    );
}

#[test]
fn violations_are_found() {
    let cases = [
        (
            "src/keys/gateway/a.rs",
            "//! x\nuse crate::{gateway::actor, cache};",
            1,
        ),
        (
            "src/keys/gateway/a.rs",
            "//! x\nfn f() { vec![crate::cache::load()]; }",
            1,
        ),
        (
            "src/keys/cache/a.rs",
            "//! x\nuse crate::gateway::actor;",
            0,
        ),
        ("src/api/a.rs", "//! x\nuse actix::Actor;", 1),
        ("src/access/authz/actor.rs", "//! x\nuse actix::Actor;", 0),
        (
            "src/node/a.rs",
            "//! x\nfn f() { std::env::var(\"A\"); }",
            1,
        ),
        (
            "src/config/env.rs",
            "//! x\nfn f() { std::env::var(\"A\"); }",
            0,
        ),
        ("src/raft/a.rs", "//! x\nfn f() { SystemTime::now(); }", 1),
        ("src/storage/a.rs", "//! x\nfn f() { Timestamp::now(); }", 1),
        ("src/raft/a.rs", "//! x\nfn f() { Instant::now(); }", 0),
        (
            "src/raft/a.rs",
            "//! x\nuse std::time::{Duration, Instant};",
            1,
        ),
        (
            "src/storage/a.rs",
            "//! x\nfn f() { task::spawn_blocking(g); }",
            1,
        ),
        (
            "src/raft/transport/tls.rs",
            "//! x\nfn f() { UnixTime::now(); }",
            0,
        ),
        ("src/base/a.rs", "use std::fmt;", 1),
        (
            "src/cli/a.rs",
            "//! x\n#[cfg(not(target_os = \"linux\"))]\nfn f() {}",
            1,
        ),
        (
            "src/cli/a.rs",
            "//! x\nfn f() { cfg!(target_os = \"macos\"); }",
            1,
        ),
        ("src/cli/a.rs", "//! x\nuse std::env::consts::OS;", 1),
        ("src/cli/a.rs", "//! x\nuse std::os::unix::fs::FileExt;", 1),
        ("src/cli/a.rs", "//! x\nuse rustix::io::Errno;", 1),
        ("src/cli/a.rs", "//! x\n#[cfg(unix)]\nfn f() {}", 1),
        ("src/cli/a.rs", "//! x\nfn f() { cfg!(not(windows)); }", 1),
        (
            "src/cli/a.rs",
            "//! x\n#[cfg_attr(windows, path = \"b.rs\")]\nmod a;",
            0,
        ),
        (
            "src/cli/a.rs",
            "//! x\nfn f() { format!(\"/proc/{a}\"); }",
            1,
        ),
        ("src/base/os/a.rs", "//! x\nfn f() { g(\"/proc/a\"); }", 1),
        (
            "src/base/os/linux.rs",
            "//! x\nfn f() { g(\"/proc/a\"); }",
            0,
        ),
        ("src/cli/a.rs", "//! x\nfn f(WholeKey { a, .. }: K) {}", 1),
        ("src/cli/a.rs", "//! x\nfn f() { RemovedKey { ..a }; }", 1),
        (
            "src/cache/a.rs",
            "//! x\n//! Hot path: y\nuse std::sync::Mutex;",
            1,
        ),
        (
            "src/cache/a.rs",
            "//! x\n//! Hot path: y\nfn f() { a.lock(); }",
            1,
        ),
        ("src/base/a.rs", "//! x\n#[test]\n#[ignore]\nfn f() {}", 1),
        (
            "src/base/a.rs",
            "//! x\n#[test]\n#[ignore = \"slow\"]\nfn f() {}",
            1,
        ),
        (
            "src/base/a.rs",
            "//! x\n#[test]\n#[ignore = \"needs curl\"]\nfn f() {}",
            0,
        ),
        (
            "src/base/a.rs",
            "//! x\n#[test]\nfn f() { let Some(a) = b else { return }; }",
            1,
        ),
        (
            "src/base/a.rs",
            "//! x\n#[cfg(test)]\nmod t { fn f() { std::thread::sleep(d); } }",
            1,
        ),
        (
            "src/base/a.rs",
            "//! x\nfn f() { std::thread::sleep(d); }",
            0,
        ),
        ("src/base/a.rs", "//! x\n#![allow(unsafe_code)]", 1),
        (
            "src/storage/db/engine_sync.rs",
            "//! x\n#![allow(unsafe_code)]",
            0,
        ),
        ("cluster-tests/a.rs", "//! x\nuse keswick_raft::Role;", 1),
        (
            "cluster-tests/simulation/a.rs",
            "//! x\nuse keswick_raft::Role;",
            0,
        ),
        (
            "cluster-tests/a.rs",
            "//! x\nfn f() { select! { _ = tokio::time::sleep(d) => {} } }",
            1,
        ),
    ];
    for (path, text, expected) in cases {
        let found = inspect(path, text);
        assert_eq!(found.len(), expected, "{path}: {text}\n{found:?}");
    }
}
