//! Compares HTTP responses with the recorded ones, with one function per named check.

use std::collections::{BTreeSet, HashMap};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use regex_lite::Regex;
use serde_json::Value;

use super::http::EarlierResponses;
use super::{mismatch_message, normalize};
use crate::harness::clients::certs::decode_base64;
use crate::harness::http::{ConnectionEnd, Response};
use crate::harness::inspection::json::strings;

/// Headers that must match the recording, if it has them. Not compared: `connection: close` after a large body, which
/// is up to the server, and `transfer-encoding`, which depends on the size.
const HEADERS: [&str; 6] = [
    "content-type",
    "location",
    "accept",
    "allow",
    "x-content-type-options",
    "content-length",
];

/// The actual outcome of a request.
pub(super) struct ActualResponse {
    pub(super) answer: Result<Response, ConnectionEnd>,
    pub(super) port: u16,
}

impl ActualResponse {
    fn end(&self) -> String {
        match &self.answer {
            Ok(_) => "response".to_owned(),
            Err(end) => end.to_string(),
        }
    }

    fn response(&self) -> Result<&Response, String> {
        self.answer
            .as_ref()
            .map_err(|end| format!("expected an answer\n    got {end}"))
    }
}

/// Converts a recorded response to a `Response`.
pub(super) fn response_of(recorded: &Value) -> Response {
    let headers = recorded["headers"].as_object().into_iter().flatten();
    Response {
        status: recorded["status"]
            .as_u64()
            .and_then(|s| s.try_into().ok())
            .unwrap_or_default(),
        headers: headers
            .map(|(name, value)| (name.clone(), value.as_str().unwrap_or("").to_owned()))
            .collect(),
        body: recorded["body"].as_str().unwrap_or("").as_bytes().to_vec(),
    }
}

/// Compares one response with its recording, as `expectation` specifies.
pub(super) fn compare(
    known: &EarlierResponses,
    case: &Value,
    expectation: &Value,
    got: &ActualResponse,
) -> Result<(), String> {
    match expectation["check"].as_str() {
        Some("metrics") => check_metrics(&case["got"], got.response()?),
        Some("api") => check_route_list(&case["got"], got.response()?),
        Some("redirect") => check_redirect(case, expectation, got.response()?),
        Some("expect") => expected_members(expectation, got.response()?),
        Some("allow_header") => allow_header(expectation, got.response()?),
        Some("metric_delta") => metric_delta(known, expectation, got.response()?),
        Some(other) => Err(format!("unknown check {other}")),
        None if expectation["class"] == "exact" => check_exact(known, case, expectation, got),
        None => check_semantic(case, expectation, got),
    }
}

/// Checks that the response equals the recording after normalization.
fn check_exact(
    known: &EarlierResponses,
    case: &Value,
    expectation: &Value,
    got: &ActualResponse,
) -> Result<(), String> {
    let recorded = &case["got"];
    let end = recorded["end"].as_str().unwrap_or("response");
    if end != "response" || got.answer.is_err() {
        return if end == got.end() {
            Ok(())
        } else {
            Err(mismatch_message("end", end, got.end()))
        };
    }

    let response = got.response()?;
    same_status(recorded, response)?;

    let port = got.port.to_string();
    let body = recorded["body"]
        .as_str()
        .unwrap_or("")
        .replace("{PORT}", &port);
    match expectation["body"].as_str() {
        Some(literal) => {
            let literal = known.resolve_references(literal);
            same_text("body", &literal, &response.text())?;
        }
        None => same_text(
            "body",
            &normalize::json(&body),
            &normalize::json(&response.text()),
        )?,
    }

    if recorded["headers"]["content-type"].is_null() {
        same_text(
            "content-type",
            "(absent)",
            response.header("content-type").unwrap_or("(absent)"),
        )?;
    }
    let varies = normalize::json(&body) != body;
    for (name, value) in recorded["headers"].as_object().into_iter().flatten() {
        if !HEADERS.contains(&name.as_str()) || (name == "content-length" && varies) {
            continue;
        }
        let value = value.as_str().unwrap_or("");
        same_text(name, value, response.header(name).unwrap_or("(absent)"))?;
    }
    Ok(())
}

