//! End-to-end tests of parsing: each file must yield a certain configuration or an exact error
//! message.

use std::time::Duration;

use keswick_base::testing::cpu_time::thread_cpu_time;
use proptest::prelude::*;

use super::*;

mod cluster;
mod ineffective;
mod keystores;
mod reference;
mod sample;
mod telemetry;

/// The required settings except for the keystore, in six lines.
const HEAD: &str = "version: v1\nadmin:\n  identity: disabled\ntls:\n  key: k\n  cert: c\n";
const IDENTITY: &str = "3ecfcdf38fcbe141ae26a1030f81e96b753365a46760ae6b578698a97c59fd22";
/// A keystore, in three lines.
const FS: &str = "keystore:\n  fs:\n    path: /keys\n";

/// Looks up the environment variables that the tests refer to as `${NAME}`.
fn environment(name: &str) -> Option<String> {
    let value = match name {
        "ID" => "amy",
        "EMPTY" => "",
        "TTL" => "5m",
        "NEGATIVE" => "-1s",
        "YES" => "yes",
        "TRUE" => "true",
        "ONE" => "1",
        "AUTH" => "bar",
        "NESTED" => " ${ID} ",
        "PASSWORD" => "geheim",
        "LINE" => "geheim\r\n",
        "NODE3" => "node3:7374",
        _ => return None,
    };
    Some(value.to_owned())
}

fn parsed(yaml: &str) -> Config {
    match parse(yaml.as_bytes(), &environment) {
        Ok(config) => config,
        Err(error) => panic!("{error}\n{yaml}"),
    }
}

fn error(yaml: &str) -> String {
    match parse(yaml.as_bytes(), &environment) {
        Ok(_) => panic!("accepted:\n{yaml}"),
        Err(error) => error.to_string(),
    }
}

/// Returns a valid file with `more` appended, which starts at line 10.
fn valid_file_with(more: &str) -> String {
    format!("{HEAD}{FS}{more}")
}

fn fs_path(config: &Config) -> &Path {
    match &config.keystore {
        KeystoreConfig::Fs(fs) => &fs.path,
        _ => panic!("another keystore"),
    }
}

/// Asserts that each YAML document in `table` fails with the error next to it.
fn assert_errors(table: &[(&str, &str)]) {
    for (yaml, expected) in table {
        assert_eq!(error(yaml), *expected, "{yaml}");
    }
}

#[test]
fn the_smallest_file_has_the_documented_defaults() {
    let config = parsed(&valid_file_with(""));
    assert_eq!(config.admin.as_str(), "disabled");
    assert_eq!(config.address, None);
    assert_eq!(config.tls.key, Path::new("k"));
    assert_eq!(config.tls.cert, Path::new("c"));
    assert!(config.tls.password.is_none());
    assert!(!config.tls.verify_clients);
    assert_eq!(config.tls.ca, None);
    assert_eq!(config.cache.any, Duration::from_secs(300));
    assert_eq!(config.cache.unused, Duration::from_secs(30));
    assert_eq!(config.cache.offline, Duration::ZERO);
    assert_eq!(config.log.error, LogLevel::INFO);
    assert_eq!(config.log.audit, LogLevel::INFO);
    assert_eq!(config.log.format, LogFormat::Text);
    assert_eq!(fs_path(&config), Path::new("/keys"));
    assert!(config.policies.is_empty() && config.api.is_empty() && config.keys.is_empty());
    assert_eq!(config.warnings, Vec::<String>::new());
}

#[test]
fn a_secret_in_place_of_a_section_is_not_quoted() {
    for setting in [
        "telemetry: {traces: {headers: geheim}}",
        "telemetry: {metrics: {headers: geheim}}",
        "migrate: {from: {vault: {approle: geheim}}}",
    ] {
        let error = error(&valid_file_with(setting));
        assert!(
            error.contains("!!str") && !error.contains("geheim"),
            "{error}"
        );
    }
}

#[test]
fn the_annotated_sample_parses_to_the_expected_values() {
    let env = |name: &str| match name {
        "KES_ADMIN_ID" => Some(IDENTITY.to_owned()),
        "KES_TLS_PASSWORD" => Some("secret".to_owned()),
        "TENANT_IDENTITY" => Some("tenant".to_owned()),
        _ => None,
    };
    let config = parse(include_bytes!("../testdata/annotated.yml"), &env)
        .unwrap_or_else(|error| panic!("{error}"));

    assert_eq!(config.address.as_deref(), Some("127.0.0.1:7373"));
    assert_eq!(config.admin.as_str(), IDENTITY);

    let password = config.tls.password.as_ref().map(SecretString::expose);
    assert_eq!(password, Some("secret"));
    assert_eq!(config.tls.proxy_identities.len(), 1);
    let header = config.tls.proxy_cert_header.as_deref();
    assert_eq!(header, Some("X-Tls-Client-Cert"));

    assert_eq!(config.policies.len(), 2);
    assert_eq!(config.policies[0].name, "object-store");
    assert_eq!(config.policies[0].allow.len(), 4);
    assert_eq!(config.policies[0].deny, ["/v1/key/generate/tenant-locked*"]);
    assert_eq!(config.policies[0].identities, ["tenant".into()]);

    assert_eq!(config.api.len(), 3);
    assert!(config.api[0].skip_auth && config.api[1].skip_auth && !config.api[2].skip_auth);
    assert_eq!(config.api[0].timeout, Some(Duration::from_secs(10)));
    assert_eq!(config.api[1].timeout, None);

    assert_eq!(config.log.audit, LogLevel::OFF);
    assert_eq!(config.keys, ["tenant-default", "tenant-backup"]);
    assert!(matches!(
        &config.warnings[..],
        [tenant, ca]
            if tenant.contains("no client can have") && ca.contains("'tls.auth: on'")
    ));
}

