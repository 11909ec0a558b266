//! Tests of each keystore's section: required settings, parsed values and support in this build.
//!
//! Each file starts with the six lines of `HEAD`. In the tests' environment, `${PASSWORD}` is
//! `geheim`.

use super::{HEAD, error, parsed};
use crate::KeystoreConfig;
use crate::keystore::{AzureAuthMethod, KubernetesTokenSource, VaultAuthMethod};
use crate::parse;

#[test]
fn each_keystore_reports_its_missing_settings() {
    let table = [
        ("", "no keystore specified"),
        ("fs: ", "no keystore specified"),
        (
            "FS: {path: x}",
            "no keystore specified\n  line 7: unknown key 'keystore.FS' ignored; did you mean \
             'fs'?",
        ),
        (
            "efs: {path: x}",
            "no keystore specified\n  line 7: unknown key 'keystore.efs' ignored",
        ),
        (
            "generic: {endpoint: x}",
            "no keystore specified\n  line 7: 'keystore.generic' is deprecated and ignored; \
             use another keystore, plugins are no longer supported",
        ),
        (
            "kes: {endpoint: [], enclave: '', tls: {key: x}}",
            "no keystore specified",
        ),
        (
            "kes: {endpoint: [x]}",
            "invalid kes keystore: no credentials specified",
        ),
        (
            "kes: {endpoint: [x], enclave: e, credentials: {key: k}}",
            "invalid kes keystore: enclaves are no longer supported; remove 'enclave' if the \
             server has the keys without one",
        ),
        (
            "kes: {endpoint: x, credentials: {key: k}}",
            "invalid kes keystore: credentials.key is not an API key",
        ),
        (
            "kes: {endpoint: x, tls: {key: k}}",
            "invalid kes keystore: invalid tls config: no certificate",
        ),
        (
            "kes: {endpoint: x, tls: {cert: c}}",
            "invalid kes keystore: invalid tls config: no private key",
        ),
        (
            "kes: {endpoint: x, credentials: {key: k}, tls: {cert: c, key: k}}",
            "invalid kes keystore: more than one authentication method specified",
        ),
        (
            "fs: {path: x}, kes: {endpoint: x, tls: {cert: c, key: k}}",
            "invalid keystore config: more than once keystore specified",
        ),
        ("fs: {}", "invalid fs keystore: no path specified"),
        (
            "fs: {path: x}, vault: {}",
            "invalid keystore config: more than once keystore specified",
        ),
        (
            "fs: {}, vault: {}",
            "invalid fs keystore: no path specified",
        ),
        (
            "encryptedfs: {masterkeypath: x}",
            "invalid encryptedfs keystore: no master key path specified\n  line 7: unknown key \
             'keystore.encryptedfs.masterkeypath' ignored; did you mean 'masterKeyPath'?",
        ),
        (
            "encryptedfs: {masterKeyPath: x}",
            "invalid encryptedfs keystore: no master key cipher specified",
        ),
        (
            "encryptedfs: {masterKeyPath: x, masterKeyCipher: AES256}",
            "invalid encryptedfs keystore: no path specified",
        ),
        ("vault: {}", "invalid vault keystore: no endpoint specified"),
        (
            "vault: {endpoint: e, approle: }",
            "invalid vault keystore: no authentication method specified",
        ),
        (
            "vault: {endpoint: e, approle: {}, kubernetes: {}}",
            "invalid vault keystore: more than one authentication method specified",
        ),
        (
            "vault: {endpoint: e, approle: {}}",
            "invalid vault keystore: invalid approle config: no approle ID specified",
        ),
        (
            "vault: {endpoint: e, approle: {id: i}}",
            "invalid vault keystore: invalid approle config: no approle secret specified",
        ),
        (
            "vault: {endpoint: e, kubernetes: {}}",
            "invalid vault keystore: invalid kubernetes config: no JWT specified",
        ),
        (
            "vault: {endpoint: e, kubernetes: {jwt: /does/not/exist}}",
            "failed to read vault kubernetes JWT from '/does/not/exist': \
             open /does/not/exist: no such file or directory",
        ),
        (
            "vault: {endpoint: e, approle: {id: i, secret: s}, transit: {}}",
            "invalid vault keystore: invalid transit config: no key name specified",
        ),
        (
            "vault: {endpoint: e, approle: {id: i, secret: s}, tls: {key: k}}",
            "invalid vault keystore: invalid tls config: no TLS certificate provided",
        ),
        (
            "vault: {endpoint: e, approle: {id: i, secret: s}, tls: {cert: c}}",
            "invalid vault keystore: invalid tls config: no TLS private key provided",
        ),
        (
            "vault: {endpoint: e, approle: {id: i, secret: s}, status: {ping: -1s}}",
            "invalid vault keystore: invalid status ping '-1s'",
        ),
        (
            "fortanix: {sdkms: {}}",
            "invalid fortanix SDKMS keystore: no endpoint specified",
        ),
        (
            "fortanix: {sdkms: {endpoint: e, credentials: {}}}",
            "invalid fortanix SDKMS keystore: no API key specified",
        ),
        (
            "gemalto: {keysecure: {}}",
            "invalid gemalto keysecure keystore: no endpoint specified",
        ),
        (
            "gemalto: {keysecure: {endpoint: e}}",
            "invalid gemalto keysecure keystore: no token specified",
        ),
        (
            "gcp: {secretmanager: {}}",
            "invalid GCP secretmanager keystore: no project ID specified",
        ),
        (
            "aws: {secretsmanager: {}}",
            "invalid AWS secretsmanager keystore: no endpoint specified",
        ),
        (
            "aws: {secretsmanager: {endpoint: e}}",
            "invalid AWS secretsmanager keystore: no region specified",
        ),
        (
            "azure: {keyvault: {}}",
            "invalid Azure keyvault keystore: no endpoint specified",
        ),
        (
            "azure: {keyvault: {endpoint: e, credentials: {}, managed_identity: {}}}",
            "invalid Azure keyvault keystore: more than one authentication method specified",
        ),
        (
            "azure: {keyvault: {endpoint: e, credentials: {}}}",
            "invalid Azure keyvault keystore: no tenant ID specified",
        ),
        (
            "azure: {keyvault: {endpoint: e, credentials: {tenant_id: t}}}",
            "invalid Azure keyvault keystore: no client ID specified",
        ),
        (
            "azure: {keyvault: {endpoint: e, credentials: {tenant_id: t, client_id: c}}}",
            "invalid Azure keyvault keystore: no client secret specified",
        ),
        (
            "azure: {keyvault: {endpoint: e, managed_identity: {}}}",
            "invalid Azure keyvault keystore: no client ID specified",
        ),
        (
            "entrust: {keycontrol: {}}",
            "invalid Entrust KeyControl keystore: no endpoint specified",
        ),
        (
            "entrust: {keycontrol: {endpoint: e}}",
            "invalid Entrust KeyControl keystore: no vault ID specified",
        ),
        (
            "entrust: {keycontrol: {endpoint: e, vault_id: v}}",
            "invalid Entrust KeyControl keystore: no box ID specified",
        ),
        (
            "entrust: {keycontrol: {endpoint: e, vault_id: v, box_id: b}}",
            "invalid Entrust KeyControl keystore: no username specified",
        ),
        (
            "entrust: {keycontrol: {endpoint: e, vault_id: v, box_id: b, credentials: {username: \
             u}}}",
            "invalid Entrust KeyControl keystore: no password specified",
        ),
    ];

    for (keystore, expected) in table {
        let yaml = format!("{HEAD}keystore: {{{keystore}}}\n");
        assert_eq!(error(&yaml), format!("kesconf: {expected}"), "{keystore}");
    }
}

