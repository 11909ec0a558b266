//! Formats the lines of the audit log. `src/docs/reference/audit-format.md` specifies the format.
//!
//! Hot path: formatting a request record allocates nothing beyond the buffer. The request's thread
//! writes the record's fields, and the writer thread adds the fields of the hash chain.

use std::io::Write as _;
use std::net::IpAddr;

use keswick_base::clock::Timestamp;
use keswick_base::text::printable::{is_deceptive, truncate};
use keswick_base::text::redaction::redact_name;

use crate::audit::record::{Detail, RequestRecord, ResponseDelivery};

/// A SHA-256 hash.
pub(in crate::audit) type Hash = [u8; 32];

/// Text that precedes the signature in a signed line.
pub(in crate::audit) const SIGNATURE_FIELD: &str = ",\"sig\":\"";

/// Value of `cause` in a `recovered` line which reports that the server's previous run didn't write
/// all its records to this audit log.
pub(in crate::audit) const UNRECORDED_RUN: &str = "unrecorded run";

/// Maximum path length in a record. A longer path is truncated, and the record includes its full
/// length.
const PATH_BYTES: usize = 512;

/// Maximum number of items of a list in a record.
const LIST_ITEMS_MAX: usize = 100;

/// The type of an audit log line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::audit) enum LineType {
    /// The first line of a file.
    Header,
    /// The record of a request.
    Request,
    /// A signature that covers all previous lines.
    Seal,
    /// Reports that the node found the audit log in an unclean state at startup.
    Recovered,
    /// Reports requests that were not recorded.
    Lost,
    /// The last line of a file.
    Close,
}

impl LineType {
    pub(in crate::audit) const ALL: [Self; 6] = [
        Self::Header,
        Self::Request,
        Self::Seal,
        Self::Recovered,
        Self::Lost,
        Self::Close,
    ];

    pub(in crate::audit) fn as_str(self) -> &'static str {
        match self {
            Self::Header => "header",
            Self::Request => "request",
            Self::Seal => "seal",
            Self::Recovered => "recovered",
            Self::Lost => "lost",
            Self::Close => "close",
        }
    }

    /// Returns whether lines of this type end with a signature.
    pub(in crate::audit) fn is_signed(self) -> bool {
        self != Self::Request
    }
}

/// Writes the start of a line: sequence number, hash of the previous line, and type.
pub(in crate::audit) fn begin(out: &mut Vec<u8>, seq: u64, previous: &Hash, kind: LineType) {
    out.extend_from_slice(b"{\"seq\":");
    number(out, seq);
    out.extend_from_slice(b",\"prev\":\"");
    hex(out, previous);
    out.extend_from_slice(b"\",\"type\":\"");
    out.extend_from_slice(kind.as_str().as_bytes());
    out.push(b'"');
}

/// Writes all fields of an audit record except `answer`. `end_request` adds that field, which says
/// whether the client got the response, once it is final. `node` is the node's name, already
/// formatted as a JSON string.
pub(in crate::audit) fn request(
    out: &mut Vec<u8>,
    record: &RequestRecord<'_>,
    node: &[u8],
    clock: &mut TimestampFormatter,
) {
    out.extend_from_slice(b",\"time\":\"");
    clock.write(out, record.time);
    out.extend_from_slice(b"\",\"node\":");
    out.extend_from_slice(node);

    out.extend_from_slice(b",\"identity\":");
    string(out, &record.identity);
    if let Some(policy) = &record.policy {
        text_field(out, "policy", policy);
    }

    out.extend_from_slice(b",\"method\":");
    string(out, &record.method);
    out.extend_from_slice(b",\"path\":");
    client_text(out, &record.path);
    if record.path.len() > PATH_BYTES {
        out.extend_from_slice(b",\"path_bytes\":");
        number(out, as_u64(record.path.len()));
    }

    if let Some(key) = record.key_at.and_then(|at| record.path.get(at..)) {
        out.extend_from_slice(b",\"key\":");
        client_text(out, key);
    }
    for (name, detail) in &record.details {
        detail_field(out, name, detail);
    }

    out.extend_from_slice(b",\"outcome\":\"");
    out.extend_from_slice(record.outcome.as_str().as_bytes());
    out.extend_from_slice(b"\",\"status\":");
    number(out, u64::from(record.status));
    out.extend_from_slice(b",\"latency_ns\":");
    let nanos = u64::try_from(record.latency.as_nanos()).unwrap_or(u64::MAX);
    number(out, nanos);

    if let Some(remote) = record.remote {
        out.extend_from_slice(b",\"remote\":\"");
        address(out, remote);
        out.push(b'"');
    }

    out.extend_from_slice(b",\"request\":\"");
    hex(out, &record.trace.request.to_bytes());
    out.extend_from_slice(b"\",\"trace\":\"");
    hex(out, &record.trace.trace.to_bytes());
    out.push(b'"');
}

