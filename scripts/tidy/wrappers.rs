//! Checks that wrapper keystores forward the optional methods of `KeyStore`. These methods have default
//! implementations, so the compiler doesn't notice a missing one.

use std::path::Path;

use syn::visit::Visit;

/// Methods that no wrapper has to forward, each with the reason.
const NEVER_FORWARDED: &[(&str, &str)] = &[
    ("create", "it calls `change`"),
    ("delete", "it calls `change`"),
    ("find_alias", "only a keystore with `has_versions` needs it"),
    ("get_all", "only a keystore with `has_versions` needs it"),
    (
        "list_aliases",
        "only a keystore with `has_versions` needs it",
    ),
    (
        "list_deleted",
        "only a keystore with `has_versions` needs it",
    ),
    (
        "may_have_unseen_deletion",
        "only a cluster hears of them, and says so itself in front of whatever it is",
    ),
    (
        "retention_hours",
        "only a keystore with `has_versions` needs it",
    ),
];

/// Methods that a particular wrapper doesn't forward: wrapper, method and reason.
const NOT_FORWARDED: &[(&str, &str, &str)] = &[
    ("ConnectingKeyStore", "has_versions", ONE_VERSION),
    ("CoordinatedKeyStore", "files", NODES_REPLICATE_DELETIONS),
    ("CoordinatedKeyStore", "get_newest", OUTERMOST),
    ("CoordinatedKeyStore", "has_versions", ONE_VERSION),
    ("FallbackKeyStore", "get_newest", OUTERMOST),
    ("FallbackKeyStore", "has_versions", ONE_VERSION),
    ("InMemoryKeyStore", "circuit", NO_SERVICE),
    ("InMemoryKeyStore", "files", NO_SERVICE),
    ("InMemoryKeyStore", "get_newest", NO_SERVICE),
    ("KeyStoreSelector", "files", NODES_REPLICATE_DELETIONS),
    ("KeyStoreSelector", "has_versions", ONE_VERSION),
    ("LiveMigration", "get_newest", OUTERMOST),
    ("LiveMigration", "has_versions", ONE_VERSION),
    ("MigratableKeyStore", "files", NODES_REPLICATE_DELETIONS),
    ("MigratableKeyStore", "get_newest", OUTERMOST),
    ("SharedKeyStore", "has_versions", ONE_VERSION),
    ("UncheckedKeyStore", "has_versions", ONE_VERSION),
];
const OUTERMOST: &str =
    "only requests read from it; it asks the keystore behind it for the newest value where needed";
const ONE_VERSION: &str = "an external keystore is behind it, which has one version of each key";
const NO_SERVICE: &str = "there is nothing but this process behind it";
const NODES_REPLICATE_DELETIONS: &str = "the nodes of a cluster hear of deletions from each other";

/// Visitor that records whether any path segment ends in `KeyStore`.
#[derive(Default)]
struct FindKeystore(bool);

impl<'ast> Visit<'ast> for FindKeystore {
    fn visit_path_segment(&mut self, segment: &'ast syn::PathSegment) {
        self.0 |= segment.ident.to_string().ends_with("KeyStore");
        syn::visit::visit_path_segment(self, segment);
    }
}

/// Returns the methods of the `KeyStore` trait that have a default implementation.
fn optional_methods(source: &str) -> Vec<String> {
    let file = syn::parse_file(source).expect("a source file");
    let keystore = file.items.into_iter().find_map(|item| match item {
        syn::Item::Trait(item) if item.ident == "KeyStore" => Some(item),
        _ => None,
    });
    let methods = keystore.expect("the trait").items.into_iter();
    let optional = methods.filter_map(|item| match item {
        syn::TraitItem::Fn(method) => method.default.map(|_| method.sig.ident.to_string()),
        _ => None,
    });
    optional.collect()
}

/// Returns the keystores in `source` that wrap another keystore, paired with each of `methods` that they don't
/// implement.
fn unforwarded_methods(source: &str, methods: &[String]) -> Vec<(String, String)> {
    let file = syn::parse_file(source).expect("a source file");
    let holds_keystore = |name: &syn::Ident| {
        file.items.iter().any(|item| match item {
            syn::Item::Struct(item) if item.ident == *name => {
                let mut found = FindKeystore::default();
                found.visit_fields(&item.fields);
                found.0
            }
            _ => false,
        })
    };
    let mut missing = Vec::new();
    for item in &file.items {
        let syn::Item::Impl(item) = item else {
            continue;
        };
        let implemented = item
            .trait_
            .as_ref()
            .and_then(|(_, path, _)| path.segments.last());
        let syn::Type::Path(implementor) = &*item.self_ty else {
            continue;
        };
        let name = &implementor.path.segments.last().expect("a name").ident;
        if implemented.is_none_or(|last| last.ident != "KeyStore") || !holds_keystore(name) {
            continue;
        }
        let is_written = |method: &&String| {
            item.items.iter().any(|item| match item {
                syn::ImplItem::Fn(written) => written.sig.ident == **method,
                _ => false,
            })
        };
        let defaults = methods.iter().filter(|method| !is_written(method));
        missing.extend(defaults.map(|method| (name.to_string(), method.clone())));
    }
    missing
}

#[test]
fn wrapper_keystores_forward_all_optional_methods() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let read = |path: &Path| std::fs::read_to_string(path).expect("a source file");
    let mut methods = optional_methods(&read(&root.join("keystore/lib.rs")));
    for (method, _) in NEVER_FORWARDED {
        let at = methods.iter().position(|known| known == method);
        methods.remove(at.expect("a method of the trait"));
    }
    let mut files = Vec::new();
    super::files_with(&["rs"], &root, &mut files);
    // Keystores in test code are exempt.
    files.retain(|path| {
        let below = path.strip_prefix(&root).expect("below the root");
        !below.to_string_lossy().contains("tests")
    });
    let found = files
        .iter()
        .flat_map(|path| unforwarded_methods(&read(path), &methods));
    let mut found: Vec<_> = found.collect();
    found.sort();
    let allowed = NOT_FORWARDED.iter();
    let allowed = allowed.map(|(name, method, _)| ((*name).to_owned(), (*method).to_owned()));
    assert_eq!(found, allowed.collect::<Vec<_>>());
}

#[test]
fn an_unforwarded_method_is_detected() {
    let methods = optional_methods("trait KeyStore { fn a(&self); fn b(&self) {} fn c(&self) {} }");
    assert_eq!(methods, ["b", "c"]);
    let keystore = "impl<R> super::KeyStore for Front<R> { fn a(&self) {} fn c(&self) {} }";
    let found = |field: &str| {
        unforwarded_methods(
            &format!("struct Front<R> {{ {field} }} {keystore}"),
            &methods,
        )
    };
    let expected = [("Front".to_owned(), "b".to_owned())];
    assert_eq!(found("store: Arc<dyn KeyStore>"), expected);
    assert_eq!(found("_r: R, other: Option<RaftKeyStore<R>>"), expected);
    assert_eq!(found("_r: R"), []);
}
