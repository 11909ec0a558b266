//! Checks the OpenMetrics output with a parser that is as strict as the specification.

use std::collections::{BTreeMap, BTreeSet};

use super::super::Format;
use super::format_bound;

/// Label names and values.
type Labels = Vec<(String, String)>;

/// A parsed metric family.
#[derive(Default, Debug)]
struct Family {
    kind: String,
    /// Name, labels and value of each sample.
    samples: Vec<(String, Labels, f64)>,
}

fn is_name(name: &str) -> bool {
    let mut characters = name.chars();
    characters
        .next()
        .is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
        && characters.all(|character| character.is_ascii_alphanumeric() || character == '_')
}

/// Parses `name{label="value",…} number`.
fn parse_sample(line: &str) -> (String, Labels, f64) {
    let end = line.find(['{', ' ']).expect("the end of a name");
    let (name, mut rest) = line.split_at(end);
    assert!(is_name(name), "{line}");
    let mut labels = Vec::new();
    if let Some(inner) = rest.strip_prefix('{') {
        rest = inner;
        loop {
            let (label, after) = rest.split_once("=\"").expect("a label");
            assert!(is_name(label), "{line}");
            let mut value = String::new();
            let mut characters = after.char_indices();
            let end = loop {
                match characters.next().expect("the end of a value") {
                    (index, '"') => break index + 1,
                    (_, '\\') => match characters.next().expect("an escape").1 {
                        'n' => value.push('\n'),
                        other @ ('\\' | '"') => value.push(other),
                        other => panic!("\\{other} in {line}"),
                    },
                    (_, other) => value.push(other),
                }
            };
            labels.push((label.to_owned(), value));
            rest = &after[end..];
            match rest.strip_prefix(',') {
                Some(next) => rest = next,
                None => break,
            }
        }
        rest = rest.strip_prefix('}').expect("the end of labels");
    }
    let value = rest.strip_prefix(' ').expect("one space").parse();
    (name.to_owned(), labels, value.expect("a number"))
}

fn parse_families(text: &str) -> BTreeMap<String, Family> {
    let body = text.strip_suffix("# EOF\n").expect("the end of the text");
    let mut families: BTreeMap<String, Family> = BTreeMap::new();
    let mut current = String::new();
    for line in body.lines() {
        if let Some(comment) = line.strip_prefix("# ") {
            let (keyword, rest) = comment.split_once(' ').expect("a keyword");
            let (name, value) = rest.split_once(' ').expect("a name");
            if keyword == "TYPE" {
                let known_types = ["counter", "gauge", "histogram", "unknown"];
                assert!(is_name(name) && known_types.contains(&value), "{line}");
                name.clone_into(&mut current);
                let family = Family {
                    kind: value.to_owned(),
                    ..Family::default()
                };
                assert!(
                    families.insert(name.to_owned(), family).is_none(),
                    "{name} twice"
                );
            } else {
                assert!(["HELP", "UNIT"].contains(&keyword), "{line}");
                assert_eq!(name, current);
                let has_valid_unit = keyword != "UNIT" || name.ends_with(&format!("_{value}"));
                assert!(has_valid_unit, "{line}");
            }
        } else {
            let family = families.get_mut(&current).expect("a family");
            family.samples.push(parse_sample(line));
        }
    }
    families
}

/// Returns the name suffixes allowed for the samples of a family of type `kind`.
fn suffixes(kind: &str) -> &'static [&'static str] {
    match kind {
        "counter" => &["_total"],
        "histogram" => &["_bucket", "_count", "_sum"],
        _ => &[""],
    }
}

fn check_histogram(name: &str, family: &Family) {
    let mut series: BTreeMap<Labels, Vec<(String, f64)>> = BTreeMap::new();
    for (sample, labels, value) in &family.samples {
        if sample.ends_with("_bucket") {
            let (bound, labels) = labels.split_last().expect("a bound");
            assert_eq!(bound.0, "le");
            let buckets = series.entry(labels.to_vec()).or_default();
            buckets.push((bound.1.clone(), *value));
        }
    }
    for (labels, buckets) in series {
        let bounds: Vec<f64> = buckets
            .iter()
            .map(|(bound, _)| bound.replace("+Inf", "inf").parse().expect("a bound"))
            .collect();
        assert!(bounds.windows(2).all(|pair| pair[0] < pair[1]), "{name}");
        assert!(
            buckets.windows(2).all(|pair| pair[0].1 <= pair[1].1),
            "{name}"
        );
        let (last, count) = buckets.last().expect("a bucket");
        assert_eq!(last, "+Inf");
        let total = (format!("{name}_count"), labels, *count);
        assert!(family.samples.contains(&total), "{total:?}");
    }
}

#[test]
fn a_strict_parser_accepts_the_whole_output() {
    let (metrics, stats) = super::super::tests::populated_metrics();
    let text = metrics
        .snapshot(&stats)
        .render(Format::OpenMetrics)
        .expect("text");
    let families = parse_families(&text);
    assert!(families.len() > 50, "{}", families.len());

    let mut names = BTreeSet::new();
    for (name, family) in &families {
        assert!(!family.samples.is_empty(), "{name}");
        for (sample, labels, value) in &family.samples {
            let suffix = sample
                .strip_prefix(name.as_str())
                .expect("the name of the family");
            assert!(
                suffixes(&family.kind).contains(&suffix),
                "{sample} is a {}",
                family.kind
            );
            assert!(
                names.insert((sample.clone(), labels.clone())),
                "{sample} twice"
            );
            assert!(family.kind != "counter" || *value >= 0.0, "{sample}");
        }
        if family.kind == "histogram" {
            check_histogram(name, family);
        }
    }

    let lag = &families["kes_raft_follower_lag_entries"].samples[0];
    assert_eq!(lag.1[0].1, "node \"2\"\\\n");
    // Dashboards for MinIO KES query this name.
    assert_eq!(families["kes_http_request_success"].kind, "unknown");
    assert_eq!(families["kes_raft_elections"].kind, "counter");
}

#[test]
fn bucket_bounds_are_written_in_canonical_form() {
    for (bound, text) in [
        (1e-5, "1e-05"),
        (2.5e-5, "2.5e-05"),
        (1e-4, "0.0001"),
        (0.25, "0.25"),
        (1.0, "1.0"),
        (10.0, "10.0"),
        (1024.0, "1024.0"),
    ] {
        assert_eq!(format_bound(bound), text);
    }
}
