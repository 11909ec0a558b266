//! Replays the recorded command lines, in independent groups.

use std::collections::HashMap;
use std::fs::File;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::cli_checks::{self, ActualOutput};
use super::http::{prepare, recorded_server_settings, remove};
use super::{Report, parse_recorded_cases};
use crate::harness::clients::certs::{IDS, api_key};
use crate::harness::command::pty::Terminal;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::json::strings;
use crate::harness::ports::probe;
use crate::harness::server::{Server, TestDirectory, free_port, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, poll};

const CASES: &str = include_str!("../data/cli.json");

/// Unrecorded setup commands: the case that each one precedes, its arguments, and the name under which its output is
/// stored.
const STEPS: &[(&str, &[&str], &str)] = &[
    (
        "cli/identity-local/file-server2.crt",
        &[
            "identity",
            "new",
            "--key",
            "server2.key",
            "--cert",
            "server2.crt",
            "--ip",
            "127.0.0.1",
            "--dns",
            "localhost",
            "srv",
        ],
        "",
    ),
    (
        "cli/key/009-key-create-k-bad-name",
        &[
            "key", "create", "-k", "my-key", "my-key-1", "my-key-2", "my-app-1", "a1",
        ],
        "",
    ),
    (
        "cli/key/009-key-create-k-bad-name",
        &[
            "key",
            "import",
            "-k",
            "imported",
            "Xlnr/nOgAWE5cA7GAsl3L2goCvmfs6KE0gNgB1T93wE=",
        ],
        "",
    ),
    (
        "cli/key/047-key-decrypt-k-my-key-ct",
        &["key", "dek", "-k", "my-key"],
        "key/045-key-dek-k-my-key",
    ),
    (
        "cli/key/052-key-decrypt-k-my-key-ct-y29udgv4da",
        &["key", "dek", "-k", "my-key", "Y29udGV4dA=="],
        "key/050-key-dek-k-my-key-y29udgv4da",
    ),
    (
        "cli/key/058-key-decrypt-k-my-key-ct",
        &["key", "encrypt", "-k", "my-key", "Hello World"],
        "key/056-key-encrypt-k-my-key-hello-world",
    ),
];

struct Replay {
    run: Arc<TestDirectory>,
    servers: HashMap<&'static str, Server>,
    /// JSON output of earlier commands, by case name.
    outputs: HashMap<String, Value>,
}

impl Replay {
    fn port_of(&self, case: &Value) -> u16 {
        let name = case["server"].as_str().unwrap_or("main");
        match self.servers.get(name) {
            Some(server) if case["port"].is_null() && case["files"].is_null() => server.port,
            _ => free_port(),
        }
    }

    /// Replaces `@{case.field}` in `text` with that field of the case's output.
    fn resolve_references(&self, text: &str) -> String {
        let Some(reference) = text
            .split_once("@{")
            .and_then(|(_, rest)| rest.split_once('}'))
        else {
            return text.to_owned();
        };
        let (case, field) = reference.0.rsplit_once('.').expect("case.field");
        let value = self
            .outputs
            .get(case)
            .and_then(|output| output[field].as_str());
        let placeholder = format!("@{{{}}}", reference.0);
        text.replace(&placeholder, value.unwrap_or("<an earlier command failed>"))
    }

    /// Builds the command of a case, and returns it with the port that it uses.
    fn command(&self, case: &Value) -> (Command, u16) {
        let port = self.port_of(case);
        for (name, text) in case["files"].as_object().into_iter().flatten() {
            self.run.write(
                name,
                self.run
                    .fill_placeholders(text.as_str().expect("text"), port),
            );
        }

        let fill = |text: &String| {
            self.run
                .fill_placeholders(&self.resolve_references(text), port)
        };
        let args: Vec<String> = strings(&case["args"]).iter().map(fill).collect();
        let mut command = self.run.command(&args);

        if let Some(name) = case["as"].as_str() {
            let known = IDS[name].is_object();
            command.env(
                "MINIO_KES_API_KEY",
                if known {
                    api_key(name)
                } else {
                    name.to_owned()
                },
            );
        }
        match case.get("endpoint") {
            None => {
                command.env("MINIO_KES_SERVER", format!("127.0.0.1:{port}"));
            }
            Some(endpoint) => {
                if let Some(endpoint) = endpoint.as_str() {
                    command.env("MINIO_KES_SERVER", endpoint);
                }
            }
        }
        for (name, value) in case["env"].as_object().into_iter().flatten() {
            command.env(name, value.as_str().expect("value"));
        }
        (command, port)
    }

