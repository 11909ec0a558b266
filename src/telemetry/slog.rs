//! Formats log records as `key=value` pairs, like the text handler of Go's slog.
//!
//! Scripts parse this format: `time=… level=INFO msg="…" req.method=PUT …`. The JSON format has the
//! same fields, with dotted names as nested objects.

use std::borrow::Cow;
use std::fmt;
use std::fmt::Write as _;

use keswick_base::clock::Timestamp;
use keswick_base::text::printable::{escape_json_for_display, is_deceptive};
use keswick_base::text::redaction::redact_keys;
use serde_json::{Map, Value};

/// Severity of a record, on Go's slog scale: DEBUG -4, INFO 0, WARN 4, ERROR 8.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Severity(pub i32);

impl Severity {
    /// Details of normal operation.
    pub const DEBUG: Self = Self(-4);
    /// Normal but notable events.
    pub const INFO: Self = Self(0);
    /// Something an operator should look at.
    pub const WARN: Self = Self(4);
    /// A request failed for a reason other than a client error.
    pub const ERROR: Self = Self(8);

    /// Parses a severity such as `WARN` or `ERROR+1`, ignoring case. Returns `None` if `text` is
    /// invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let names = [
            ("DEBUG", Self::DEBUG),
            ("INFO", Self::INFO),
            ("WARN", Self::WARN),
            ("ERROR", Self::ERROR),
        ];

        let text = text.to_ascii_uppercase();
        let (name, offset) = match text.find(['+', '-']) {
            Some(sign) => {
                let (name, offset) = text.split_at(sign);
                (name, offset.parse().ok()?)
            }
            None => (text.as_str(), 0),
        };

        let (_, Self(base)) = names
            .into_iter()
            .find(|(level_name, _)| *level_name == name)?;
        base.checked_add(offset).map(Self)
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, base) = match self.0 {
            ..0 => ("DEBUG", -4),
            0..4 => ("INFO", 0),
            4..8 => ("WARN", 4),
            8.. => ("ERROR", 8),
        };

        match self.0 - base {
            0 => f.write_str(name),
            offset => write!(f, "{name}{offset:+}"),
        }
    }
}

/// Format of the log records on the console.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Format {
    /// `key=value` pairs.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// A log record.
#[derive(Clone, Debug)]
pub struct Record {
    /// Time of the event.
    pub time: Timestamp,
    /// Severity of the event.
    pub severity: Severity,
    /// Description of the event.
    pub message: String,
    /// Named values in order, such as `req.method`.
    pub fields: Vec<(Cow<'static, str>, String)>,
}

impl Record {
    /// Formats the record as text, without a line break.
    pub fn to_text(&self) -> String {
        let mut line = String::with_capacity(160);
        line.push_str("time=");
        line.push_str(&self.time.to_log_text());
        // Writing to a String cannot fail.
        let _ = write!(line, " level={} msg=", self.severity);
        push_value(&mut line, &self.message);

        for (name, value) in &self.fields {
            line.push(' ');
            line.push_str(name);
            line.push('=');
            push_value(&mut line, value);
        }

        redact_secrets(line)
    }

    /// Formats the record as a JSON object, without a line break.
    pub fn to_json(&self) -> String {
        let mut object = Map::new();
        for (name, value) in &self.fields {
            insert_nested(&mut object, name, value);
        }

        // Insert these last, so that no field of the event can overwrite them.
        object.insert("time".into(), self.time.to_rfc3339_local().into());
        object.insert("level".into(), self.severity.to_string().into());
        object.insert("msg".into(), self.message.clone().into());

        redact_secrets(escape_json_for_display(&Value::Object(object).to_string()).into_owned())
    }

