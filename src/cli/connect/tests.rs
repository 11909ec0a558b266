//! Tests of the precedence of environment variables and of the rules for credentials.

use super::*;

const KEY: &str = "kes:v1:AD9E7FSYWrMD+VjhI6q545cYT9YOyFxZb7UnjEepYDRc";

fn settings(variables: &[(&str, &str)], overrides: &ConnectionFlagOverrides<'_>) -> Settings {
    let env = |name: &str| {
        variables
            .iter()
            .find(|(key, _)| *key == name)
            .map(|(_, value)| OsString::from(value))
    };
    Settings::read(&env, overrides)
}

fn credentials_error(variables: &[(&str, &str)]) -> Option<String> {
    settings(variables, &ConnectionFlagOverrides::default())
        .credentials()
        .err()
        .map(|error| error.to_string())
}

#[test]
fn the_file_with_an_api_key_applies_only_without_other_credentials() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("admin.apikey");
    let file = (API_KEY_FILE, path.to_str().expect("UTF-8"));

    let error = credentials_error(&[file]).expect("an error");
    assert!(error.contains("admin.apikey"), "{error}");
    assert_eq!(credentials_error(&[file, ("KES_API_KEY", KEY)]), None);

    std::fs::write(&path, KEY).expect("written");
    assert_eq!(credentials_error(&[file]), None);
}

#[test]
fn credential_settings_are_validated_in_order() {
    let (api_key, key_file, cert_file) = (
        ("MINIO_KES_API_KEY", KEY),
        ("MINIO_KES_KEY_FILE", "nokey"),
        ("MINIO_KES_CERT_FILE", "nocert"),
    );

    for (variables, message) in [
        (
            &[][..],
            "no API key specified. Consider setting MINIO_KES_API_KEY",
        ),
        (
            &[api_key, key_file],
            "API key and private key file cannot be used at the same time",
        ),
        (
            &[api_key, key_file, cert_file],
            "API key and private key file cannot be used at the same time",
        ),
        (
            &[api_key, cert_file],
            "API key and certificate file cannot be used at the same time",
        ),
        (
            &[key_file],
            "no certificate file specified. Consider setting MINIO_KES_CERT_FILE",
        ),
        (
            &[cert_file],
            "no private key file specified. Consider setting MINIO_KES_KEY_FILE",
        ),
        (
            &[("KES_API_KEY", "not-base64!")],
            "parsing API key: illegal base64 data at input byte 3",
        ),
        (
            &[("KES_API_KEY", "kes:v1:AAAA")],
            "parsing API key: kes: invalid API key: invalid length",
        ),
        (
            &[key_file, cert_file],
            "reading certificate file: open nocert: no such file or directory",
        ),
    ] {
        assert_eq!(
            credentials_error(variables).as_deref(),
            Some(message),
            "{variables:?}"
        );
    }

    assert_eq!(credentials_error(&[api_key]), None);
}

#[test]
fn the_first_variable_that_is_set_wins_even_if_empty() {
    assert_eq!(credentials_error(&[("MINIO_KMS_KES_API_KEY", KEY)]), None);
    let hidden = credentials_error(&[("MINIO_KES_API_KEY", ""), ("KES_API_KEY", KEY)]);
    assert_eq!(
        hidden.as_deref(),
        Some("no API key specified. Consider setting MINIO_KES_API_KEY")
    );
    let overrides = ConnectionFlagOverrides {
        server: Some("a:1"),
        api_key: Some(KEY),
    };
    let settings = settings(&[("MINIO_KES_SERVER", "b:2")], &overrides);
    assert_eq!(settings.endpoints(), ["a:1"]);
    assert!(settings.credentials().is_ok());
}

/// `docker run --env-file` passes the quotes in the file on as part of the value.
#[test]
fn quotes_and_spaces_are_not_part_of_a_value() {
    for key in [
        format!("\"{KEY}\""),
        format!("'{KEY}'"),
        format!(" {KEY}\r\n"),
    ] {
        assert_eq!(credentials_error(&[("KES_API_KEY", &key)]), None, "{key}");
    }
    let variables = [("KES_API_KEY", "\"\""), ("KES_CLIENT_KEY", "\"a.key\"")];
    let settings = settings(&variables, &ConnectionFlagOverrides::default());
    assert_eq!(settings.key_file, Path::new("a.key"));
    let no_certificate = settings.credentials().err().expect("half a key pair");
    assert!(matches!(no_certificate, ConnectError::NoCertFile));
}

#[test]
fn servers_are_a_list_with_or_without_scheme() {
    let endpoints = |value| {
        settings(
            &[("KES_SERVER", value)],
            &ConnectionFlagOverrides::default(),
        )
        .endpoints()
    };
    assert_eq!(
        endpoints("https://a:1/, http://b:2,c:3"),
        ["a:1", "b:2", "c:3"]
    );
    assert_eq!(endpoints("[::1]:7373"), ["[::1]:7373"]);
    assert_eq!(endpoints("\"HTTPS://a:1,,b:2,\""), ["a:1", "b:2"]);
    assert_eq!(endpoints(""), [""]);
    assert_eq!(endpoints(","), [""]);
    assert_eq!(
        settings(&[], &ConnectionFlagOverrides::default()).endpoints(),
        ["127.0.0.1:7373"]
    );
}

#[test]
fn a_key_pair_is_read_from_its_files() {
    let directory = tempfile::tempdir().expect("a directory");
    let (key_file, cert_file) = (directory.path().join("k"), directory.path().join("c"));
    let api_key = ApiKey::parse(KEY).expect("an API key");
    let request = certificate::CertificateRequest {
        common_name: None,
        dns: &[],
        ips: &[],
        not_after: std::time::Duration::from_secs(60),
        server_auth: false,
    };
    let cert = certificate::self_signed(&api_key, &request).expect("a certificate");
    std::fs::write(&cert_file, pem::encode_certificate(&cert)).expect("written");
    std::fs::write(&key_file, "nothing").expect("written");
    let message = key_pair(&key_file, &cert_file)
        .err()
        .map(|error| error.to_string());
    assert_eq!(
        message.as_deref(),
        Some("failed to read TLS private key: no PEM-encoded private key found")
    );

    let key_text = pem::encode_private_key(api_key.to_pkcs8_der().expose());
    std::fs::write(&key_file, key_text.expose()).expect("written");
    assert!(matches!(
        key_pair(&key_file, &cert_file),
        Ok(Credentials::Certificate { .. })
    ));
    let message = key_pair(&key_file, &key_file)
        .err()
        .map(|error| error.to_string());
    let expected = format!(
        "reading certificate file: '{}': https: no PEM-encoded certificate found, only 'PRIVATE \
         KEY'",
        key_file.display()
    );
    assert_eq!(message, Some(expected));
    // One file may hold both the private key and the certificate.
    let both = format!("{}{}", key_text.expose(), pem::encode_certificate(&cert));
    std::fs::write(&key_file, both).expect("written");
    assert!(key_pair(&key_file, &key_file).is_ok());
}