    /// Runs the command of a case.
    fn execute(&self, case: &Value) -> ActualOutput {
        let (mut command, port) = self.command(case);
        let (exit, stdout, stderr) = match (case["tty"] == true, case["sigint"].is_number()) {
            (true, _) => self.on_terminal(case, &mut command),
            (false, true) => self.run_until_interrupted(case, &mut command),
            (false, false) => {
                let output = output_within(&mut command, WAIT_TIMEOUT);
                let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
                (
                    output.status.code(),
                    text(&output.stdout),
                    text(&output.stderr),
                )
            }
        };
        ActualOutput {
            exit,
            stdout,
            stderr,
            port,
        }
    }

    fn on_terminal(&self, case: &Value, command: &mut Command) -> (Option<i32>, String, String) {
        let mut terminal = Terminal::spawn(command);
        for (number, text) in strings(&case["typed"]).iter().enumerate() {
            let prompts = || {
                terminal
                    .output_so_far()
                    .matches("password for private key")
                    .count()
            };
            poll(WAIT_TIMEOUT, || (prompts() > number).then_some(()));
            terminal.type_in(text);
        }
        if case["sigint"].is_number() {
            self.interrupt(case, &terminal.child, || terminal.output_so_far());
        }
        let exit = wait_for_exit_code(&mut terminal.child);
        (exit, terminal.finish(), String::new())
    }

    fn run_until_interrupted(
        &self,
        case: &Value,
        command: &mut Command,
    ) -> (Option<i32>, String, String) {
        let file = |name: &str| File::create(self.run.path(name)).expect("file");
        let mut child = command
            .stdout(file("command.out"))
            .stderr(file("command.err"))
            .spawn()
            .expect("start kes");
        self.interrupt(case, &child, || self.run.read("command.out"));
        let exit = wait_for_exit_code(&mut child);
        (
            exit,
            self.run.read("command.out"),
            self.run.read("command.err"),
        )
    }

    /// Waits until the command has printed its expected output, and then sends SIGINT.
    fn interrupt(&self, case: &Value, child: &Child, shown: impl Fn() -> String) {
        let activity = case["activity"] == true;
        let runtime = tokio::runtime::Runtime::new().expect("runtime");
        let done = |text: &str| match case["args"][0].as_str() {
            Some("metric") if case["tty"] == true => text.matches("System").count() >= 2,
            Some("metric") => text.lines().count() >= 2,
            Some("server") => text.contains("up and running"),
            _ => text.contains("/v1/key/encrypt/my-key"),
        };
        poll(Duration::from_secs(12), || {
            if activity {
                let dial = ClientSettings::named(self.servers["main"].port, "admin");
                let broken = Request::new("PUT", "/v1/key/encrypt/my-key").body("{bad");
                let answer = runtime.block_on(dial.request(&broken));
                assert_eq!(answer.expect("answer").status, 400);
            }
            done(&shown()).then_some(())
        });
        // Ignore the error: if the command has already exited, the comparison reports it.
        let _ = kill_process(Pid::from_child(child), Signal::INT);
    }

    fn compare(&mut self, case: &Value, report: &mut Report) {
        let name = case["name"].as_str().expect("name");
        if let Some(port) = case["nothing_at"].as_u64() {
            let port = u16::try_from(port).expect("port");
            assert!(probe(port).is_some(), "{name}: port {port} is in use");
        }
        if case["before"][0] == "rm" {
            remove(&self.run, case["before"][1].as_str().expect("path"));
        }

        if case["kind"] == "file" {
            let path = self.run.path(case["file"].as_str().expect("file"));
            report.check(name, cli_checks::check_written_file(case, &path));
            return;
        }

        let got = self.execute(case);
        if let Ok(json) = serde_json::from_str(&got.stdout) {
            self.outputs
                .insert(name.trim_start_matches("cli/").to_owned(), json);
        }

        let fill = |text: &str| {
            self.run
                .fill_placeholders(&self.resolve_references(text), got.port)
        };
        for (name, expectation) in case["expectations"].as_object().expect("expectations") {
            report.check(name, cli_checks::compare(case, expectation, &got, fill));
        }
    }

    /// Runs the commands that precede `case`.
    fn steps_before(&mut self, case: &str) {
        for (_, args, keep) in STEPS.iter().filter(|(name, _, _)| *name == case) {
            let port = self.servers.get("main").map_or(1, |server| server.port);
            let output = self.run.kes(port, &api_key("admin"), args);
            assert!(output.status.success(), "{args:?}: {output:?}");
            let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
            self.outputs.insert((*keep).to_owned(), json);
        }
    }
}

/// Waits for `child` to exit and returns its exit code. Kills it after a timeout.
fn wait_for_exit_code(child: &mut Child) -> Option<i32> {
    let status = poll(WAIT_TIMEOUT, || child.try_wait().expect("wait"));
    if status.is_none() {
        let _ = child.kill();
    }
    child.wait().expect("wait").code()
}