fn keystore(yaml: &str) -> KeystoreConfig {
    parsed(&format!("{HEAD}keystore: {{{yaml}}}\n")).keystore
}

#[test]
fn vault_is_read_in_full() {
    let KeystoreConfig::Vault(vault) = keystore(
        "vault: {endpoint: 'https://v', version: v2, namespace: team, prefix: kes, \
         transit: {key: wrap}, approle: {namespace: /, id: role, secret: '${PASSWORD}'}, \
         tls: {key: k, cert: c, ca: a}, status: {ping: 10s}}",
    ) else {
        panic!("another keystore");
    };

    assert_eq!(
        (vault.engine.as_str(), vault.version.as_str()),
        ("kv", "v2")
    );
    assert_eq!(
        (vault.namespace.as_str(), vault.prefix.as_str()),
        ("team", "kes")
    );

    let transit = vault.transit.expect("a transit engine");
    assert_eq!(
        (transit.engine.as_str(), transit.key.as_str()),
        ("transit", "wrap")
    );

    assert_eq!(vault.client_certificate, Some(("k".into(), "c".into())));
    assert_eq!(vault.ca, Some("a".into()));

    let VaultAuthMethod::AppRole {
        engine,
        namespace,
        id,
        secret,
    } = vault.login
    else {
        panic!("another login");
    };
    assert_eq!((engine.as_str(), namespace.as_str()), ("approle", "/"));
    assert_eq!((id.expose(), secret.expose()), ("role", "geheim"));
}