#[test]
fn recorded_configurations_parse() {
    let fill = |yaml: &str| yaml.replace("{PORT}", "7373").replace("{RUN}", "/run");
    let config = parsed(&fill(include_str!("../testdata/http-skip.yml")));
    assert_eq!(config.policies.len(), 5);
    assert_eq!(config.cache.unused, Duration::from_secs(20));
    assert_eq!(config.keys, ["predefined-key"]);
    assert_eq!(fs_path(&config), Path::new("/run/hkeys"));
    let open: Vec<_> = config.api.iter().filter(|api| api.skip_auth).collect();
    assert_eq!(open.len(), 3);
    assert_eq!(config.api[3].timeout, Some(Duration::from_secs(3)));
    assert_eq!(
        config.warnings,
        [
            "line 18: 'api./v1/key/create/.skip_auth' ignored: authentication can be skipped only \
             for /v1/live, /v1/ready, /v1/status, /v1/metrics, /v1/api"
        ]
    );
    let config = parsed(&fill(include_str!("../testdata/extra-proxy.yml")));
    assert_eq!(config.tls.proxy_identities.len(), 1);
}

#[test]
fn a_file_that_is_not_a_configuration_is_reported() {
    let no_admin = "kesconf: invalid admin identity: no admin identity";
    assert_errors(&[
        (
            "",
            "EOF: the configuration file is empty, or has only comments",
        ),
        (
            "# nothing\n",
            "EOF: the configuration file is empty, or has only comments",
        ),
        ("---\n", no_admin),
        ("~\n", no_admin),
        ("{}\n", no_admin),
        (
            "Admin: {identity: x}\n",
            &format!("{no_admin}\n  line 1: unknown key 'Admin' ignored; did you mean 'admin'?"),
        ),
        ("admin:\n", no_admin),
        ("admin: {identity: ~}\n", no_admin),
        ("admin:\n  identity: ${EMPTY}\n", no_admin),
        (
            "[a]\n",
            "yaml: unmarshal errors:\n  line 1: cannot unmarshal !!seq into configuration",
        ),
        (
            "admin:\n\tidentity: x\n",
            "yaml: line 2: found a tab character that violates indentation",
        ),
    ]);

    let bytes = b"admin:\n  identity: \xff\n";
    let error = parse(bytes, &environment)
        .err()
        .map(|error| error.to_string());
    let expected = "yaml: line 2: invalid UTF-8; save the file as UTF-8";
    assert_eq!(error.as_deref(), Some(expected));

    let large = vec![b'#'; FILE_BYTES_MAX + 1];
    let error = parse(&large, &environment)
        .err()
        .map(|error| error.to_string());
    let expected = format!("yaml: the configuration is larger than {FILE_BYTES_MAX} bytes");
    assert_eq!(error, Some(expected));
}

#[test]
fn thousands_of_policies_are_read() {
    const COUNT: usize = 10_000;
    let policy = |number| {
        let rules = "[ /v1/key/create/app*, /v1/key/generate/app*, /v1/key/decrypt/app* ]";
        format!("  app-{number}:\n    allow: {rules}\n    identities: [ {number:064x} ]\n")
    };
    let policies: String = (0..COUNT).map(policy).collect();
    let config = parsed(&valid_file_with(&format!("policy:\n{policies}")));
    assert_eq!(config.policies.len(), COUNT);
}

#[test]
fn the_version_is_checked_first() {
    assert_errors(&[
        (
            "version: v2\nadmin: [x]\n",
            "edge: invalid server config version 'v2'",
        ),
        ("version: 1\n", "edge: invalid server config version '1'"),
        (
            "version: ${V}\n",
            "edge: invalid server config version '${V}'",
        ),
        (
            "admin: {}\nversion: [v1]\n",
            "kesconf: invalid config version at line '2'",
        ),
        (
            "version: v2\nversion: v1\n",
            "edge: invalid server config version 'v2'",
        ),
    ]);

    let rest = valid_file_with("").replace("version: v1\n", "");
    for version in [
        "",
        "version:\n",
        "version: ~\n",
        "version: ''\n",
        "version: \"v1\"\n",
    ] {
        parsed(&format!("{version}{rest}"));
    }

    // The word `version` as a value must not be mistaken for the `version` key.
    parsed(&format!("address: version\n{}", valid_file_with("")));
}