/// Replays the cases of `groups`, except those that connect to a fixed port.
fn replay(groups: &[&str], servers: &[&'static str]) {
    replay_selected(servers, |case| {
        let group = case["name"]
            .as_str()
            .and_then(|name| name.split('/').nth(1));
        groups.contains(&group.expect("a group")) && case["nothing_at"].is_null()
    });
}

fn replay_selected(servers: &[&'static str], is_selected: impl Fn(&Value) -> bool) {
    let run = TestDirectory::new();
    let mut started = HashMap::new();
    for name in servers {
        let (setting, config) = recorded_server_settings("cli", name);
        prepare(&run, setting);
        started.insert(
            *name,
            Server::with_config(&run, &format!("{name}.yml"), config),
        );
    }

    let mut replay = Replay {
        run,
        servers: started,
        outputs: HashMap::new(),
    };
    let mut report = Report::default();
    for case in parse_recorded_cases(CASES) {
        let name = case["name"].as_str().expect("name").to_owned();
        if is_selected(&case) {
            replay.steps_before(&name);
            replay.compare(&case, &mut report);
        }
    }
    report.finish();
}

#[test]
fn cli_usage_and_environment() {
    replay(&["usage", "env"], &[]);
}

#[test]
#[ignore = "needs the default port 7373 to be unused"]
fn cli_without_a_server_address() {
    replay_selected(&[], |case| !case["nothing_at"].is_null());
}

#[test]
fn cli_local_identities() {
    replay(&["identity-local"], &[]);
}

#[test]
fn cli_server_errors() {
    replay(&["server-errors"], &[]);
}

#[test]
fn cli_server_and_completion() {
    replay(&["server", "completion"], &[]);
}

#[test]
fn cli_against_a_server() {
    let groups = [
        "key",
        "ls",
        "identity",
        "policy",
        "status",
        "policy-enforcement",
        "metric",
        "log",
        "migrate",
    ];
    replay(&groups, &["main"]);
}

#[test]
fn cli_long_listings_and_a_lost_keystore() {
    replay(&["pagination", "extra"], &["page", "lost"]);
}

#[test]
fn every_recorded_command_belongs_to_a_group_that_is_replayed() {
    let groups = [
        "usage",
        "env",
        "identity-local",
        "server-errors",
        "server",
        "completion",
        "key",
        "ls",
        "identity",
        "policy",
        "status",
        "policy-enforcement",
        "metric",
        "log",
        "migrate",
        "pagination",
        "extra",
    ];

    let mut left: Vec<String> = Vec::new();
    for case in parse_recorded_cases(CASES) {
        let name = case["name"].as_str().expect("name");
        let group = name.split('/').nth(1).expect("group");
        if !groups.contains(&group) {
            left.push(name.to_owned());
        }
    }
    assert!(left.is_empty(), "never replayed: {left:?}");

    let names: Vec<String> = parse_recorded_cases(CASES)
        .iter()
        .map(|case| case["name"].as_str().expect("name").into())
        .collect();
    for (case, _, _) in STEPS {
        assert!(
            names.iter().any(|name| name == case),
            "a step before {case}, which is not there"
        );
    }
}

/// Tests the comparison itself: each recorded output must pass its own check, unless it records a defect.
#[test]
fn recorded_outputs_compare_equal_with_themselves() {
    let run = TestDirectory::new();
    let mut report = Report::default();
    for case in parse_recorded_cases(CASES)
        .iter()
        .filter(|case| case["got"]["stdout"].is_string())
    {
        let text =
            |stream: &str| run.fill_placeholders(case["got"][stream].as_str().unwrap_or(""), 1);
        let got = ActualOutput {
            exit: case["got"]["exit"]
                .as_i64()
                .and_then(|code| code.try_into().ok()),
            stdout: text("stdout"),
            stderr: text("stderr"),
            port: 1,
        };

        // Resolve references with the recorded output of this case.
        let json: Value = serde_json::from_str(&got.stdout).unwrap_or_default();
        let fill = |text: &str| match text.split_once("@{") {
            Some((before, rest)) => {
                let after = rest
                    .split_once('}')
                    .map(|(_, after)| after)
                    .unwrap_or_default();
                format!(
                    "{before}{}{after}",
                    json["plaintext"].as_str().unwrap_or("")
                )
            }
            None => run.fill_placeholders(text, 1),
        };

        for (name, expectation) in case["expectations"].as_object().expect("expectations") {
            let result = cli_checks::compare(case, expectation, &got, fill);
            match (expectation["class"] == "intended-difference", result) {
                (true, Ok(())) => report.check(name, Err("a recorded defect passes".to_owned())),
                (true, Err(_)) => report.check(name, Ok(())),
                (false, result) => report.check(name, result),
            }
        }
    }
    report.finish();
}
