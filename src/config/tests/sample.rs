//! Checks that the packaged sample configuration is valid, both as shipped and with each
//! commented-out part enabled.

use super::*;

const SAMPLE: &str = include_str!("../../../scripts/packages/config.yml");

/// Returns the commented-out YAML of a paragraph without the `#` signs, or `None` if there is none.
/// The YAML starts with a line like `#keystore:`, whereas prose looks like `# Text`.
fn commented_out(paragraph: &str) -> Option<String> {
    let starts_yaml = |line: &str| line.starts_with('#') && !line.starts_with("# ");
    let yaml: String = paragraph
        .lines()
        .skip_while(|line| !starts_yaml(line))
        .map(|line| format!("{}\n", &line[1..]))
        .collect();
    (!yaml.is_empty()).then_some(yaml)
}

#[test]
fn every_part_of_the_sample_is_valid() {
    let paragraphs: Vec<&str> = SAMPLE.split("\n\n").collect();
    let without_keystore: String = paragraphs
        .iter()
        .filter(|paragraph| !paragraph.contains("\nkeystore:"))
        .map(|paragraph| format!("{paragraph}\n"))
        .collect();
    let assert_valid =
        |yaml: &str| assert_eq!(parsed(yaml).warnings, Vec::<String>::new(), "{yaml}");
    assert_valid(SAMPLE);

    let parts: Vec<String> = paragraphs
        .iter()
        .filter_map(|text| commented_out(text))
        .collect();
    assert_eq!(parts.len(), 4, "{parts:?}");

    for part in parts {
        // Another keystore or a cluster replaces the sample's keystore. Other parts are additions.
        if part.starts_with("keystore:") || part.starts_with("cluster:") {
            assert_valid(&format!("{without_keystore}{part}"));
        } else {
            assert_valid(&format!("{SAMPLE}{part}"));
        }
    }
}