#[test]
fn variables_replace_only_whole_scalars() {
    let path = |text: &str| {
        let config = parsed(&format!("{HEAD}keystore:\n  fs:\n    path: {text}\n"));
        fs_path(&config).to_owned()
    };
    assert_eq!(path("${ID}"), Path::new("amy"));
    assert_eq!(path("' ${ ID } '"), Path::new("amy"));
    assert_eq!(path("${ID}/keys"), Path::new("${ID}/keys"));
    assert_eq!(path("$ID"), Path::new("$ID"));
    assert_eq!(path("${NESTED}"), Path::new(" ${ID} "));

    let config = parsed(&valid_file_with(
        "cache:\n  expiry:\n    any: ${TTL}\napi:\n  /v1/ready:\n    skip_auth: ${YES}\n  \
         /v1/status:\n    skip_auth: ${TRUE}\npolicy:\n  ${ID}:\n    allow: ['${ID}']\n    \
         identities: ['${ID}', x]\n",
    ));
    assert_eq!(config.cache.any, Duration::from_secs(300));
    assert!(config.api.iter().all(|api| api.skip_auth));
    assert_eq!(config.policies[0].name, "${ID}");
    assert_eq!(config.policies[0].allow, ["${ID}"]);
    assert_eq!(config.policies[0].identities, ["amy".into(), "x".into()]);
}

#[test]
fn trailing_line_breaks_are_stripped_from_secrets() {
    for secret in ["${LINE}", "|\n          geheim", "\"geheim\\n\""] {
        let yaml = format!(
            "{HEAD}keystore:\n  aws:\n    secretsmanager:\n      endpoint: e\n      \
             region: r\n      \
             credentials:\n        secretkey: {secret}\n"
        );
        let KeystoreConfig::Aws(aws) = parsed(&yaml).keystore else {
            panic!("another keystore");
        };
        assert_eq!(aws.secret_key.expose(), "geheim", "{yaml}");
    }
}

/// A trailing line break in the password is kept, because the private key may have been encrypted
/// with it.
#[test]
fn the_private_key_password_is_not_trimmed() {
    let yaml = valid_file_with("").replace("  cert: c\n", "  cert: c\n  password: ${LINE}\n");
    let config = parsed(&yaml);
    let password = config.tls.password.as_ref().map(SecretString::expose);
    assert_eq!(password, Some("geheim\r\n"));
}

#[test]
fn a_missing_variable_is_reported_alone() {
    assert_errors(&[
        (
            "version: v1\n\nadmin:\n  identity: ${NOPE}\naddress: [x]\n",
            "kesconf: referenced env. variable 'NOPE' in line '4' not found",
        ),
        (
            "tls:\n  key: ${FIRST}\nadmin: {identity: \"${SECOND}\"}\n",
            "kesconf: referenced env. variable 'FIRST' in line '2' not found",
        ),
        (
            "admin:\n  identity: \"${}\"\n",
            "kesconf: referenced env. variable '' in line '2' not found",
        ),
        (
            "admin:\n  identity: ${FOO:-x}\n",
            "kesconf: referenced env. variable 'FOO:-x' in line '2' not found",
        ),
        (
            &format!("{HEAD}keystore:\n  fs:\n    path: ${{EMPTY}}\n"),
            "kesconf: invalid fs keystore: no path specified",
        ),
    ]);
}

#[test]
fn look_alike_characters_are_reported() {
    for (char, advice) in [
        ("\u{a0}", "U+00A0 is not a space; replace it with one"),
        (
            " \u{201c}",
            "U+201C is not a quote of YAML; replace it with '\"'",
        ),
        ("\u{200b} ", "U+200B is invisible; remove it"),
    ] {
        // The advice is shown together with an error, so remove the certificate to cause one.
        let yaml = valid_file_with("")
            .replace("key: ", &format!("key:{char}"))
            .replace("cert: c", "");
        let expected = format!("\n  line 5: the character {advice}");
        assert!(error(&yaml).ends_with(&expected), "{}", error(&yaml));
    }
    assert_eq!(
        error("# a\u{a0}b"),
        "EOF: the configuration file is empty, or has only comments"
    );
}