#[test]
fn vault_may_have_several_addresses() {
    let table: [(&str, &[&str]); 5] = [
        ("'https://a:8200'", &["https://a:8200"]),
        ("'https://a, https://b ,'", &["https://a", "https://b"]),
        ("['https://a', 'https://b']", &["https://a", "https://b"]),
        ("['https://a,https://b', ~]", &["https://a", "https://b"]),
        ("'${PASSWORD}'", &["geheim"]),
    ];
    for (endpoint, expected) in table {
        let yaml = format!("vault: {{endpoint: {endpoint}, approle: {{id: i, secret: s}}}}");
        let KeystoreConfig::Vault(vault) = keystore(&yaml) else {
            panic!("another keystore");
        };
        assert_eq!(vault.endpoints, expected, "{endpoint}");
    }
    for endpoint in ["[]", "','", "''"] {
        let yaml = format!(
            "{HEAD}keystore: {{vault: {{endpoint: {endpoint}, approle: {{id: i, secret: s}}}}}}\n"
        );
        let expected = "kesconf: invalid vault keystore: no endpoint specified";
        assert_eq!(error(&yaml), expected);
    }
}

#[test]
fn a_kubernetes_token_is_literal_or_a_file() {
    let KeystoreConfig::Vault(vault) = keystore("vault: {endpoint: e, kubernetes: {jwt: a.b.c}}")
    else {
        panic!("another keystore");
    };
    let VaultAuthMethod::Kubernetes { engine, token, .. } = vault.login else {
        panic!("another login");
    };
    assert_eq!(engine, "kubernetes");
    assert!(matches!(token, KubernetesTokenSource::Literal(token) if token.expose() == "a.b.c"));

    let file = tempfile::NamedTempFile::new().expect("a file");
    let path = file.path().display();
    let KeystoreConfig::Vault(vault) = keystore(&format!(
        "vault: {{endpoint: e, kubernetes: {{jwt: '{path}'}}}}"
    )) else {
        panic!("another keystore");
    };
    let VaultAuthMethod::Kubernetes { token, .. } = vault.login else {
        panic!("another login");
    };
    assert!(matches!(token, KubernetesTokenSource::File(path) if path == file.path()));
}

#[test]
fn keystores_are_available() {
    let KeystoreConfig::Azure(azure) = keystore("azure: {keyvault: {endpoint: e}}") else {
        panic!("another keystore");
    };
    assert!(matches!(azure.login, AzureAuthMethod::Ambient));
    assert!(keystore("fs: {path: x}").check_supported().is_ok());
    let vault = "vault: {endpoint: e, approle: {id: i, secret: s}}";
    assert!(keystore(vault).check_supported().is_ok());
    for yaml in [
        "fortanix: {sdkms: {endpoint: e, credentials: {key: k}, tls: {ca: c}}}",
        "gemalto: {keysecure: {endpoint: e, credentials: {token: t}}}",
        "azure: {keyvault: {endpoint: e}}",
        "entrust: {keycontrol: {endpoint: e, vault_id: v, box_id: b, \
         credentials: {username: u, password: p}}}",
    ] {
        assert!(keystore(yaml).check_supported().is_ok(), "{yaml}");
    }
    let encrypted = "encryptedfs: {masterKeyPath: m, masterKeyCipher: AES256, path: p}";
    assert!(keystore(encrypted).check_supported().is_ok());
}

#[test]
fn a_keystore_missing_from_the_build_names_its_cargo_feature() {
    let stores = [
        (
            "gcp: {secretmanager: {project_id: p, scopes: ['']}}",
            "gcp",
            cfg!(feature = "gcp"),
        ),
        (
            "aws: {secretsmanager: {endpoint: e, region: r}}",
            "aws",
            cfg!(feature = "aws"),
        ),
    ];

    for (yaml, feature, is_enabled) in stores {
        let config = keystore(yaml);
        match config.check_supported() {
            Ok(()) => assert!(is_enabled, "{feature}"),
            Err(error) => assert_eq!(
                error.to_string(),
                format!(
                    "{}: not supported by this build (cargo feature '{feature}' is disabled)",
                    config.section()
                )
            ),
        }
    }
}

/// Checks the examples in `deploy/keystores.md` that are complete keystore configurations.
#[test]
fn documented_configurations_are_valid() {
    let document = include_str!("../../docs/deploy/keystores.md");
    let blocks = document
        .split("```yaml\n")
        .skip(1)
        .filter_map(|block| block.split("```").next());
    let vendors = ["azure", "fortanix", "gemalto", "entrust"];
    let mut checked_vendors = Vec::new();
    for block in blocks {
        let is_for_vendor = |vendor: &&str| block.starts_with(&format!("keystore:\n  {vendor}:\n"));
        let Some(vendor) = vendors.into_iter().find(is_for_vendor) else {
            continue;
        };
        // Leave the OpenTelemetry variables unset, because they take effect even if the file
        // doesn't reference them.
        let env = |name: &str| (!name.starts_with("OTEL_")).then(|| "x".to_owned());
        let config = parse(format!("{HEAD}{block}").as_bytes(), &env)
            .unwrap_or_else(|error| panic!("{error}\n{block}"));
        assert!(config.keystore.check_supported().is_ok());
        assert!(config.warnings.is_empty(), "{block}");
        checked_vendors.push(vendor);
    }
    assert_eq!(
        checked_vendors,
        ["azure", "azure", "fortanix", "gemalto", "entrust"]
    );
}

