//! Tests `kes server --check`, which reports configuration errors without starting a server or changing anything.

use crate::harness::server::single_node::single_node_config;
use crate::harness::server::startup::check_config;
use crate::harness::server::{TestDirectory, recorded_config};

#[test]
fn checking_a_configuration_changes_nothing() {
    let run = TestDirectory::new();
    let config = run.fill_placeholders(recorded_config("http.yml"), 7373);
    run.write("good.yml", &config);
    let (code, stdout, stderr) = check_config(&run, "good.yml");
    assert_eq!(code, Some(0), "{stderr}");
    assert!(
        stdout.starts_with("A server can start with 'good.yml'"),
        "{stdout}"
    );

    let store = run.path("keys-of-check");
    let on_disk = |path: &str| {
        let (head, _) = config.split_once("keystore:").expect("a keystore");
        format!("{head}keystore:\n  fs:\n    path: {path}\n")
    };
    run.write("disk.yml", on_disk(&store.display().to_string()));
    let (code, _, stderr) = check_config(&run, "disk.yml");
    assert_eq!(code, Some(0), "{stderr}");
    assert!(stderr.contains("does not exist"), "{stderr}");
    assert!(!store.exists(), "a check creates nothing");

    run.write("a-file", "");
    run.write("file.yml", on_disk("a-file"));
    run.write("unknown.yml", config.replace("tls:", "tsl:"));
    run.write("syntax.yml", format!("{config}\n\t]"));
    for (name, problem) in [
        ("file.yml", "a-file"),
        ("unknown.yml", "tls"),
        ("syntax.yml", "yaml"),
        ("missing.yml", "missing.yml"),
    ] {
        let (code, stdout, stderr) = check_config(&run, name);
        assert_eq!(code, Some(1), "{name}: {stdout}");
        assert!(stderr.starts_with("Error: "), "{name}: {stderr}");
        assert!(stderr.contains(problem), "{name}: {stderr}");
    }
}

#[test]
fn settings_for_unknown_api_paths_are_reported() {
    let run = TestDirectory::new();
    let config = run.fill_placeholders(recorded_config("http.yml"), 7373);
    let lister = "policy:\n  lister:\n    allow: [ /v1/key/list ]\n";
    let config = config.replace("policy:\n", lister);
    let api = "api:\n  /v1/key/create: {timeout: 20s}\n  /v1/key/delete/: {timeout: 20s}\n";
    run.write("api.yml", format!("{config}\n{api}"));
    let (code, _, stderr) = check_config(&run, "api.yml");
    assert_eq!(code, Some(0), "{stderr}");
    for told in [
        "'api./v1/key/create' matches no path of the API and has no effect; did you mean \
         '/v1/key/create/'?",
        "policy 'lister': the rule '/v1/key/list' matches no path of the API and has no effect; \
         did you mean '/v1/key/list/*'?",
    ] {
        assert!(stderr.contains(told), "{told}: {stderr}");
    }
    assert!(!stderr.contains("'api./v1/key/delete/'"), "{stderr}");
}

/// Covers the files that a server writes besides keys: the audit log and a cluster node's data directory.
#[test]
fn unwritable_files_are_reported() {
    let run = TestDirectory::new();
    let cluster = single_node_config(&run);
    let audit = |file: &str, key: &str| {
        format!("audit:\n  key: {{RUN}}/{key}\n  file:\n    path: {{RUN}}/{file}\n")
    };

    let checked = |more: &str| {
        run.write(
            "server.yml",
            run.fill_placeholders(&format!("{cluster}{more}"), 7373),
        );
        check_config(&run, "server.yml")
    };
    let accepted = |more: &str| {
        let (code, _, stderr) = checked(more);
        assert_eq!(code, Some(0), "{more}: {stderr}");
    };
    let refused = |more: &str, problem: &str| {
        let (code, stdout, stderr) = checked(more);
        assert_eq!(code, Some(1), "{more}: {stdout}");
        assert!(stderr.starts_with("Error: "), "{stderr}");
        assert!(stderr.contains(problem), "{more}: {stderr}");
    };

    accepted(&audit("audit.jsonl", "audit.key"));
    // The `data` directory may be missing, because the server creates it at startup.
    accepted(&audit("data/audit.jsonl", "audit.key"));
    for name in ["data", "audit.jsonl", "audit.key"] {
        assert!(!run.path(name).exists(), "a check creates no {name}");
    }

    let missing = "no such file or directory";
    refused(&audit("logs/audit.jsonl", "audit.key"), missing);
    refused(&audit("audit.jsonl", "keys/audit.key"), missing);

    run.write("no.key", "precious");
    refused(&audit("audit.jsonl", "no.key"), "no.key");
    run.write("begun.jsonl", "precious");
    refused(&audit("begun.jsonl", "audit.key"), "audit.key is missing");

    run.write("data/letter.txt", "precious");
    refused("", "neither empty nor a data directory");
    std::fs::remove_dir_all(run.path("data")).expect("removed");
    run.write("data", "a file");
    refused("", "data'");
}
