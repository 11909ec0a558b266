//! The configuration file, and the functions that edit it.

use keswick_base::text::decoding;
use keswick_config::edit;

/// Required sections, which are added to the examples that lack them.
const REQUIRED: [(&str, &str); 3] = [
    ("admin:", "{identity: disabled}"),
    ("tls:", "{key: &file server.pem, <<: {cert: *file}}"),
    ("keystore:", "{fs: {path: keys}}"),
];

/// Pages of the manual whose examples are seeds.
const PAGES: [&str; 3] = [
    include_str!("../../../src/docs/reference/configuration.md"),
    include_str!("../../../src/docs/deploy/keystores.md"),
    include_str!("../../../src/docs/connect/login.md"),
];

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut seeds = vec![include_str!("../../../src/config/testdata/annotated.yml").into()];
    for rest in PAGES
        .iter()
        .flat_map(|page| page.split("\n```yaml").skip(1))
    {
        let (example, _) = rest.split_once("```").expect("the end of the example");
        let mut yaml = example.to_owned();
        for (section, value) in REQUIRED {
            if !example.lines().any(|line| line.starts_with(section)) {
                yaml += &format!("{section} {value}\n");
            }
        }
        seeds.push(yaml.into());
    }
    seeds
}

/// Returns whether `input` is YAML. Seeds need not be valid configurations, because the examples
/// of the manual have placeholders.
pub(super) fn check(input: &[u8]) -> bool {
    let decoded = decoding::utf8(input);
    let text = String::from_utf8_lossy(&decoded);

    // Skip the Kubernetes login of Vault, for which the parser reads the file that `jwt` names.
    if !["vault", "kubernetes", "jwt"]
        .iter()
        .all(|word| text.contains(word))
    {
        let variable = |name: &str| (name.len() > 1).then(|| name.to_lowercase());
        if let Err(error) = keswick_config::parse(input, &variable) {
            assert!(!error.to_string().is_empty());
        }
    }

    let edits = [
        edit::set(&text, &["tls"], "ca", "ca.pem"),
        edit::comment_out(&text, &["tls"], "key", "unused"),
    ];
    for edited in edits.iter().flatten() {
        edit::absolute_paths(edited.expose()).expect("an edited file is YAML");
    }

    edit::absolute_paths(&text).is_ok()
}