/// Two sections with the same content identify the same keystore, regardless of formatting.
#[test]
fn a_migration_source_is_validated_and_recognized_by_its_fingerprint() {
    let config = |from: &str| {
        let yaml = format!("{HEAD}keystore: {{fs: {{path: new}}}}\nmigrate:\n  from:\n{from}");
        parse(yaml.as_bytes(), &|_| None).map_err(|error| error.to_string())
    };
    let source_fingerprint = |from: &str| {
        config(from)
            .expect("a configuration")
            .migrate
            .expect("a migration")
            .from_fingerprint
            .expect("a fingerprint")
    };

    let old = parse(
        format!("{HEAD}keystore: {{fs: {{path: 'old'}}}}\n").as_bytes(),
        &|_| None,
    )
    .expect("a configuration");
    assert!(old.migrate.is_none());
    let old = old.keystore_fingerprint.expect("a fingerprint");
    assert_eq!(
        source_fingerprint("    fs:\n      path: old # as before\n"),
        old
    );
    assert_ne!(source_fingerprint("    fs:\n      path: older\n"), old);

    for (from, problem) in [
        ("    {}\n", "no keystore specified in `migrate.from`"),
        (
            "    kes:\n      endpoint: [e]\n      \
             credentials: {key: 'kes:v1:AD9E7FSYWrMD+VjhI6q545cYT9YOyFxZb7UnjEepYDRc'}\n",
            "a central KES server does not export",
        ),
    ] {
        let error = config(from).err().expect("an error");
        assert!(error.contains(problem), "{error}");
    }

    let cluster = "cluster:\n  name: a\n  address: 127.0.0.1:1\n  path: p\n  \
                   root_key: {file: f}\n  \
                   members: {a: '127.0.0.1:1'}\n";
    let yaml = format!(
        "{HEAD}{cluster}keystore: {{fs: {{path: new}}}}\nmigrate: {{from: {{fs: {{path: old}}}}}}\n"
    );
    let error = parse(yaml.as_bytes(), &|_| None).err().expect("an error");
    assert!(error.to_string().contains("kes cluster migrate"), "{error}");
}

/// A misplaced section that determines where keys are stored is an error. Any other unknown key is
/// ignored.
#[test]
fn an_ignored_key_explains_a_missing_setting_of_the_keystore() {
    let vault = "keystore: {vault: {endpoint: 'https://vault', approle: {role_id: a}}}\n";
    let text = error(&format!("{HEAD}{vault}"));
    assert!(text.contains("'keystore.vault.approle.role_id'"), "{text}");
}

#[test]
fn a_misplaced_key_storage_section_is_an_error() {
    let error = |yaml: &str| {
        parse(format!("{HEAD}{yaml}").as_bytes(), &|_| None)
            .err()
            .map(|error| error.to_string())
    };
    let from = "from: {fs: {path: old}}";
    let keystore = "keystore:\n  fs: {path: new}\n";
    let cluster = "cluster:\n  name: a\n  path: p\n  root_key: {file: f}\n  \
                   members: {a: '127.0.0.1:1'}\n";

    for (yaml, path) in [
        (
            format!("{keystore}  migrate: {{{from}}}\n"),
            "keystore.migrate",
        ),
        (
            format!("{keystore}cache:\n  migrate: {{{from}}}\n"),
            "cache.migrate",
        ),
        (
            format!("{keystore}policy:\n  migrate: {{{from}}}\n"),
            "policy.migrate.from",
        ),
        (format!("{keystore}Migrate: {{{from}}}\n"), "Migrate"),
        (format!("{keystore}migrate:\n{from}\n"), "from"),
        (format!("{keystore}  {from}\n"), "keystore.from"),
        (
            format!("{keystore}  cluster: {{name: a}}\n"),
            "keystore.cluster",
        ),
        (
            format!("{cluster}  keystore: {{fs: {{path: new}}}}\n"),
            "cluster.keystore",
        ),
    ] {
        let text = error(&yaml).unwrap_or_else(|| panic!("{yaml}"));
        let expected = format!("'{path}' has no effect here, and keys would be missing");
        assert!(text.contains(&expected), "{text}");
    }

    for harmless in [
        "  migrate:\n",
        "  from: here\n",
        "  other: {fs: {path: x}}\n",
        "x-old: {migrate: {from: {}}}\nmigrate:\n",
    ] {
        assert_eq!(error(&format!("{keystore}{harmless}")), None, "{harmless}");
    }
}