fn same_status(recorded: &Value, response: &Response) -> Result<(), String> {
    if recorded["status"] == response.status {
        return Ok(());
    }
    let got = format!("{} {}", response.status, response.text());
    Err(mismatch_message(
        "status",
        recorded["status"].to_string(),
        got,
    ))
}

fn same_text(what: &str, expected: &str, got: &str) -> Result<(), String> {
    if expected == got {
        Ok(())
    } else {
        Err(mismatch_message(what, expected, got))
    }
}

/// Checks that the status is the recorded one or an allowed one, and that the body matches unless the expectation
/// ignores it.
fn check_semantic(case: &Value, expectation: &Value, got: &ActualResponse) -> Result<(), String> {
    if expectation["end"].is_array() {
        let ends = strings(&expectation["end"]);
        return if ends.iter().any(|end| got.end().starts_with(end.as_str())) {
            Ok(())
        } else {
            Err(mismatch_message("end", ends.join(" or "), got.end()))
        };
    }
    let response = got.response()?;
    match expectation["status"].as_array() {
        Some(allowed) => allowed_status(allowed, response)?,
        None => same_status(&case["got"], response)?,
    }
    if expectation["body"] == "ignore" {
        return Ok(());
    }
    let body = case["got"]["body"].as_str().unwrap_or("");
    same_text(
        "body",
        &normalize::json(body),
        &normalize::json(&response.text()),
    )
}

fn allowed_status(allowed: &[Value], response: &Response) -> Result<(), String> {
    if allowed.iter().any(|status| *status == response.status) {
        return Ok(());
    }
    let allowed = Value::from(allowed.to_vec()).to_string();
    Err(mismatch_message(
        "status",
        allowed,
        format!("{} {}", response.status, response.text()),
    ))
}

/// Checks the status, and that the body has at least the expected JSON members. An empty string matches any text.
fn expected_members(expectation: &Value, response: &Response) -> Result<(), String> {
    if let Some(allowed) = expectation["status"].as_array() {
        allowed_status(allowed, response)?;
    }
    if expectation["json"].is_null() || contains(&expectation["json"], &response.json()) {
        return Ok(());
    }
    Err(mismatch_message(
        "members",
        expectation["json"].to_string(),
        response.text(),
    ))
}

fn contains(expected: &Value, got: &Value) -> bool {
    match (expected, got) {
        (Value::Object(members), Value::Object(found)) => members
            .iter()
            .all(|(name, member)| found.get(name).is_some_and(|found| contains(member, found))),
        (Value::String(any), Value::String(_)) if any.is_empty() => true,
        _ => expected == got,
    }
}

/// Checks for a 301, 307 or 308 redirect to the recorded location, or for a direct response from the target.
fn check_redirect(case: &Value, expectation: &Value, response: &Response) -> Result<(), String> {
    let direct = expectation["direct"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    if direct.iter().any(|status| *status == response.status) {
        return Ok(());
    }
    if !matches!(response.status, 301 | 307 | 308) {
        return Err(mismatch_message(
            "status",
            "301, 307 or 308",
            response.status.to_string(),
        ));
    }
    let place = case["got"]["headers"]["location"].as_str().unwrap_or("");
    same_text(
        "location",
        place,
        response.header("location").unwrap_or("(absent)"),
    )
}

/// Checks that a 405 response has an `Allow` header (RFC 9110).
fn allow_header(expectation: &Value, response: &Response) -> Result<(), String> {
    let allow = response.header("allow").unwrap_or("(absent)");
    let methods: Vec<&str> = allow.split(',').map(str::trim).collect();
    let wanted = strings(&expectation["methods"]);
    let has_all = wanted
        .iter()
        .all(|method| methods.contains(&method.as_str()));
    if has_all {
        Ok(())
    } else {
        Err(mismatch_message("allow", wanted.join(", "), allow))
    }
}

/// Checks that every recorded route is listed with its limits. Additional routes are allowed.
fn check_route_list(recorded: &Value, response: &Response) -> Result<(), String> {
    same_status(recorded, response)?;
    let body = recorded["body"].as_str().unwrap_or("");
    let expected: Value = serde_json::from_str(body).map_err(|error| error.to_string())?;
    let got = response.json();
    let found = got.as_array().map(Vec::as_slice).unwrap_or_default();
    let missing: Vec<String> = expected
        .as_array()
        .into_iter()
        .flatten()
        .filter(|route| !found.contains(route))
        .map(Value::to_string)
        .collect();
    if !missing.is_empty() {
        return Err(mismatch_message(
            "routes",
            missing.join(" "),
            response.text(),
        ));
    }
    Ok(())
}

/// Parses a metrics text into its families (name → type and help text), and the bucket bounds of the only histogram of
/// MinIO KES.
fn parse_metric_families(text: &str) -> (HashMap<String, (String, String)>, BTreeSet<String>) {
    let mut families: HashMap<String, (String, String)> = HashMap::new();
    let mut bounds = BTreeSet::new();
    for line in text.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|l| l.split_once(' ')) {
            families.entry(name.to_owned()).or_default().1 = help.to_owned();
        } else if let Some((name, kind)) =
            line.strip_prefix("# TYPE ").and_then(|l| l.split_once(' '))
        {
            families.entry(name.to_owned()).or_default().0 = kind.to_owned();
        } else if let Some(rest) = line.strip_prefix("kes_http_response_time_bucket{le=") {
            bounds.insert(rest.split('}').next().unwrap_or("").to_owned());
        }
    }
    (families, bounds)
}