/// Finishes a request line with the optional `answer` field and the closing brace. Doesn't append a
/// newline.
pub(in crate::audit) fn end_request(out: &mut Vec<u8>, answer: ResponseDelivery) {
    out.extend_from_slice(match answer {
        ResponseDelivery::Sent => b"}",
        ResponseDelivery::Lost => b",\"answer\":\"lost\"}",
        ResponseDelivery::Withheld => b",\"answer\":\"withheld\"}",
    });
}

/// Appends a text that a client has chosen, truncated to `PATH_BYTES`. Anything that looks like key
/// material is redacted, because a user may have typed a key instead of its name.
fn client_text(out: &mut Vec<u8>, text: &str) {
    string(out, &redact_name(truncate(text, PATH_BYTES)));
}

/// Appends the field `name`. A list that is too long is truncated, and followed by a field with its
/// full length.
fn detail_field(out: &mut Vec<u8>, name: &str, detail: &Detail) {
    field(out, name);
    match detail {
        Detail::Text(text) => client_text(out, text),
        Detail::List(texts) => {
            out.push(b'[');
            for (index, text) in texts.iter().take(LIST_ITEMS_MAX).enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                client_text(out, text);
            }
            out.push(b']');

            if texts.len() > LIST_ITEMS_MAX {
                number_field(out, &format!("{name}_count"), as_u64(texts.len()));
            }
        }
    }
}

/// Appends a string field.
pub(in crate::audit) fn text_field(out: &mut Vec<u8>, name: &str, text: &str) {
    field(out, name);
    string(out, text);
}

/// Appends a number field.
pub(in crate::audit) fn number_field(out: &mut Vec<u8>, name: &str, value: u64) {
    field(out, name);
    number(out, value);
}

/// Appends a field with `bytes` in hexadecimal.
pub(in crate::audit) fn hex_field(out: &mut Vec<u8>, name: &str, bytes: &[u8]) {
    field(out, name);
    out.push(b'"');
    hex(out, bytes);
    out.push(b'"');
}

fn field(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

/// Appends `bytes` in lowercase hexadecimal.
pub(in crate::audit) fn hex(out: &mut Vec<u8>, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + 2 * bytes.len(), 0);
    // Ignore the error, which only occurs if the slice has the wrong length.
    let _ = hex::encode_to_slice(bytes, &mut out[start..]);
}

/// Decodes lowercase hexadecimal into `out`. Returns `None` if the length is wrong or `digits`
/// contains any other character. Uppercase is rejected so that each record has exactly one
/// encoding.
pub(in crate::audit) fn from_hex(digits: &[u8], out: &mut [u8]) -> Option<()> {
    if digits.iter().any(u8::is_ascii_uppercase) {
        return None;
    }
    hex::decode_to_slice(digits, out).ok()
}

/// Appends `value` in decimal.
pub(in crate::audit) fn number(out: &mut Vec<u8>, mut value: u64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    loop {
        at -= 1;
        // A decimal digit always fits in a `u8`.
        digits[at] = b'0' + u8::try_from(value % 10).unwrap_or(0);
        value /= 10;
        if value == 0 {
            break;
        }
    }

    out.extend_from_slice(&digits[at..]);
}

/// Appends `address` without quotes.
fn address(out: &mut Vec<u8>, address: IpAddr) {
    match address {
        IpAddr::V4(address) => {
            for (index, octet) in address.octets().into_iter().enumerate() {
                if index > 0 {
                    out.push(b'.');
                }
                number(out, u64::from(octet));
            }
        }
        // Writing to a Vec cannot fail.
        IpAddr::V6(address) => drop(write!(out, "{address}")),
    }
}

/// Appends `text` as a JSON string.
pub(in crate::audit) fn string(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    // Most strings need no escaping. This `fold` has no early exit, so it can check many bytes at a
    // time.
    let may_need_escapes = text
        .as_bytes()
        .iter()
        .fold(false, |found, byte| found | may_need_escaping(byte));
    if may_need_escapes {
        escape(out, text);
    } else {
        out.extend_from_slice(text.as_bytes());
    }
    out.push(b'"');
}

/// Returns whether this byte may be part of a character that needs JSON escaping.
fn may_need_escaping(byte: &u8) -> bool {
    matches!(byte, 0..0x20 | b'"' | b'\\' | 0x7f..)
}

