//! Compares the results of commands with the recorded ones, with one function per named check.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::LazyLock;

use regex_lite::Regex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::X509Version;

use super::{mismatch_message, normalize};
use crate::harness::clients::certs::{hex, identity_of_key, key_of_api_key};
use crate::harness::inspection::json::strings;

/// The actual result of a command. On a terminal, all output is in `stdout`.
pub(super) struct ActualOutput {
    pub(super) exit: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
    pub(super) port: u16,
}

/// JSON members whose values differ between runs. `uptime` is omitted when it is zero.
const VOLATILE: [&str; 11] = [
    "version",
    "commit",
    "os",
    "arch",
    "uptime",
    "num_cpu",
    "num_cpu_used",
    "mem_heap_used",
    "mem_stack_used",
    "keystore_latency",
    "created_at",
];

/// Compares the result of one command with its recording, as `expectation` specifies. `fill` replaces placeholders.
pub(super) fn compare(
    case: &Value,
    expectation: &Value,
    got: &ActualOutput,
    fill: impl Fn(&str) -> String,
) -> Result<(), String> {
    let recorded = &case["got"];
    let stdout = fill(recorded["stdout"].as_str().unwrap_or(""));
    match expectation["check"].as_str() {
        // Help has its own exit codes, regardless of the recording.
        Some("help_text") => help_text(case, got),
        check => {
            exit_code(recorded, expectation, got)?;
            match check {
                Some("version_block") => check_contains_all(&["Version".to_owned()], &got.stdout),
                Some("identity_new") => identity_new(case, got),
                Some("json_list") => json_list(&stdout, got),
                Some("identity_info") => {
                    check_contains_all(&strings(&expectation["facts"]), &got.stdout)
                }
                Some("any_order") => any_order(&stdout, got),
                Some("routes_json") => routes_json(&stdout, got),
                Some("metric_lines") => metric_lines(&stdout, got),
                Some("log_lines") => {
                    check_contains_all(&strings(&expectation["match"]), &got.stdout)
                }
                Some("banner") => check_banner(expectation, got, fill),
                Some("words") => check_words(&stdout, expectation, got),
                Some("name_count") => name_count(expectation, got),
                None | Some("cli_semantic") if expectation["class"] != "exact" => {
                    check_semantic(recorded, expectation, got, fill)
                }
                None => check_exact(recorded, expectation, got, fill),
                Some(other) => Err(format!("unknown check {other}")),
            }
        }
    }
}

fn exit_code(recorded: &Value, expectation: &Value, got: &ActualOutput) -> Result<(), String> {
    let allowed = match expectation["exit"].as_array() {
        Some(allowed) => allowed.clone(),
        None => vec![recorded["exit"].clone()],
    };
    let code = got.exit.map_or(Value::Null, Value::from);
    if allowed.contains(&code) {
        return Ok(());
    }
    let allowed = Value::from(allowed).to_string();
    let got = format!("{code}, stdout {:?}, stderr {:?}", got.stdout, got.stderr);
    Err(mismatch_message("exit", allowed, got))
}

fn check_exact(
    recorded: &Value,
    expectation: &Value,
    got: &ActualOutput,
    fill: impl Fn(&str) -> String,
) -> Result<(), String> {
    for (stream, text) in [("stdout", &got.stdout), ("stderr", &got.stderr)] {
        let (expected, text) = match expectation[stream].as_str() {
            Some(literal) => (fill(literal), text.clone()),
            None => {
                let expected = fill(recorded[stream].as_str().unwrap_or(""));
                (normalize::output(&expected), normalize::output(text))
            }
        };
        if expected != text {
            return Err(mismatch_message(stream, expected, text));
        }
    }
    Ok(())
}