/// Parses the samples of a metrics text, keyed by name and labels.
pub(super) fn samples(text: &str) -> HashMap<String, f64> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.rsplit_once(' '))
        .filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?)))
        .collect()
}

/// Checks that the recorded metric families exist with the same types, help texts and buckets. Counters by status code
/// don't exist before the first request, so they are only compared if both sides have them.
fn check_metrics(recorded: &Value, response: &Response) -> Result<(), String> {
    same_status(recorded, response)?;
    let kind = response.header("content-type").unwrap_or("(absent)");
    if !kind.starts_with("text/plain; version=0.0.4; charset=utf-8") {
        let expected = recorded["headers"]["content-type"].to_string();
        return Err(mismatch_message("content-type", expected, kind));
    }

    let (expected, bounds) = parse_metric_families(recorded["body"].as_str().unwrap_or(""));
    let text = response.text();
    let (got, got_bounds) = parse_metric_families(&text);
    let mut wrong = Vec::new();
    for (name, family) in &expected {
        match got.get(name) {
            Some(found) if found == family => {}
            None if name.starts_with("kes_http_request_") && name != "kes_http_request_active" => {}
            found => wrong.push(format!("{name}: expected {family:?} got {found:?}")),
        }
    }
    if bounds != got_bounds {
        wrong.push(format!("buckets: expected {bounds:?} got {got_bounds:?}"));
    }

    // The SDK requires exactly one sample for a family without labels.
    for name in expected
        .keys()
        .filter(|name| !name.starts_with("kes_http_re"))
    {
        let count = text
            .lines()
            .filter(|line| line.starts_with(&format!("{name} ")))
            .count();
        if count != 1 {
            wrong.push(format!("{name}: expected one sample got {count}"));
        }
    }

    if wrong.is_empty() {
        Ok(())
    } else {
        Err(wrong.join("\n    "))
    }
}

fn metric_delta(
    known: &EarlierResponses,
    expectation: &Value,
    response: &Response,
) -> Result<(), String> {
    let since = expectation["since"].as_str().unwrap_or("");
    let before = known
        .metrics
        .get(since)
        .ok_or_else(|| format!("no metrics {since}"))?;
    let after = samples(&response.text());
    let value = |samples: &HashMap<String, f64>, name: &str| *samples.get(name).unwrap_or(&0.0);
    for (name, delta) in expectation["delta"].as_object().into_iter().flatten() {
        let got = value(&after, name) - value(before, name);
        if Some(got) != delta.as_f64() {
            return Err(mismatch_message(name, delta.to_string(), got.to_string()));
        }
    }
    Ok(())
}