#[test]
fn all_type_errors_are_reported() {
    assert_eq!(
        error(&valid_file_with(
            "address: [x]\ncache:\n  expiry:\n    any: x\n    unused: 0\n    offline: \"\"\n"
        )),
        "yaml: unmarshal errors:\n  line 10: cannot unmarshal !!seq into string\n  \
         line 13: cannot unmarshal !!str `x` into time.Duration; write a number with a unit, such \
         as 5m\n  \
         line 14: cannot unmarshal !!int `0` into time.Duration; write a number with a unit, such \
         as 5m\n  \
         line 15: cannot unmarshal !!str `` into time.Duration; write a number with a unit, such \
         as 5m"
    );

    let table = [
        (
            "cache: {expiry: {any: 300}}",
            "!!int `300` into time.Duration; write a number with a unit, such as 5m",
        ),
        (
            "cache: {expiry: {any: 1.5}}",
            "!!float `1.5` into time.Duration; write a number with a unit, such as 5m",
        ),
        (
            "cache: {expiry: {any: 1w}}",
            "!!str `1w` into time.Duration; write a number with a unit, such as 5m",
        ),
        (
            "cache: {expiry: {any: true}}",
            "!!bool `true` into time.Duration; write a number with a unit, such as 5m",
        ),
        (
            "api: {/v1/ready: {skip_auth: 1}}",
            "!!int `1` into bool; write true or false",
        ),
        (
            "api: {/v1/ready: {skip_auth: '${ONE}'}}",
            "!!str `1` into bool; write true or false",
        ),
        (
            "api: {/v1/ready: {skip_auth: []}}",
            "!!seq into bool; write true or false",
        ),
        ("api: foo", "!!str `foo` into api"),
        (
            "keys: {a: b}",
            "!!map into []keys: in older versions 'keys' was the keystore; rename it to 'keystore'",
        ),
        ("keys: [a]", "!!str `a` into keys"),
        (
            "policy: {p: {allow: /v1/status/x}}",
            "!!str `/v1/sta...` into []string; write a list, such as [ a, b ]",
        ),
        ("policy: {p: {allow: [[a]]}}", "!!seq into string"),
        ("policy: {? [a] : {}}", "!!seq into string"),
        ("log: {error: {}}", "!!map into string"),
    ];

    for (yaml, expected) in table {
        let expected = format!("yaml: unmarshal errors:\n  line 10: cannot unmarshal {expected}");
        assert_eq!(error(&valid_file_with(yaml)), expected, "{yaml}");
    }
}

#[test]
fn errors_do_not_quote_possible_secrets() {
    let yaml = format!("{HEAD}keystore:\n  aws:\n    secretsmanager:\n      credentials: geheim\n");
    assert_eq!(
        error(&yaml),
        "yaml: unmarshal errors:\n  line 10: cannot unmarshal !!str into \
         keystore.aws.secretsmanager.credentials"
    );
}

#[test]
fn duplicate_keys_are_errors() {
    assert_eq!(
        error(&valid_file_with("tls:\n  key: x\n")),
        "yaml: unmarshal errors:\n  line 10: mapping key \"tls\" already defined at line 4"
    );
    assert_eq!(
        error(&valid_file_with(
            "policy:\n  p: {}\n  q: {}\n  p: {}\nkeys: [x]\n"
        )),
        "yaml: unmarshal errors:\n  line 13: mapping key \"p\" already defined at line 11\n  \
         line 14: cannot unmarshal !!str `x` into keys"
    );
}

#[test]
fn scalars_keep_their_source_text() {
    let config = parsed(
        "admin: {identity: 1234}\ntls: {key: 5, cert: 1.0, password: 0123, auth: 'off'}\n\
         policy: {1: {identities: [0x10, ~, true]}}\nkeystore: {fs: {path: true}}\n",
    );
    assert_eq!(config.admin.as_str(), "1234");
    assert_eq!(config.tls.key, Path::new("5"));
    assert_eq!(config.tls.cert, Path::new("1.0"));
    let password = config.tls.password.as_ref().map(SecretString::expose);
    assert_eq!(password, Some("0123"));
    assert_eq!(config.policies[0].name, "1");
    assert_eq!(
        config.policies[0].identities,
        ["0x10".into(), "true".into()]
    );
    assert_eq!(fs_path(&config), Path::new("true"));
}

#[test]
fn null_values_count_as_absent() {
    let config = parsed(&format!(
        "{HEAD}policy:\n  empty:\n  ~: {{allow: [x]}}\napi:\ncache: {{expiry: {{any: ~}}}}\n\
         log: ~\nkeys: [~]\nkeystore: {{fs: {{path: x}}, vault: , aws: {{secretsmanager: }}}}\n"
    ));
    assert_eq!(config.policies.len(), 1);
    assert_eq!(config.policies[0].name, "empty");
    assert!(config.policies[0].allow.is_empty());
    assert!(config.keys.is_empty());
    assert_eq!(fs_path(&config), Path::new("x"));
}