/// Checks that each stream has the same words as the recording, or meets the expectation's rules for that stream.
fn check_semantic(
    recorded: &Value,
    expectation: &Value,
    got: &ActualOutput,
    fill: impl Fn(&str) -> String,
) -> Result<(), String> {
    for (stream, text) in [("stdout", &got.stdout), ("stderr", &got.stderr)] {
        match &expectation[stream] {
            Value::String(_) => {}
            Value::Array(_) => check_contains_all(&strings(&expectation[stream]), text)?,
            Value::Object(rules) => {
                let text = normalize::strip_escapes(text);
                for rule in strings(&rules["match"]) {
                    let pattern = Regex::new(&rule).map_err(|error| error.to_string())?;
                    if !pattern.is_match(&text) {
                        return Err(mismatch_message(stream, rule, text));
                    }
                }
            }
            _ => {
                let expected = fill(recorded[stream].as_str().unwrap_or(""));
                same_words(stream, &expected, text)?;
            }
        }
    }
    Ok(())
}

/// Checks that two texts are equal apart from colors and spacing. For JSON, checks that `got` has at least the recorded
/// members.
fn same_words(stream: &str, expected: &str, got: &str) -> Result<(), String> {
    let json: Result<Value, _> = serde_json::from_str(&normalize::strip_escapes(expected));
    if let Ok(json @ Value::Object(_)) = json {
        let found = serde_json::from_str(&normalize::strip_escapes(got)).unwrap_or_default();
        return if has_members(&json, &found) {
            Ok(())
        } else {
            Err(mismatch_message(stream, expected, got))
        };
    }
    if normalize::normalize_loosely(expected) == normalize::normalize_loosely(got) {
        Ok(())
    } else {
        Err(mismatch_message(stream, expected, got))
    }
}

fn has_members(expected: &Value, got: &Value) -> bool {
    let members = expected.as_object().into_iter().flatten();
    got.is_object()
        && members
            .into_iter()
            .all(|(name, value)| match got.get(name) {
                Some(found) if VOLATILE.contains(&name.as_str()) => {
                    std::mem::discriminant(found) == std::mem::discriminant(value)
                }
                Some(found) => found == value,
                None => name == "uptime",
            })
}

fn check_contains_all(parts: &[String], text: &str) -> Result<(), String> {
    let text = normalize::strip_escapes(text);
    match parts.iter().find(|part| !text.contains(part.as_str())) {
        None => Ok(()),
        Some(part) => Err(mismatch_message("output", part, text)),
    }
}

fn help_text(case: &Value, got: &ActualOutput) -> Result<(), String> {
    // MinIO KES also treats requested help as an error, which is an intended difference.
    let is_requested = strings(&case["args"])
        .iter()
        .any(|word| word == "-h" || word == "--help");
    let code = if is_requested { 0 } else { 2 };
    let (shown, other) = if is_requested || case["tty"] == true {
        (&got.stdout, &got.stderr)
    } else {
        (&got.stderr, &got.stdout)
    };
    if got.exit != Some(code) || !other.is_empty() {
        return Err(mismatch_message(
            "exit",
            code.to_string(),
            format!("{:?}, {:?} {:?}", got.exit, got.stdout, got.stderr),
        ));
    }

    let text = normalize::strip_escapes(shown);
    let words = strings(&case["args"]);
    let words = words
        .iter()
        .filter(|word| !word.starts_with('-'))
        .map(String::as_str);
    let usage = ["kes"]
        .into_iter()
        .chain(words)
        .collect::<Vec<_>>()
        .join(" ");
    if text.to_lowercase().contains("usage") && text.contains(&usage) {
        Ok(())
    } else {
        Err(mismatch_message("help", format!("usage … {usage}"), text))
    }
}

/// Checks that the output shows a new API key, its identity and the names of the written files.
fn identity_new(case: &Value, got: &ActualOutput) -> Result<(), String> {
    static KEY: LazyLock<Regex> =
        LazyLock::new(|| Regex::new("kes:v1:[A-Za-z0-9+/]{44}").expect("pattern"));
    let text = normalize::strip_escapes(&got.stdout);
    let key = KEY
        .find(&text)
        .ok_or_else(|| mismatch_message("output", "an API key", &text))?;
    let mut parts = vec![identity_of_key(&key_of_api_key(key.as_str()))];
    let args = strings(&case["args"]);
    for flag in ["--key", "--cert"] {
        let value = args.iter().skip_while(|arg| *arg != flag).nth(1);
        parts.extend(value.cloned());
    }
    check_contains_all(&parts, &text)
}