/// Checks that each pattern matches one of `lines`. A space after a JSON colon in a pattern is optional.
pub(super) fn check_line_patterns(patterns: &[String], lines: &[String]) -> Result<(), String> {
    for pattern in patterns {
        let relaxed = pattern.replace("\": ", "\": ?");
        let rule = Regex::new(&relaxed).map_err(|error| error.to_string())?;
        if !lines.iter().any(|line| rule.is_match(line)) {
            return Err(mismatch_message("lines", pattern, lines.join("\n")));
        }
    }
    Ok(())
}

/// Checks the response head of a log stream.
pub(super) fn stream_head(
    expectation: &Value,
    head: &Result<Response, ConnectionEnd>,
) -> Result<(), String> {
    let head = head
        .as_ref()
        .map_err(|end| format!("expected a head\n    got {end}"))?;
    if head.status != 200 {
        return Err(mismatch_message("status", "200", head.status.to_string()));
    }
    let kind = head.header("content-type").unwrap_or("(absent)");
    let allowed = strings(&expectation["content_type"]);
    if allowed.iter().any(|allowed| allowed == kind) {
        Ok(())
    } else {
        Err(mismatch_message("content-type", allowed.join(" or "), kind))
    }
}

/// Checks one page of a listing: the number of names, the first and last name, and `continue_at`.
pub(super) fn check_listing_page(
    recorded: &Value,
    answer: Result<Response, ConnectionEnd>,
) -> Result<(), String> {
    let response = answer.map_err(|end| format!("expected a listing\n    got {end}"))?;
    same_status(recorded, &response)?;

    let json = response.json();
    let names = strings(&json["names"]);
    let got = serde_json::json!({
        "status": response.status,
        "names": names.len(),
        "first": names.first(),
        "last": names.last(),
        "continue_at": json["continue_at"],
    });
    if contains(recorded, &got) {
        Ok(())
    } else {
        Err(mismatch_message(
            "listing",
            recorded.to_string(),
            got.to_string(),
        ))
    }
}

/// Checks a key file: it must be readable by its owner only, and contain a base64-encoded protobuf message with the key
/// and cipher.
pub(super) fn check_key_file(expectation: &Value, path: &Path) -> Result<(), String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path:?}: {error}"))?;
    let mode = std::fs::metadata(path)
        .map_err(|error| error.to_string())?
        .permissions()
        .mode();
    if mode & 0o777 != 0o600 {
        return Err(mismatch_message(
            "mode",
            "600",
            format!("{:o}", mode & 0o777),
        ));
    }

    let message = decode_base64(text.trim_end());
    let fields = parse_protobuf(&message).ok_or("not protobuf")?;
    let key = fields.iter().find(|field| field.0 == 1).ok_or("no key")?;
    let key = parse_protobuf(&key.1).ok_or("no key message")?;
    let bytes = |number| {
        key.iter()
            .find(|field| field.0 == number)
            .map(|field| field.1.clone())
    };

    let kind = expectation["type"].as_u64();
    let got = bytes(2)
        .and_then(|bytes| bytes.first().copied())
        .map(u64::from);
    // A machine without AES instructions may create ChaCha20 keys.
    let own_choice = expectation["key"].is_null();
    if kind != got && !own_choice {
        return Err(mismatch_message(
            "cipher",
            format!("{kind:?}"),
            format!("{got:?}"),
        ));
    }

    let material = bytes(1).unwrap_or_default();
    match expectation["key"].as_str() {
        Some(expected) if decode_base64(expected) != material => Err(mismatch_message(
            "key",
            expected,
            format!("{} other bytes", material.len()),
        )),
        _ if material.len() != 32 => Err(format!("a key of {} bytes", material.len())),
        _ if !fields.iter().any(|field| field.0 == 2) => Err("no HMAC key".to_owned()),
        _ => Ok(()),
    }
}