    /// Formats the record in `format`, without a line break.
    pub fn to_line(&self, format: Format) -> String {
        match format {
            Format::Text => self.to_text(),
            Format::Json => self.to_json(),
        }
    }
}

/// Redacts secret keys in `line`. Users sometimes pass one where a name is expected.
fn redact_secrets(line: String) -> String {
    if let Cow::Owned(redacted) = redact_keys(&line) {
        return redacted;
    }
    line
}

/// Inserts `a.b` as `{"a":{"b":…}}`.
fn insert_nested(object: &mut Map<String, Value>, name: &str, value: &str) {
    let Some((group, rest)) = name.split_once('.') else {
        object.insert(name.to_owned(), value.into());
        return;
    };

    let entry = object
        .entry(group.to_owned())
        .or_insert_with(|| Value::Object(Map::new()));
    match entry {
        Value::Object(inner) => insert_nested(inner, rest, value),
        // An earlier field has the group's name. The later value replaces it.
        other => *other = value.into(),
    }
}

/// Appends `value`, quoted and escaped if it would otherwise be ambiguous.
fn push_value(line: &mut String, value: &str) {
    let needs_quotes = value.is_empty()
        || value.chars().any(|c| {
            c == '"'
                || c == '='
                || c == '\\'
                || c.is_whitespace()
                || is_deceptive(c)
                || c == char::REPLACEMENT_CHARACTER
        });
    if !needs_quotes {
        line.push_str(value);
        return;
    }

    // Use the escapes of Go's string literals. Writing to a String cannot fail.
    line.push('"');
    for c in value.chars() {
        match c {
            '"' => line.push_str("\\\""),
            '\\' => line.push_str("\\\\"),
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '\t' => line.push_str("\\t"),
            c if c.is_control() => {
                let _ = write!(line, "\\x{:02x}", u32::from(c));
            }
            c if is_deceptive(c) => match u32::from(c) {
                code @ ..=0xffff => drop(write!(line, "\\u{code:04x}")),
                code => drop(write!(line, "\\U{code:08x}")),
            },
            c => line.push(c),
        }
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(message: &str, fields: &[(&'static str, &str)]) -> Record {
        Record {
            time: Timestamp {
                seconds: 0,
                nanos: 0,
            },
            severity: Severity::INFO,
            message: message.to_owned(),
            fields: fields
                .iter()
                .map(|(n, v)| (Cow::Borrowed(*n), (*v).to_owned()))
                .collect(),
        }
    }

    #[test]
    fn values_are_quoted_only_when_they_must_be() {
        let text = record(
            "secret key 'k' created",
            &[
                ("req.path", "/v1/key/create/k"),
                ("req.identity", ""),
                ("x", "a=b\n\""),
            ],
        )
        .to_text();
        let tail = text.split_once(" level=").expect("a level").1;
        assert_eq!(
            tail,
            "INFO msg=\"secret key 'k' created\" req.path=/v1/key/create/k req.identity=\"\" \
             x=\"a=b\\n\\\"\""
        );
    }

    #[test]
    fn control_and_invisible_characters_are_escaped() {
        let value = "a\u{1b}\u{85}\u{202e}\u{e0041}ä";
        let record = record("m", &[("x", value)]);
        let text = record.to_text();
        let expected = " x=\"a\\x1b\\x85\\u202e\\U000e0041ä\"";
        assert!(text.ends_with(expected), "{text}");
        let json = record.to_json();
        assert!(!json.contains(is_deceptive), "{json}");
        let parsed: Value = serde_json::from_str(&json).expect("JSON");
        assert_eq!(parsed["x"], value);
    }

    #[test]
    fn secret_keys_passed_as_names_are_redacted() {
        let record = record("member kes:v1:AAAA is gone", &[("x", "/v1/kes:v1:AA/A+A=")]);
        let text = record.to_text();
        let expected = "msg=\"member kes:v1:… is gone\" x=\"/v1/kes:v1:…\"";
        assert!(text.ends_with(expected), "{text}");
        let parsed: Value = serde_json::from_str(&record.to_json()).expect("JSON");
        assert_eq!(parsed["x"], "/v1/kes:v1:…");
    }

    #[test]
    fn json_nests_dotted_names() {
        let json: Value = serde_json::from_str(
            &record("m", &[("req.a", "1"), ("req.b", "2"), ("level", "x")]).to_json(),
        )
        .expect("JSON");
        assert_eq!(json["req"]["b"], "2");
        assert_eq!(json["level"], "INFO");
    }

    #[test]
    fn severities_print_their_offset() {
        assert_eq!(Severity(0).to_string(), "INFO");
        assert_eq!(Severity(9).to_string(), "ERROR+1");
        assert_eq!(Severity(-100).to_string(), "DEBUG-96");
        assert_eq!(Severity(6).to_string(), "WARN+2");
        for severity in [-100, -4, 0, 3, 4, 6, 8, 9, 100].map(Severity) {
            assert_eq!(Severity::parse(&severity.to_string()), Some(severity));
        }
        assert_eq!(Severity::parse("debug"), Some(Severity::DEBUG));
        for text in ["", "+1", "LOUD", "INFO+", "INFO+x", "ERROR+2147483647", "7"] {
            assert_eq!(Severity::parse(text), None, "{text}");
        }
    }
}