/// Returns the first JSON value in `text`.
fn first_json(text: &str) -> Value {
    serde_json::Deserializer::from_str(text)
        .into_iter()
        .next()
        .and_then(Result::ok)
        .unwrap_or(Value::String("no JSON".to_owned()))
}

fn json_list(recorded: &str, got: &ActualOutput) -> Result<(), String> {
    if first_json(recorded) == first_json(&got.stdout) {
        Ok(())
    } else {
        Err(mismatch_message("list", recorded, &got.stdout))
    }
}

fn any_order(recorded: &str, got: &ActualOutput) -> Result<(), String> {
    let text = normalize::normalize_loosely(&got.stdout);
    let lines: Vec<&str> = text.lines().collect();
    let recorded = normalize::normalize_loosely(recorded);
    match recorded.lines().find(|line| !lines.contains(line)) {
        None => Ok(()),
        Some(line) => Err(mismatch_message("lines", line, text)),
    }
}

fn routes_json(recorded: &str, got: &ActualOutput) -> Result<(), String> {
    let (recorded, found) = (first_json(recorded), first_json(&got.stdout));
    let found = found.as_array().map(Vec::as_slice).unwrap_or_default();
    match recorded
        .as_array()
        .into_iter()
        .flatten()
        .find(|route| !found.contains(route))
    {
        None => Ok(()),
        Some(route) => Err(mismatch_message("routes", route.to_string(), &got.stdout)),
    }
}

fn metric_lines(recorded: &str, got: &ActualOutput) -> Result<(), String> {
    let recorded = first_json(recorded);
    let mut count = 0;
    for line in got.stdout.lines() {
        let found: Value =
            serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))?;
        let members = recorded.as_object().into_iter().flatten();
        for (name, value) in members {
            let same = match (value, &found[name]) {
                (Value::Object(buckets), Value::Object(got)) => buckets.keys().eq(got.keys()),
                (Value::Number(_), Value::Number(_)) => true,
                _ => false,
            };
            if !same {
                return Err(mismatch_message(name, value.to_string(), line));
            }
        }
        count += 1;
    }

    if count >= 2 {
        Ok(())
    } else {
        Err(format!("expected two lines, got {:?}", got.stdout))
    }
}

/// Checks the startup banner. Scripts rely on the key being the third word of the `API Key` line.
fn check_banner(
    expectation: &Value,
    got: &ActualOutput,
    fill: impl Fn(&str) -> String,
) -> Result<(), String> {
    let text = normalize::strip_escapes(&got.stdout);
    let parts: Vec<String> = strings(&expectation["contains"])
        .iter()
        .map(|p| fill(p))
        .collect();
    check_contains_all(&parts, &text)?;

    let line = text
        .lines()
        .find(|line| line.contains("API Key"))
        .unwrap_or("");
    let key = line.split_whitespace().nth(2).unwrap_or("");
    if key.len() != 51 || !key.starts_with("kes:v1:A") {
        return Err(mismatch_message(
            "third word of 'API Key'",
            "an API key",
            line,
        ));
    }

    let identity = identity_of_key(&key_of_api_key(key));
    check_contains_all(
        &[identity, "=> Server is up and running...".to_owned()],
        &text,
    )?;
    check_contains_all(&strings(&expectation["stderr"]), &got.stderr)
}

fn check_words(recorded: &str, expectation: &Value, got: &ActualOutput) -> Result<(), String> {
    let stale = strings(&expectation["stale"]);
    let found: Vec<&str> = got.stdout.split_whitespace().collect();
    let mut wanted = recorded
        .split_whitespace()
        .filter(|word| !stale.iter().any(|s| s == word));
    match wanted.find(|word| !found.contains(word)) {
        None => Ok(()),
        Some(word) => Err(mismatch_message("completion", word, &got.stdout)),
    }
}

fn name_count(expectation: &Value, got: &ActualOutput) -> Result<(), String> {
    let names = first_json(&got.stdout).as_array().map_or(0, Vec::len);
    if expectation["names"] != names {
        return Err(mismatch_message(
            "names",
            expectation["names"].to_string(),
            names.to_string(),
        ));
    }
    Ok(())
}

