//! Tests the warnings about input that has no effect, or another one than it suggests.

use super::*;

#[test]
fn each_mistake_gets_one_warning_with_its_line() {
    let login = |mount: &str, condition: &str| {
        format!(
            "transit: {{enabled: true, token_secrets: [t], login: {{{mount}, roles: {{r: \
             {{audience: a, policy: p, {condition}}}}}}}}}}}"
        )
    };
    let jwt = |condition| login("jwt/ci: {issuer: 'https://i'", condition);
    let pod = |condition| {
        login(
            "kubernetes/prod: {address: 'https://k', token_file: t",
            condition,
        )
    };

    for (more, expected) in [
        ("--- {audit: {file: {path: a}}}", "'---'"),
        ("--- ]", "'---'"),
        ("transit: {mount: sops}", "'transit.enabled'"),
        ("transit: {enabled: true, mount: v1/transit}", "'v1/'"),
        (
            &login("auth/jwt: {method: jwt, issuer: 'https://i'", "subject: a"),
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