#[test]
fn yaml_in_all_its_forms_is_accepted() {
    let json = "{\"admin\": {\"identity\": \"root\"}, \"tls\": {\"key\": \"k\", \"cert\": \"c\"}, \
                \"keystore\": {\"fs\": {\"path\": \"/keys\"}}}";
    assert_eq!(parsed(json).admin.as_str(), "root");
    assert_eq!(
        parsed(&format!("\u{feff}{}", valid_file_with("")))
            .admin
            .as_str(),
        "disabled"
    );
    let utf16: Vec<u8> = "\u{feff}"
        .encode_utf16()
        .chain(json.encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    assert!(parse(&utf16, &environment).is_ok());

    // A second document is ignored, even if it is invalid.
    parsed(&valid_file_with("---\n\t]broken: [\n"));

    let anchors_and_merges = "\
x-name: &id amy
x-rules: &rules
  allow: &list [/v1/ready]
  deny: [/v1/a]
policy:
  p:
    <<: *rules
    deny: [/v1/b]
  q:
    allow: *list
  r:
    <<: [{deny: [/v1/c]}, *rules]
keys:
  - name: *id
";
    let config = parsed(&valid_file_with(anchors_and_merges));
    assert_eq!(config.policies[0].allow, ["/v1/ready"]);
    assert_eq!(config.policies[0].deny, ["/v1/b"]);
    assert_eq!(config.policies[1].allow, ["/v1/ready"]);
    assert_eq!(config.policies[2].deny, ["/v1/c"]);
    assert_eq!(config.policies[2].allow, ["/v1/ready"]);
    assert_eq!(config.keys, ["amy"]);
    assert_eq!(config.warnings, Vec::<String>::new());
}

#[test]
fn booleans_and_durations_have_many_spellings() {
    for (text, expected) in [
        ("true", true),
        ("TRUE", true),
        ("yes", true),
        ("\"yes\"", true),
        ("\"true\"", true),
        ("'False'", false),
        ("On", true),
        ("'y'", true),
        ("False", false),
        ("no", false),
        ("OFF", false),
        ("~", false),
    ] {
        let config = parsed(&valid_file_with(&format!(
            "api: {{/v1/ready: {{skip_auth: {text}}}}}\n"
        )));
        assert_eq!(config.api[0].skip_auth, expected, "{text}");
    }

    // For `any`, zero selects the default of five minutes.
    let config = parsed(&valid_file_with(
        "cache: {expiry: {any: \"0\", unused: 1m30s, offline: +.5s}}\n",
    ));
    assert_eq!(config.cache.any, Duration::from_secs(300));
    assert_eq!(config.cache.unused, Duration::from_secs(90));
    assert_eq!(config.cache.offline, Duration::from_millis(500));
}

#[test]
fn values_are_checked_in_order() {
    let base = |more: &str| valid_file_with(more);
    let tls = |tls: &str| format!("admin: {{identity: root}}\ntls: {tls}\n{FS}");
    let no_key = "kesconf: invalid tls config: no private key";
    let no_level = |key: &str, text: &str| {
        format!(
            "kesconf: invalid '{key}': '{text}' is not a log level; use debug, info, warn, error, \
             on, off or a number"
        )
    };

    assert_errors(&[
        ("admin: {identity: x}\n", no_key),
        (
            "admin: {identity: x}\nTLS: {key: k, cert: c}\n",
            &format!("{no_key}\n  line 2: unknown key 'TLS' ignored; did you mean 'tls'?"),
        ),
        (
            &tls("{key: k}"),
            "kesconf: invalid tls config: no certificate",
        ),
        (
            &tls("{key: k, cert: c, auth: 'maybe '}"),
            "kesconf: invalid tls config: invalid auth 'maybe '",
        ),
        (
            &tls("{key: k, cert: c, auth: '${AUTH}'}"),
            "kesconf: invalid tls config: invalid auth 'bar'",
        ),
        (
            &tls("{key: k, cert: c, proxy: {identities: [p, root]}}"),
            "kesconf: invalid tls proxy: identity 'root' is already admin",
        ),
        (
            &base("policy: {p1: {identities: [x, disabled]}}\ncache: {expiry: {any: -1s}}\n"),
            "kesconf: invalid policy 'p1': identity 'disabled' is already admin",
        ),
        (
            &format!(
                "{}policy: {{p1: {{identities: [p]}}}}\n",
                tls("{key: k, cert: c, proxy: {identities: [p]}}")
            ),
            "kesconf: invalid policy 'p1': identity 'p' is already a TLS proxy",
        ),
        (
            &base("cache: {expiry: {any: -5m, unused: -1s}}\nlog: {error: foo}\n"),
            "kesconf: invalid cache expiry '-5m0s'",
        ),
        (
            &base("cache: {expiry: {unused: -1s, offline: -1s}}\n"),
            "kesconf: invalid cache unused expiry '-1s'",
        ),
        (
            &base("cache: {expiry: {offline: '${NEGATIVE}'}}\n"),
            "kesconf: invalid offline cache expiry '-1s'",
        ),
        (
            &base("log: {error: WARN-1, audit: foo}\n"),
            &no_level("log.error", "WARN-1"),
        ),
        (
            &base("log: {audit: foo}\napi: {/v1/ready: {timeout: -1s}}\n"),
            &no_level("log.audit", "foo"),
        ),
        (
            &base("log: {levels: {raft: debug, nobody: info}}\n"),
            "kesconf: invalid log levels: unknown module 'nobody'; available modules: api, audit, \
             authz, base, cache, cli, client, config, crypto, gateway, ingress, keystore, machine, \
             node, raft, storage, telemetry, wire",
        ),
        (
            &base("log: {levels: {raft: loud}}\n"),
            &no_level("log.levels.raft", "loud"),
        ),
        (
            &base("log: {format: xml}\n"),
            "kesconf: invalid log format 'xml'",
        ),
        (
            &base("api: {/v1/ready: {timeout: -1s}}\nkeys: [{name: a}, {name: a}]\n"),
            "kesconf: invalid timeout '-1000000000' for API '/v1/ready'",
        ),
        (
            &format!("{HEAD}keys: [{{name: k1}}, {{name: k1}}]\n"),
            "kesconf: invalid key config: key 'k1' is defined multiple times",
        ),
        (
            &base("keys: [{name: a b}]\n"),
            "kesconf: invalid key config: key 'a b' is empty, too long or contains invalid \
             characters",
        ),
        (
            &base("keys: [{name: }]\n"),
            "kesconf: invalid key config: key '' is empty, too long or contains invalid characters",
        ),
    ]);

    for (auth, expected) in [
        ("ON", true),
        ("true", true),
        ("'Yes '", true),
        ("no", false),
    ] {
        let config = parsed(&tls(&format!("{{key: k, cert: c, auth: {auth}}}")));
        assert_eq!(config.tls.verify_clients, expected, "{auth}");
    }

    assert_eq!(
        parsed(&base("log: {error: true, audit: false}\n"))
            .log
            .audit,
        LogLevel::OFF
    );
    assert_eq!(
        parsed(&base("log: {error: '  on ', format: JSON}\n"))
            .log
            .format,
        LogFormat::Json
    );
}

#[test]
fn settings_without_effect_cause_warnings() {
    let config = parsed(&valid_file_with(
        "root: x\nTLS: {}\nfoo: bar\npolicy:\n  p:\n    paths: [/v1/a]\n    \
         allow: [/v1/key/*/x, /v1/key/*]\nx-mine: 1\n",
    ));
    assert_eq!(
        config.warnings,
        [
            "line 10: 'root' is deprecated and ignored; move its value to 'admin.identity'",
            "line 11: unknown key 'TLS' ignored; did you mean 'tls'?",
            "line 12: unknown key 'foo' ignored",
            "line 15: 'policy.p.paths' is deprecated and ignored; rename it to 'allow'",
            "line 16: 'policy.p.allow': in '/v1/key/*/x' only a '*' at the end is a wildcard; \
             all other characters are matched literally",
        ]
    );
}

#[test]
fn identities_are_read_in_any_form() {
    let (upper, api_key) = (
        IDENTITY.to_uppercase(),
        "kes:v1:AD9E7FSYWrMD+VjhI6q545cYT9YOyFxZb7UnjEepYDRc",
    );
    let env = |name: &str| (name == "QUOTED").then(|| format!("\"{IDENTITY}\""));
    let read = |yaml: &str| match parse(yaml.as_bytes(), &env) {
        Ok(config) => config,
        Err(error) => panic!("{error}\n{yaml}"),
    };
    let file_with_admin = |admin: &str| valid_file_with("").replace("identity: disabled", admin);

    for text in [IDENTITY, &upper, "${QUOTED}"] {
        let config = read(&file_with_admin(&format!("identity: {text}")));
        assert_eq!(config.admin.as_str(), IDENTITY, "{text}");
        assert!(config.warnings.is_empty(), "{:?}", config.warnings);

        let policy = format!("policy: {{p: {{identities: ['{text}']}}}}\n");
        let config = read(&valid_file_with(&policy));
        assert_eq!(config.policies[0].identities, [IDENTITY.into()], "{text}");

        let proxy = format!("  proxy: {{identities: ['{text}']}}\n{FS}");
        let config = read(&valid_file_with("").replace(FS, &proxy));
        assert_eq!(config.tls.proxy_identities, [IDENTITY.into()], "{text}");
    }

    for (text, mistake) in [
        ("<the admin's identity>", "is not the identity of a key"),
        ("admin", "is not the identity of a key"),
        (api_key, "is an API key"),
        (&IDENTITY[2..], "has 62 characters"),
        (
            "'3e:cf:cd:f3:8f:cb:e1:41:ae:26:a1:03:0f:81:e9:6b'",
            "has 47 characters",
        ),
    ] {
        let config = read(&file_with_admin(&format!("identity: {text}")));
        let expected = format!(
            "'admin.identity' {mistake}, so the server has no admin; write the 64 hexadecimal \
             digits that 'kes identity of' prints, or 'disabled'"
        );
        assert_eq!(config.warnings, [expected], "{text}");
    }

    for text in ["disabled", "_"] {
        let config = read(&file_with_admin(&format!("identity: {text}")));
        assert!(config.warnings.is_empty(), "{:?}", config.warnings);
    }

    let policy = format!("policy: {{p: {{identities: [_, {}]}}}}\n", &IDENTITY[2..]);
    assert_eq!(
        read(&valid_file_with(&policy)).warnings,
        [
            "'policy.p.identities' has an entry that has 62 characters; write the 64 hexadecimal \
             digits that 'kes identity of' prints"
        ]
    );
}

#[test]
fn proxies_without_a_certificate_header_cause_a_warning() {
    let warnings = |identity: &str, header: &str| {
        let proxy = format!("  proxy: {{identities: ['{identity}'], header: {{{header}}}}}\n{FS}");
        parsed(&valid_file_with("").replace(FS, &proxy)).warnings
    };
    for (header, problem) in [
        ("", "is not set"),
        ("cert: ''", "is not set"),
        ("cert: '${EMPTY}'", "is not set"),
        ("cert: 'Client Cert'", "is not a valid header name"),
    ] {
        let expected = format!(
            "'tls.proxy.header.cert' {problem}, so all requests from 'tls.proxy.identities' are \
             rejected; set it to the header in which the proxy sends the client certificate, for \
             example X-Tls-Client-Cert"
        );
        assert_eq!(warnings(IDENTITY, header), [expected], "{header}");
    }
    let no_warnings = Vec::<String>::new();
    assert_eq!(warnings(IDENTITY, "cert: X-Tls-Client-Cert"), no_warnings);
    assert_eq!(
        warnings("", ""),
        no_warnings,
        "an entry that is not filled in"
    );
}

/// An uppercase identity is normally converted to lowercase. If the file also has its lowercase
/// form, it stays uppercase instead of causing a conflict, and so matches no client.
#[test]
fn a_lowercase_identity_wins_over_its_uppercase_form() {
    let upper = IDENTITY.to_uppercase();
    let policies =
        format!("policy: {{p: {{identities: [{upper}]}}, q: {{identities: [{IDENTITY}]}}}}\n");
    let config = parsed(&valid_file_with(&policies));
    assert_eq!(config.policies[0].identities, [upper.as_str().into()]);
    assert_eq!(config.policies[1].identities, [IDENTITY.into()]);

    let policy = valid_file_with(&format!("policy: {{p: {{identities: [{IDENTITY}]}}}}\n"));
    let admin = format!("identity: {upper}");
    let config = parsed(&policy.replace("identity: disabled", &admin));
    assert_eq!(config.admin.as_str(), upper);
    assert_eq!(config.policies[0].identities, [IDENTITY.into()]);
    let warning = "'admin.identity' also has a policy, or is a proxy, so the server has no admin";
    assert!(
        config.warnings[0].starts_with(warning),
        "{:?}",
        config.warnings
    );
}

#[test]
fn text_indented_less_than_the_first_line_is_reported() {
    let indent =
        |text: &str| -> String { text.lines().map(|line| format!("  {line}\n")).collect() };
    let warning = "ignored from here on: indented less than the beginning of the file";
    let config = parsed(&format!(
        "{}policy: {{p: {{}}}}\n",
        indent(&valid_file_with(""))
    ));
    assert!(config.policies.is_empty());
    assert_eq!(config.warnings, [format!("line 10: {warning}")]);
    let expected = format!("no keystore specified\n  line 7: {warning}");
    let message = error(&format!("{}{FS}", indent(HEAD)));
    assert!(message.ends_with(&expected), "{message}");
    assert!(
        parsed(&valid_file_with("---\n# nothing\n"))
            .warnings
            .is_empty()
    );
}

#[test]
fn files_of_older_versions_are_explained() {
    let old = "root: x\ntls: {key: k, cert: c}\npolicy:\n  p:\n    paths: [/v1/a]\n";
    let hints = "\n  line 1: 'root' is deprecated and ignored; move its value to \
                 'admin.identity'\n  \
                 line 5: 'policy.p.paths' is deprecated and ignored; rename it to 'allow'";
    assert_eq!(
        error(old),
        format!("kesconf: invalid admin identity: no admin identity{hints}")
    );
    assert_eq!(
        error(&format!("{old}keys:\n  fs: {{path: /keys}}\n")),
        format!(
            "yaml: unmarshal errors:\n  line 7: cannot unmarshal !!map into []keys: in older \
             versions 'keys' was the keystore; rename it to 'keystore'{hints}"
        )
    );
}

#[test]
fn a_file_is_loaded() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("kes.yml");
    std::fs::write(&path, valid_file_with("")).expect("a file");
    let config = load(&path).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(config.admin.as_str(), "disabled");

    let error = |path: &Path| load(path).err().map(|error| error.to_string());
    let expected = "open nonexistent.yml: no such file or directory";
    assert_eq!(
        error(Path::new("nonexistent.yml")).as_deref(),
        Some(expected)
    );
    let expected = "open : no such file or directory";
    assert_eq!(error(Path::new("")).as_deref(), Some(expected));
    let expected = format!("read {}: is a directory", directory.path().display());
    assert_eq!(error(directory.path()), Some(expected));
}