/// Checks a file that a command wrote.
pub(super) fn check_written_file(case: &Value, path: &Path) -> Result<(), String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path:?}: {error}"))?;
    let name = case["name"].as_str().unwrap_or("");
    match case["expectations"][name]["check"].as_str() {
        Some("pem") => {
            let mode = std::fs::metadata(path)
                .map_err(|e| e.to_string())?
                .permissions()
                .mode();
            let pkcs8 = matches!(
                PrivateKeyDer::from_pem_slice(text.as_bytes()),
                // 48 bytes: PKCS#8 version 1 of an Ed25519 key.
                Ok(PrivateKeyDer::Pkcs8(key)) if key.secret_pkcs8_der().len() == 48
            );
            let got = format!("mode {:o}, Ed25519 in PKCS#8: {pkcs8}", mode & 0o777);
            let expected = "mode 600, Ed25519 in PKCS#8: true";
            if got == expected {
                Ok(())
            } else {
                Err(mismatch_message("key file", expected, got))
            }
        }
        Some("x509") => check_certificate(case["got"]["text"].as_str().unwrap_or(""), &text),
        other => Err(format!("unknown check {other:?}")),
    }
}

/// Checks the properties of a certificate against the recorded text.
fn check_certificate(recorded: &str, pem: &str) -> Result<(), String> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| e.to_string())?;
    let (_, cert) = x509_parser::parse_x509_certificate(&der).map_err(|e| e.to_string())?;
    let identity = hex(&Sha256::digest(cert.public_key().raw));
    let name = if recorded.contains("Subject: CN = srv") {
        "srv".to_owned()
    } else {
        identity
    };
    let days = (cert.validity().not_after.timestamp() - cert.validity().not_before.timestamp())
        / (24 * 60 * 60);

    let usage = cert.key_usage().map_err(|e| e.to_string())?;
    let extended = cert.extended_key_usage().map_err(|e| e.to_string())?;
    let basic = cert.basic_constraints().map_err(|e| e.to_string())?;
    let names: Vec<String> = cert
        .subject_alternative_name()
        .map_err(|e| e.to_string())?
        .map(|extension| {
            extension
                .value
                .general_names
                .iter()
                .map(general_name)
                .collect()
        })
        .unwrap_or_default();

    let got = format!(
        "v3 {} Ed25519 {} CN {} issuer {} days {days} usage {:?} client {} server {} ca {:?} names {names:?}",
        cert.version() == X509Version::V3,
        cert.signature_algorithm.algorithm.to_id_string() == "1.3.101.112",
        cert.subject(),
        cert.issuer(),
        usage.map(|usage| (usage.critical, usage.value.flags)),
        extended
            .as_ref()
            .is_some_and(|usage| usage.value.client_auth),
        extended
            .as_ref()
            .is_some_and(|usage| usage.value.server_auth),
        basic.map(|basic| (basic.critical, basic.value.ca)),
    );

    let names = if recorded.contains("DNS:localhost, IP Address:127.0.0.1") {
        "[\"localhost\", \"127.0.0.1\"]"
    } else {
        "[]"
    };
    let expected = format!(
        "v3 true Ed25519 true CN CN={name} issuer CN={name} days 30 usage Some((true, 1)) client true server true ca Some((true, false)) names {names}",
    );
    if got == expected {
        Ok(())
    } else {
        Err(mismatch_message("certificate", expected, got))
    }
}

fn general_name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress([a, b, c, d]) => format!("{a}.{b}.{c}.{d}"),
        other => format!("{other:?}"),
    }
}

#[test]
fn json_may_have_more_members() {
    let recorded = r#"{"name":"a","created_at":"2026-11-22T01:09:13.1Z"}"#;
    let got = r#"{"name":"a","algorithm":"AES256","created_at":"2027-11-22T01:09:13Z"}"#;
    assert_eq!(same_words("stdout", recorded, got), Ok(()));
    assert!(same_words("stdout", recorded, r#"{"name":"b","created_at":"x"}"#).is_err());
    assert!(same_words("stdout", recorded, "").is_err());
}
