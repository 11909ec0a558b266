//! Tests what the containers rely on, without running any: health checks, the script that generates the secrets, and
//! the references between the `docker compose` files.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use crate::harness::clients::certs::api_key;
use crate::harness::server::{Server, TestDirectory, free_port, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const COMPOSE: &str = include_str!("../../docker-compose.yml");
const DOCKERFILE: &str = include_str!("../../scripts/Dockerfile");
const IGNORED: &str = include_str!("../../.dockerignore");
const MANUAL: &str = include_str!("../../src/docs/deploy/containers.md");

/// Folders that the containers mount as volumes.
const FOLDERS: [&str; 3] = ["node", "admin", "minio"];

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Runs `kes status --check WHAT` with only the server, its certificate and `environment` set.
fn check(run: &TestDirectory, port: u16, what: &str, environment: &[(&str, &str)]) -> Output {
    let mut command = run.command(&["status", "--check", what]);
    command
        .env("KES_SERVER", format!("127.0.0.1:{port}"))
        .env("SSL_CERT_FILE", run.path("server.crt"))
        .envs(environment.iter().copied());
    output_within(&mut command, WAIT_TIMEOUT)
}

#[test]
fn a_health_check_distinguishes_live_from_ready() {
    let mut server = Server::with_recorded_config("http.yml");
    let outcome = |what: &str, environment: &[(&str, &str)]| {
        let output = check(&server.run, server.port, what, environment);
        assert_eq!(String::from_utf8_lossy(&output.stdout), "", "{output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.code(), stderr)
    };
    let passed = (Some(0), String::new());
    assert_eq!(outcome("live", &[]), passed);
    let (code, stderr) = outcome("ready", &[]);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("insufficient permissions"), "{stderr}");
    let admin = api_key("admin");
    for what in ["live", "ready"] {
        assert_eq!(outcome(what, &[("KES_API_KEY", &admin)]), passed, "{what}");
    }
    assert_eq!(outcome("well", &[]).0, Some(1));
    server.kill();
    let output = check(&server.run, server.port, "live", &[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

/// Runs the script that generates the secrets.
fn make_secrets(run: &TestDirectory) {
    let program = Path::new(env!("CARGO_BIN_EXE_kes"));
    let path = std::env::var("PATH").expect("PATH");
    let folder = program.parent().expect("a folder").display();
    let mut command = Command::new("sh");
    command
        .arg(repository().join("scripts/docker-init.sh"))
        .env("PATH", format!("{folder}:{path}"))
        .env("KES_SECRETS", run.dir());
    let output = output_within(&mut command, WAIT_TIMEOUT);
    assert!(output.status.success(), "{output:?}");
}

/// Returns the secret files by path, and asserts that only their owner can access them.
fn secrets(run: &TestDirectory) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for folder in FOLDERS {
        for entry in fs::read_dir(run.path(folder)).expect("folder") {
            let path = entry.expect("entry").path();
            let mode = fs::metadata(&path).expect("metadata").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{}", path.display());
            files.insert(path.clone(), fs::read(&path).expect("file"));
        }
    }
    files
}

fn with_folders() -> Arc<TestDirectory> {
    let run = TestDirectory::new();
    for folder in FOLDERS {
        fs::create_dir(run.path(folder)).expect("folder");
    }
    run
}

#[test]
fn secrets_are_generated_once_and_differ_between_installations() {
    let (run, other) = (with_folders(), with_folders());
    make_secrets(&run);
    make_secrets(&other);
    let made = secrets(&run);
    for (path, content) in &made {
        let name = path.strip_prefix(run.dir()).expect("a path below");
        let of_other = fs::read(other.dir().join(name)).expect("file");
        assert_ne!(*content, of_other, "{}", name.display());
    }
    make_secrets(&run);
    assert!(made == secrets(&run), "something was made again");
    // Simulate an interrupted run: missing secrets are generated, and existing ones are kept.
    fs::remove_file(run.path("minio/kes.crt")).expect("remove");
    make_secrets(&run);
    let repaired = secrets(&run);
    assert!(repaired.contains_key(&run.path("minio/kes.crt")));
    let root_key = run.path("node/root.key");
    assert!(made[&root_key] == repaired[&root_key]);
}

#[test]
fn nodes_with_these_secrets_become_ready() {
    let run = with_folders();
    make_secrets(&run);
    let ports = [free_port(), free_port(), free_port()];
    let mut config = run
        .read("node/config.yml")
        .replace("/etc/kes", run.path("node").to_str().expect("path"));
    for (index, port) in ports.iter().enumerate() {
        let node = format!("node{}", index + 1);
        let listed = format!("{node}: {node}:7374");
        assert!(config.contains(&listed), "{config}");
        config = config.replace(&listed, &format!("{node}: 127.0.0.1:{port}"));
    }

    let start = |(index, port): (usize, &u16)| {
        let name = format!("node{}", index + 1);
        let own = config
            .replace("${KES_NODE}", &name)
            .replace("0.0.0.0:7374", &format!("127.0.0.1:{port}"))
            .replace("/var/lib/kes", &format!("{{RUN}}/{name}"));
        Server::with_config(&run, &format!("{name}.yml"), &own)
    };
    let servers: Vec<Server> = ports.iter().enumerate().map(start).collect();

    let path = |name: &str| run.path(name).to_str().expect("path").to_owned();
    let (key, certificate) = (path("node/health.key"), path("node/health.crt"));
    let trusted = path("node/server.crt");
    let environment = [
        ("KES_CLIENT_KEY", &*key),
        ("KES_CLIENT_CERT", &*certificate),
        ("SSL_CERT_FILE", &*trusted),
    ];
    for server in &servers {
        wait_for("a node to be ready", WAIT_TIMEOUT, || {
            let output = check(&run, server.port, "ready", &environment);
            output.status.success().then_some(())
        });
    }

    // The console of the object store lists all keys, so its identity must be allowed to.
    let mut list = run.command(&["key", "ls"]);
    list.env("KES_SERVER", servers[0].address().to_string())
        .env("KES_CLIENT_KEY", run.path("minio/kes.key"))
        .env("KES_CLIENT_CERT", run.path("minio/kes.crt"))
        .env("SSL_CERT_FILE", &trusted);
    let listed = output_within(&mut list, WAIT_TIMEOUT);
    assert!(listed.status.success(), "{listed:?}");
}

/// Returns the names directly below `section:` in the compose file.
fn names_in(section: &str) -> Vec<&'static str> {
    COMPOSE
        .lines()
        .skip_while(|line| *line != format!("{section}:"))
        .skip(1)
        .take_while(|line| line.is_empty() || line.starts_with(' '))
        .filter_map(|line| line.strip_prefix("  ")?.strip_suffix(':'))
        .filter(|name| !name.starts_with([' ', '#']))
        .collect()
}

#[test]
fn the_files_of_docker_compose_agree() {
    let services = names_in("services");
    for node in ["node1", "node2", "node3"] {
        assert!(services.contains(&node), "{services:?}");
        assert!(COMPOSE.contains(&format!("KES_NODE: {node} }}")), "{node}");
    }

    // Each path that the Dockerfile copies exists and is in the build context.
    let copied = DOCKERFILE
        .lines()
        .filter_map(|line| line.strip_prefix("COPY "))
        .filter(|paths| !paths.starts_with("--from"))
        .flat_map(|paths| paths.split(' ').rev().skip(1));
    for path in copied {
        assert!(repository().join(path).exists(), "{path}");
        let reaches = IGNORED.lines().any(|line| line == format!("!{path}"));
        assert!(reaches, "{path} is not in .dockerignore");
    }

    // Each service that the documentation uses exists.
    let mut commands = 0;
    for line in MANUAL.lines() {
        let Some((_, command)) = line.split_once("docker compose ") else {
            continue;
        };
        commands += 1;
        let named = command
            .split(['#', '`', ';', ')', '|'])
            .next()
            .unwrap_or_default()
            .split_whitespace()
            .skip_while(|word| !["run", "exec", "stop", "start", "kill", "logs"].contains(word))
            .skip(1)
            .find(|word| !word.starts_with('-') && !["cat", "sh"].contains(word));
        if let Some(service) = named {
            assert!(services.contains(&service), "{service} in: {line}");
        }
    }
    assert!(commands > 0, "the manual has no walk-through");
}

/// `cluster-tests/rigs/helm/check.sh` checks that Helm itself renders the same manifests.
#[test]
fn the_helm_chart_version_and_manifests_are_current() {
    let scripts = repository().join("scripts/helm");
    let chart = fs::read_to_string(scripts.join("keswick/Chart.yaml")).expect("a chart");
    let version = format!("\nappVersion: {}\n", env!("CARGO_PKG_VERSION"));
    assert!(chart.contains(&version), "{chart}");
    let mut command = Command::new("bash");
    command.arg(scripts.join("render.sh")).arg("--check");
    let output = output_within(&mut command, WAIT_TIMEOUT);
    assert!(output.status.success(), "{output:?}");
}