#[test]
fn alias_expansion_is_bounded() {
    let started = thread_cpu_time();
    // Many policies that share a long list, then many aliases of one long string.
    let rules = "a, ".repeat(50_000);
    let policies: String = (0..20_000).map(|n| format!("  p{n}: *p\n")).collect();
    let yaml = valid_file_with(&format!(
        "policy:\n  p: &p {{allow: [{rules}]}}\n{policies}"
    ));
    assert_eq!(error(&yaml), "yaml: document contains excessive aliasing");

    let text = "x".repeat(500_000);
    let aliases = "*t, ".repeat(50_000);
    let yaml = valid_file_with(&format!(
        "policy:\n  p: {{allow: [&t {text}, {aliases}]}}\n"
    ));
    assert_eq!(error(&yaml), "yaml: document contains excessive aliasing");

    let mut merges = "x-0: &m0 {a: b}\n".to_owned();
    for n in 1..15 {
        let sources = format!("*m{}, ", n - 1).repeat(50);
        merges.push_str(&format!("x-{n}: &m{n} {{<<: [{sources}]}}\n"));
    }
    let yaml = valid_file_with(&format!("{merges}log: *m14\n"));
    assert_eq!(error(&yaml), "yaml: document contains excessive aliasing");
    assert!(thread_cpu_time() - started < Duration::from_secs(60));
}