/// Parses a protobuf message into field numbers and bytes. A varint is reduced to its low seven bits.
fn parse_protobuf(mut bytes: &[u8]) -> Option<Vec<(u8, Vec<u8>)>> {
    let mut fields = Vec::new();
    while let Some((tag, rest)) = bytes.split_first() {
        match tag & 7 {
            0 => {
                let end = rest.iter().position(|byte| byte & 0x80 == 0)?;
                fields.push((tag >> 3, vec![rest[0] & 0x7f]));
                bytes = &rest[end + 1..];
            }
            2 => {
                // All messages of a stored key are shorter than 128 bytes.
                let length = usize::from(*rest.first()?);
                fields.push((tag >> 3, rest.get(1..=length)?.to_vec()));
                bytes = &rest[length + 1..];
            }
            _ => return None,
        }
    }
    Some(fields)
}

/// Checks the responses to a request that was sent as raw bytes.
pub(super) fn check_raw_responses(
    case: &Value,
    responses: &[Response],
    end: &ConnectionEnd,
    seconds: f64,
    hmac_of_nothing: &str,
) -> Result<(), String> {
    let name = case["name"].as_str().unwrap_or("");
    let expectation = &case["expectations"][name];
    let recorded = case["got"]["responses"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let said = || {
        responses
            .iter()
            .map(|r| format!("{} {}", r.status, r.text()))
            .collect::<Vec<_>>()
    };

    let ends = if expectation["end"].is_array() {
        strings(&expectation["end"])
    } else {
        vec![case["got"]["end"].as_str().unwrap_or("").to_owned()]
    };
    if !ends.contains(&end.to_string()) {
        let got = format!("{end} after {:?}", said());
        return Err(mismatch_message("end", ends.join(" or "), got));
    }
    if let Some([least, most]) = expectation["seconds"].as_array().map(Vec::as_slice) {
        let (least, most) = (least.as_f64().unwrap_or(0.0), most.as_f64().unwrap_or(0.0));
        if !(least..=most).contains(&seconds) {
            return Err(format!(
                "expected an end after {least} to {most} s, got {seconds:.1} s"
            ));
        }
    }

    if responses.is_empty() && expectation["none_ok"] == true {
        return Ok(());
    }

    if let Some(allowed) = expectation["status"].as_array() {
        if allowed.len() != responses.len() && !(allowed.is_empty() && responses.is_empty()) {
            return Err(mismatch_message(
                "answers",
                allowed.len().to_string(),
                format!("{:?}", said()),
            ));
        }
        for (allowed, response) in allowed.iter().zip(responses) {
            allowed_status(
                allowed.as_array().map(Vec::as_slice).unwrap_or_default(),
                response,
            )?;
        }
        return match responses.first() {
            // A server that prefers Transfer-Encoding over Content-Length must have read the chunked body.
            Some(first) if name.ends_with("cl-and-te") && first.status == 200 => {
                same_text("body", hmac_of_nothing, &first.text())
            }
            _ => Ok(()),
        };
    }

    if recorded.len() != responses.len() {
        return Err(mismatch_message(
            "answers",
            recorded.len().to_string(),
            format!("{:?}", said()),
        ));
    }
    for (recorded, response) in recorded.iter().zip(responses) {
        same_status(recorded, response)?;
        let body = recorded["body"].as_str().unwrap_or("");
        same_text(
            "body",
            &normalize::json(body),
            &normalize::json(&response.text()),
        )?;
    }
    Ok(())
}

#[test]
fn extra_members_are_allowed_and_an_empty_string_matches_any_text() {
    let expected = serde_json::json!({"message": "", "allow": {"/a": {}}});
    let got = serde_json::json!({"message": "x", "allow": {"/a": {}, "/b": {}}, "more": 1});
    assert!(contains(&expected, &got));
    assert!(!contains(&expected, &serde_json::json!({"message": "x"})));
}

#[test]
fn a_stored_key_is_parsed_as_protobuf() {
    let stored = "CiQKIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4fEAISJAogICEiIyQlJicoKSorLC0uLzAxMjM0NTY3ODk6Ozw9Pj8QARoGCIDiz6oG";
    let fields = parse_protobuf(&decode_base64(stored)).expect("message");
    assert_eq!(
        fields.iter().map(|field| field.0).collect::<Vec<_>>(),
        [1, 2, 3]
    );
    let key = parse_protobuf(&fields[0].1).expect("key");
    assert_eq!(key[1], (2, vec![2]));
}
