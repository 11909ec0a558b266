//! Tests the warnings about input that has no effect, or another one than it suggests.

use super::*;

/// Returns a `transit` section, on one line, with the login mount `mount` and its `settings`. The
/// mount has one role, which admits the clients that meet `condition`.
fn login_section(mount: &str, settings: &str, condition: &str) -> String {
    let role = format!("{{audience: a, policy: p, {condition}}}");
    let login = format!("{{{mount}: {{{settings}, roles: {{r: {role}}}}}}}");
    format!("transit: {{enabled: true, token_secrets: [t], login: {login}}}")
}

#[test]
fn each_mistake_gets_one_warning_with_its_line() {
    let jwt = |condition| login_section("jwt/ci", "issuer: 'https://i'", condition);
    let pod = |condition| {
        login_section(
            "kubernetes/prod",
            "address: 'https://k', token_file: t",
            condition,
        )
    };

    // Each case has YAML that becomes line 10 of a valid file, and a part of the expected warning.
    for (more, expected) in [
        ("--- {audit: {file: {path: a}}}", "'---'"),
        ("--- ]", "'---'"),
        ("transit: {mount: sops}", "'transit.enabled'"),
        ("transit: {enabled: true, mount: v1/transit}", "'v1/'"),
        (
            &login_section("auth/jwt", "method: jwt, issuer: 'https://i'", "subject: a"),
            "'auth/'",
        ),
        ("aws_kms: {region: eu}", "'aws_kms.enabled'"),
        ("cache: {expiry: {unused: 1h}}", "'cache.expiry.any'"),
        ("telemetry: {traces: {sampling: 1}}", "no traces"),
        (
            "audit: {file: {path: a}, syslog: {address: 'tcp://h:1', ca: c}}",
            "does not use TLS",
        ),
        ("audit: {file: {path: '${LOGS}/audit'}}", "the whole value"),
        ("audit: {file: {path: $LOGS}}", "the whole value"),
        ("audit: {file: {path: ~/audit}}", "home directory"),
        (&jwt("claims: {protected: True}"), "lower case"),
        (&jwt("subject: 'a,b'"), "write a list"),
        (&jwt("subject: “a”"), "typographic"),
        (&jwt("subject: a\u{200b}"), "invisible"),
        (
            &pod("namespaces: ['a,b'], service_accounts: a"),
            "write a list",
        ),
        (
            &pod("namespaces: a, service_accounts: 'a:b'"),
            "no name in Kubernetes",
        ),
    ] {
        let warnings = parsed(&valid_file_with(more)).warnings;
        assert!(
            matches!(
                &warnings[..],
                [only] if only.starts_with("line 10: ") && only.contains(expected)
            ),
            "{more}: {warnings:?}"
        );
    }

    for intended in [
        "transit: {enabled: false, mount: sops}",
        &jwt("subject: ['CN=a,O=b'], claims: {protected: true}"),
    ] {
        assert_eq!(parsed(&valid_file_with(intended)).warnings, [""; 0]);
    }

    // `HEAD` ends in the section `tls`, so this sets `tls.ca`.
    assert!(parsed(&format!("{HEAD}  ca: c\n{FS}")).warnings[0].contains("'tls.auth: on'"));
}

#[test]
fn a_transit_mount_must_not_hide_paths_of_another() {
    assert!(
        error(&valid_file_with("transit: {mount: [a, a/keys]}")).contains("below another mount")
    );
}

#[test]
fn an_audit_key_in_place_of_its_path_is_rejected_and_not_shown() {
    let message = error(&valid_file_with(
        "audit: {key: '-----BEGIN PRIVATE KEY-----MC4C', file: {path: a}}",
    ));
    assert!(
        message.contains("not the key itself") && !message.contains("MC4C"),
        "{message}"
    );
}