#[test]
fn repeated_input_does_not_break_the_parser() {
    let starts = ["", "a: ", "a: [", "a: \"", "a: |\n "];
    let parts = [
        "[", "{", "]", "- ", "? ", "a: ", "&a ", "!a ", "*a ", "'", "\"", " ", "\n", "- a\n",
        "---\n", "a:\n ", "{a: ", "a, ", "%A\n", "\\", ": ", "é", "'a' ", "? a\n", "[a]: ",
        "<<: {}\n", "!!str ", "#",
    ];
    for start in starts {
        for part in parts {
            let yaml = format!("{start}{}", part.repeat(5_000));
            error(&yaml);
        }
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_do_not_break_the_parser(
        bytes in prop::collection::vec(any::<u8>(), 0..400),
    ) {
        let _ = parse(&bytes, &environment);
    }

    #[test]
    fn arbitrary_text_does_not_break_the_parser(
        text in "([a-c]|[-:?,!&*#|>'\"%@`{}\\[\\] \n\t~]|\\$\\{ID\\}|: |\n  \
                 |- |<<: |keys|policy|tls){0,60}"
    ) {
        let _ = parse(text.as_bytes(), &environment);
        let _ = parse(valid_file_with(&text).as_bytes(), &environment);
    }
}

#[test]
fn a_restriction_without_an_effect_is_an_error() {
    let [verified, as_true, as_yes] =
        ["on", "True", "yes"].map(|on| HEAD.replace("cert: c", &format!("cert: c\n  auth: {on}")));
    for (head, section, problem) in [
        (&*as_true, "transit: {enabled: true}", "require_certificate"),
        (
            HEAD,
            "policy: {a: {deny: [/v1/key/*/x*]}}",
            "/v1/key/decrypt/x*, ",
        ),
        (&as_yes, "aws_kms: {enabled: true}", "require_certificate"),
        (
            HEAD,
            "policy: {a: {deny: [/v1/key/generate/*-x]}}",
            "only a '*' at the end",
        ),
        (
            HEAD,
            "policy: {a: {denied: [/v1/status]}}",
            "unknown key 'policy.a.denied'",
        ),
        (
            HEAD,
            "policy: {a: {paths: [/v1/status], allow: [/*/a], deny: [/v2]}}",
            "",
        ),
        (HEAD, "transit: {enabled: true}", ""),
        (
            &verified,
            "transit: {enabled: true}",
            "'transit.require_certificate'",
        ),
        (
            &verified,
            "aws_kms: {enabled: true}",
            "'aws_kms.require_certificate'",
        ),
        (
            &verified,
            "transit: {enabled: true, require_certificate: false}",
            "",
        ),
        (&verified, "transit: {enabled: false}", ""),
    ] {
        let yaml = format!("{head}{FS}{section}\n");
        let result = parse(yaml.as_bytes(), &environment);
        assert_eq!(result.is_ok(), problem.is_empty(), "{section}");

        // The playbook's check lacks the server's environment.
        let found = void_restrictions(&yaml.replace("/keys", "${UNKNOWN}")).concat();
        assert_eq!(found.is_empty(), problem.is_empty(), "{section}");
        assert!(found.contains(problem), "{found}");
    }
}
