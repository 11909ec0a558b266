//! Checks the OpenMetrics output with a parser that is as strict as the specification.

use std::collections::{BTreeMap, BTreeSet};

use super::super::Format;
use super::format_bound;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Label {
    name: String,
    value: String,
}

/// One line of the form `name{label="value",…} number`.
#[derive(PartialEq, Debug)]
struct Sample {
    name: String,
    labels: Vec<Label>,
    value: f64,
}

/// A parsed metric family: the type from its `# TYPE` line, and the samples that follow it.
#[derive(Default, Debug)]
struct Family {
    kind: String,
    samples: Vec<Sample>,
}

/// One bucket of a histogram.
struct Bucket {
    /// Upper bound, as written in the label `le`.
    bound: String,
    cumulative_count: f64,
}

fn is_name(name: &str) -> bool {
    let mut characters = name.chars();
    characters
        .next()
        .is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
        && characters.all(|character| character.is_ascii_alphanumeric() || character == '_')
}

/// Parses a label value that follows its opening quote. Returns the unescaped value, and the text
/// after the closing quote.
fn parse_label_value(text: &str) -> (String, &str) {
    let mut value = String::new();
    let mut characters = text.chars();
    loop {
        match characters.next().expect("the end of a value") {
            '"' => return (value, characters.as_str()),
            '\\' => match characters.next().expect("an escape") {
                'n' => value.push('\n'),
                other @ ('\\' | '"') => value.push(other),
                other => panic!("\\{other} in {text}"),
            },
            other => value.push(other),
        }
    }
}

/// Parses the labels that follow an opening brace. Returns them, and the text after the closing
/// brace.
fn parse_labels(mut text: &str) -> (Vec<Label>, &str) {
    let mut labels = Vec::new();
    loop {
        let (name, after_name) = text.split_once("=\"").expect("a label");
        assert!(is_name(name), "{text}");
        let (value, after_value) = parse_label_value(after_name);
        labels.push(Label {
            name: name.to_owned(),
            value,
        });

        let Some(next_label) = after_value.strip_prefix(',') else {
            let rest = after_value.strip_prefix('}').expect("the end of labels");
            return (labels, rest);
        };
        text = next_label;
    }
}

fn parse_sample(line: &str) -> Sample {
    let end = line.find(['{', ' ']).expect("the end of a name");
    let (name, after_name) = line.split_at(end);
    assert!(is_name(name), "{line}");

    let (labels, after_labels) = match after_name.strip_prefix('{') {
        Some(text) => parse_labels(text),
        None => (Vec::new(), after_name),
    };
    let number = after_labels.strip_prefix(' ').expect("one space");
    Sample {
        name: name.to_owned(),
        labels,
        value: number.parse().expect("a number"),
    }
}

/// Parses a whole output into its families, by name.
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

/// Checks that the bounds and counts of the buckets ascend, and that the last bucket has all
/// observations.
fn check_histogram(name: &str, family: &Family) {
    // Group the buckets by their labels, apart from the last label, which is the bound.
    let mut series: BTreeMap<Vec<Label>, Vec<Bucket>> = BTreeMap::new();
    for sample in &family.samples {
        if sample.name.ends_with("_bucket") {
            let (bound, other_labels) = sample.labels.split_last().expect("a bound");
            assert_eq!(bound.name, "le");
            let buckets = series.entry(other_labels.to_vec()).or_default();
            buckets.push(Bucket {
                bound: bound.value.clone(),
                cumulative_count: sample.value,
            });
        }
    }

    for (labels, buckets) in series {
        let bounds: Vec<f64> = buckets
            .iter()
            .map(|bucket| {
                bucket
                    .bound
                    .replace("+Inf", "inf")
                    .parse()
                    .expect("a bound")
            })
            .collect();
        assert!(bounds.windows(2).all(|pair| pair[0] < pair[1]), "{name}");
        assert!(
            buckets.is_sorted_by_key(|bucket| bucket.cumulative_count),
            "{name}"
        );

        let last = buckets.last().expect("a bucket");
        assert_eq!(last.bound, "+Inf");
        let total = Sample {
            name: format!("{name}_count"),
            labels,
            value: last.cumulative_count,
        };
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

    let mut seen_series = BTreeSet::new();
    for (name, family) in &families {
        assert!(!family.samples.is_empty(), "{name}");
        for sample in &family.samples {
            let sample_name = &sample.name;
            let suffix = sample_name
                .strip_prefix(name.as_str())
                .expect("the name of the family");
            assert!(
                suffixes(&family.kind).contains(&suffix),
                "{sample_name} is a {}",
                family.kind
            );
            assert!(
                seen_series.insert((sample_name, &sample.labels)),
                "{sample_name} twice"
            );
            if family.kind == "counter" {
                assert!(sample.value >= 0.0, "{sample_name}");
            }
        }
        if family.kind == "histogram" {
            check_histogram(name, family);
        }
    }

    // The name of this follower has every character that needs escaping.
    let lag = &families["kes_raft_follower_lag_entries"].samples[0];
    assert_eq!(lag.labels[0].value, "node \"2\"\\\n");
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