/// Appends `text` with JSON escapes. Beyond what JSON requires, it escapes invisible characters and
/// those that change the text direction, so that they can't mislead a person who reads the log.
fn escape(out: &mut Vec<u8>, text: &str) {
    for char in text.chars() {
        match char {
            '"' | '\\' => out.extend_from_slice(&[b'\\', char as u8]),
            _ if is_deceptive(char) => {
                for unit in char.encode_utf16(&mut [0; 2]) {
                    out.extend_from_slice(b"\\u");
                    hex(out, &unit.to_be_bytes());
                }
            }
            _ => out.extend_from_slice(char.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

fn as_u64(value: usize) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}

/// Formats timestamps. Caches the text of the current second, so that the date is computed only
/// once per second.
#[derive(Default)]
pub(in crate::audit) struct TimestampFormatter {
    /// Unix time of the cached second, or `None` before the first call.
    second: Option<i64>,
    /// That second in the format of RFC 3339, without the final `Z`.
    text: Vec<u8>,
}

impl TimestampFormatter {
    /// Appends `time` as RFC 3339 in UTC, with nine fractional digits.
    pub(in crate::audit) fn write(&mut self, out: &mut Vec<u8>, time: Timestamp) {
        if self.second != Some(time.seconds) {
            let whole = Timestamp { nanos: 0, ..time };
            let text = whole.to_rfc3339();
            self.text = text.trim_end_matches('Z').as_bytes().to_vec();
            self.second = Some(time.seconds);
        }
        out.extend_from_slice(&self.text);

        let mut digits = *b".000000000Z";
        let mut nanos = time.nanos;
        for digit in digits[1..10].iter_mut().rev() {
            *digit = b'0' + u8::try_from(nanos % 10).unwrap_or(0);
            nanos /= 10;
        }
        out.extend_from_slice(&digits);
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;
    use std::time::Duration;

    use keswick_base::trace::RequestTrace;

    use super::*;
    use crate::audit::record::RequestOutcome;

    const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn record(path: &str) -> RequestRecord<'_> {
        RequestRecord {
            time: Timestamp {
                seconds: 1_764_068_700,
                nanos: 12_345_678,
            },
            identity: Cow::Borrowed("ab12"),
            policy: None,
            method: Cow::Borrowed("PUT"),
            path: path.into(),
            key_at: Some("/v1/key/create/".len()),
            details: Vec::new(),
            outcome: RequestOutcome::Allowed,
            status: 200,
            answer: ResponseDelivery::Sent,
            latency: Duration::from_micros(1234),
            remote: Some(IpAddr::from([127, 0, 0, 1])),
            trace: RequestTrace::begin(Some(TRACE)),
        }
    }

    fn line(record: &RequestRecord<'_>) -> String {
        let mut out = Vec::new();
        begin(&mut out, 7, &[0xab; 32], LineType::Request);
        request(
            &mut out,
            record,
            b"\"node1\"",
            &mut TimestampFormatter::default(),
        );
        end_request(&mut out, record.answer);
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn a_request_is_written_as_documented() {
        let record = record("/v1/key/create/my-key");
        let expected = format!(
            "{{\"seq\":7,\"prev\":\"{}\",\"type\":\"request\",\
             \"time\":\"2025-11-25T11:05:00.012345678Z\",\"node\":\"node1\",\"identity\":\"ab12\",\
             \"method\":\"PUT\",\"path\":\"/v1/key/create/my-key\",\"key\":\"my-key\",\
             \"outcome\":\"allowed\",\"status\":200,\"latency_ns\":1234000,\
             \"remote\":\"127.0.0.1\",\"request\":\"{}\",\
             \"trace\":\"4bf92f3577b34da6a3ce929d0e0e4736\"}}",
            "ab".repeat(32),
            record.trace.request,
        );
        assert_eq!(line(&record), expected);
    }

    #[test]
    fn any_path_gives_one_line_of_json() {
        let long = "ä".repeat(400);
        for path in [
            "",
            "/\"\\\n\r\t\0\u{7f}\u{2028}<>",
            "/\u{1b}[2K\u{85}\u{202e}\u{2066}\u{200b}\u{e0041}🔑",
            "/v1/key/create/ä",
            &long,
        ] {
            let text = line(&record(path));
            assert!(!text.contains(is_deceptive), "{text}");
            let value: serde_json::Value = serde_json::from_str(&text).expect(&text);
            let recorded_path = value["path"].as_str().expect("a path");
            assert!(path.starts_with(recorded_path), "{text}");
            assert_eq!(recorded_path.len(), path.len().min(512));
            assert_eq!(value.get("path_bytes").is_some(), path.len() > 512);
        }
    }

    #[test]
    fn details_are_escaped_and_bounded() {
        let mut record = record("/v1/policy/write/app");
        record.details = vec![
            ("assignee", Detail::text("\"\n")),
            ("allow", Detail::List(vec!["x".repeat(600); 101])),
            ("deny", Detail::List(Vec::new())),
        ];
        let value: serde_json::Value = serde_json::from_str(&line(&record)).expect("JSON");
        assert_eq!(value["assignee"], "\"\n");
        assert_eq!(
            value["allow"],
            serde_json::json!(vec!["x".repeat(512); 100])
        );
        assert_eq!(value["allow_count"], 101);
        assert_eq!(value["deny"], serde_json::json!([]));
    }

    #[test]
    fn only_lowercase_hexadecimal_is_accepted() {
        let mut text = Vec::new();
        hex(&mut text, &[0, 0x1f, 0xff]);
        assert_eq!(text, b"001fff");
        let mut bytes = [0; 3];
        assert_eq!(from_hex(&text, &mut bytes), Some(()));
        assert_eq!(bytes, [0, 0x1f, 0xff]);
        for other in [&b"001fF0"[..], b"001ff", b"001fff00", b"00 fff"] {
            assert_eq!(from_hex(other, &mut bytes), None);
        }
    }
}
