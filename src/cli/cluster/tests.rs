//! Tests of the arguments and the output of `kes cluster`, on terminals and pipes, against a mock
//! server.

use keswick_client::test_server::{Server, http_response, json};
use keswick_client::{Client, ClientConfig, Credentials, TrustedServerCertificates};
use keswick_storage::DataDir;
use keswick_wire::cluster::JoinRequest;

use super::*;
use crate::command_line::{Command, usage};
use crate::terminal::output::ColorSupport;

const PIPE: Output = Output {
    terminal: false,
    palette: ColorSupport::None,
    width: None,
};
const TERMINAL: Output = Output {
    terminal: true,
    palette: ColorSupport::Ansi256,
    width: None,
};

/// Response of a degraded cluster with the leader `n1` and the unreachable learner `node-2`. Tests
/// derive other responses from it by replacing parts of the text.
const STATUS: &str = "{\"cluster_id\":\"c1\",\"node\":\"n1\",\"leader\":\"n1\",\"term\":7,\"health\":\"degraded\",\"applied\":41,\"committed\":42,\"keys\":3,\"policies\":2,\"identities\":1,\"keys_elsewhere\":false,\"pending\":0,\"root_key\":{\"epoch\":2,\"key_id\":\"ab12\",\"rotating\":true},\"members\":[{\"name\":\"node-2\",\"id\":\"1f\",\"address\":\"n2:7374\",\"api\":\"\",\"role\":\"learner\",\"voter\":false,\"applied\":9,\"lag\":33,\"reachable\":false,\"disk_full\":false,\"version\":\"\"},{\"name\":\"n1\",\"id\":\"2f\",\"address\":\"n1.example.org:7374\",\"api\":\"https://n1.example.org:7373\",\"role\":\"leader\",\"voter\":true,\"applied\":42,\"lag\":0,\"reachable\":true,\"disk_full\":false,\"version\":\"v\"}]}\n";

fn command(line: &str) -> ClusterCommand {
    let words: Vec<_> = line.split(' ').map(Into::into).collect();
    match usage::parse(&words).map(|cli| cli.command) {
        Ok(Some(Command::Cluster { command })) => command,
        Ok(_) => panic!("{line}"),
        Err(failure) => panic!("{line}: {failure}"),
    }
}

/// Returns the usage error for the command `line`, or `accepted`.
fn usage_error(line: &str) -> String {
    match Plan::from_command(&command(line)) {
        Ok(_) => "accepted".to_owned(),
        Err(failure) => failure.to_string(),
    }
}

/// Creates a client for `servers` that skips certificate verification.
fn client(servers: &[&Server]) -> Client {
    let config = ClientConfig {
        endpoints: servers
            .iter()
            .map(|server| server.address.to_string())
            .collect(),
        credentials: Credentials::None,
        trust: TrustedServerCertificates::Insecure,
    };
    Client::new(config).expect("a client")
}

/// Runs the command `line` against `server` and returns its output.
async fn run_and_capture(line: &str, server: &Server, output: &Output) -> Result<String, String> {
    let command = command(line);
    match Plan::from_command(&command) {
        Ok(Plan::Server(_, request)) => Box::pin(request.perform(&client(&[server]), output))
            .await
            .map_err(|failure| failure.to_string()),
        _ => panic!("{line}"),
    }
}

#[test]
fn arguments_are_checked_before_anything_else() {
    for (line, message) in [
        (
            "status x",
            "too many arguments. See 'kes cluster status --help'",
        ),
        (
            "join",
            "no member name specified. See 'kes cluster join --help'",
        ),
        (
            "join n4",
            "no address specified. See 'kes cluster join --help'",
        ),
        (
            "join n4 h:7374 x",
            "too many arguments. See 'kes cluster join --help'",
        ),
        (
            "promote",
            "no member name specified. See 'kes cluster promote --help'",
        ),
        (
            "remove --if-exists",
            "no member name specified. See 'kes cluster remove --help'",
        ),
        (
            "reset",
            "no directory specified. See 'kes cluster reset --help'",
        ),
        (
            "reset a b",
            "too many arguments. See 'kes cluster reset --help'",
        ),
        (
            "leave n1",
            "too many arguments. See 'kes cluster leave --help'",
        ),
        (
            "snapshot save",
            "no file specified. See 'kes cluster snapshot save --help'",
        ),
        (
            "snapshot restore a b",
            "too many arguments. See 'kes cluster snapshot restore --help'",
        ),
        (
            "root-key new k",
            "too many arguments. See 'kes cluster root-key new --help'",
        ),
        (
            "root-key rotate k",
            "too many arguments. See 'kes cluster root-key rotate --help'",
        ),
        ("root-key new --out k", "accepted"),
        ("migrate into-cluster -k", "accepted"),
        ("migrate cut-over --force -k", "accepted"),
        (
            "migrate cut-over now",
            "too many arguments. See 'kes cluster migrate cut-over --help'",
        ),
        ("snapshot save -k f", "accepted"),
        ("remove -e x n4", "accepted"),
        ("remove n5 n4", "accepted"),
    ] {
        assert_eq!(
            usage_error(&format!("kes cluster {line}")),
            message,
            "{line}"
        );
    }
}

#[test]
fn flags_are_accepted_at_any_position() {
    let command = command("kes cluster join n4 -k --learner h:7374 -s a:1,b:2");
    let Ok(Plan::Server(
        ServerCommandArgs {
            connection: flags, ..
        },
        Request::Join(request, _),
    )) = Plan::from_command(&command)
    else {
        panic!("not join");
    };
    assert_eq!(flags.server.as_deref(), Some("a:1,b:2"));
    assert!(flags.insecure);
    let expected = JoinRequest {
        name: "n4".to_owned(),
        address: "h:7374".to_owned(),
        learner: true,
    };
    assert_eq!(request, expected);
}

#[test]
fn unknown_commands_and_flags_are_named_with_their_help() {
    for (line, message) in [
        (
            "kes cluster create",
            "\"create\" is not a cluster command. See 'kes cluster --help'",
        ),
        (
            "kes cluster snapshot load",
            "\"load\" is not a snapshot command. See 'kes cluster snapshot --help'",
        ),
        (
            "kes cluster root-key rm",
            "\"rm\" is not a root-key command. See 'kes cluster root-key --help'",
        ),
        (
            "kes cluster status --short",
            "unknown flag: --short. See 'kes cluster status --help'",
        ),
        (
            "kes cluster snapshot save -x f",
            "unknown shorthand flag: 'x' in -x. See 'kes cluster snapshot save --help'",
        ),
        (
            "kes cluster root-key new --out",
            "flag needs an argument: --out. See 'kes cluster root-key new --help'",
        ),
    ] {
        let words: Vec<_> = line.split(' ').map(Into::into).collect();
        let failure = usage::parse(&words).err().expect(line);
        assert_eq!(failure.to_string(), message, "{line}");
    }
}

#[tokio::test]
async fn the_status_is_printed_as_a_table() {
    let server = Server::start(|_, _| json(200, STATUS)).await;
    let plain = "● degraded
  Node       n1
  Cluster    c1
  Leader     n1, term 7
  Log        42 committed, 41 applied
  Root key   ab12, epoch 2, rotating
  Keys       3
  Policies   2
  Identities 1
  Level      unknown
  Note       the rotation is unfinished; unless 'kes cluster root-key rotate' is still running, repeat it

  Member Role    Voter Address             Version Applied Lag Health
  n1     leader  yes   n1.example.org:7374 v       42      0   ok
  node-2 learner no    n2:7374             unknown 9       33  unreachable
";
    let line = "kes cluster status";
    assert_eq!(
        run_and_capture(line, &server, &PIPE).await.as_deref(),
        Ok(plain)
    );
    let colored = run_and_capture(line, &server, &TERMINAL)
        .await
        .expect("a status");
    assert!(colored.starts_with("\x1b[1;38;5;220m●\x1b[0m degraded\n"));
    assert!(colored.contains("\x1b[2m  Member Role    Voter"));
    assert!(colored.ends_with("33  \x1b[1;38;5;196munreachable\x1b[0m\n"));
    let never = run_and_capture("kes cluster status --color never", &server, &TERMINAL).await;
    assert_eq!(never.as_deref(), Ok(plain));
}

#[tokio::test]
async fn the_status_says_why_a_member_is_unreachable() {
    let with_error = r#""reachable":false,"error":"connection\nrefused""#;
    let status = STATUS.replace(r#""reachable":false"#, with_error);
    let server = Server::start(move |_, _| json(200, &status)).await;
    let text = run_and_capture("kes cluster status", &server, &PIPE)
        .await
        .expect("a status");
    assert!(
        text.contains("\n  No contact node-2: connection refused\n"),
        "{text}"
    );
}

#[tokio::test]
async fn a_full_disk_is_an_outage_only_if_it_blocks_changes() {
    let minority_line = "● disk full on a minority; the other members accept changes";
    // The voters are `a`, `b` and `c`, and `a` leads. Each letter names one whose disk is full.
    for (full_members, expected) in [
        ("c", minority_line),
        ("a", "● disk full"),
        ("bc", "● disk full"),
    ] {
        let members = ["a", "b", "c"].map(|name| {
            serde_json::json!({
                "name": name,
                "voter": true,
                "reachable": true,
                "disk_full": full_members.contains(name),
            })
        });
        let status = serde_json::json!({"health": "disk full", "leader": "a", "members": members});
        let server = Server::start(move |_, _| json(200, &status.to_string())).await;
        let text = run_and_capture("kes cluster status", &server, &PIPE).await;
        assert_eq!(text.expect("a status").lines().next(), Some(expected));
    }
}

#[tokio::test]
async fn a_member_that_cannot_serve_is_not_ok() {
    for (phase, expected) in [
        ("ready", "0   ok"),
        ("sealed", "0   sealed"),
        ("keystore unreachable", "0   keystore unreachable"),
    ] {
        let fields = format!("\"version\":\"v\",\"phase\":\"{phase}\"");
        let status = STATUS.replace("\"version\":\"v\"", &fields);
        let server = Server::start(move |_, _| json(200, &status)).await;
        let text = run_and_capture("kes cluster status", &server, &PIPE)
            .await
            .expect("a status");
        let line = text.lines().find(|line| line.starts_with("  n1 "));
        assert!(line.is_some_and(|line| line.ends_with(expected)), "{text}");
    }
}

#[tokio::test]
async fn members_with_older_records_are_named() {
    let fields = "\"rotating\":false,\"old_records\":[\"n1\",\"node-2\"]";
    let status = STATUS.replace("\"rotating\":true", fields);
    let server = Server::start(move |_, _| json(200, &status)).await;
    let text = run_and_capture("kes cluster status", &server, &PIPE)
        .await
        .expect("a status");
    let expected = "ab12, epoch 2, older records may be on the disks of n1, node-2\n";
    assert!(text.contains(expected), "{text}");
}

#[tokio::test]
async fn keys_in_an_external_keystore_are_not_counted() {
    for (pending, expected) in [
        ("0", "  Keys       in the external keystore\n"),
        (
            "2",
            "  Keys       in the external keystore, 2 being changed\n",
        ),
    ] {
        let fields = format!("\"keys_elsewhere\":true,\"pending\":{pending}");
        let status = STATUS.replace("\"keys_elsewhere\":false,\"pending\":0", &fields);
        let server = Server::start(move |_, _| json(200, &status)).await;
        let text = run_and_capture("kes cluster status", &server, &PIPE)
            .await
            .expect("a status");
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn a_migration_is_shown_instead_of_the_key_count() {
    for (fields, expected) in [
        (
            "\"to\":\"cluster\",\"step\":\"copying\",\"seen\":7,\"copied\":5,\"problem\":\"why\"",
            "  Keys       migrate into the cluster: copying, 7 seen, 5 copied; why\n",
        ),
        (
            "\"to\":\"keystore\",\"step\":\"complete\"",
            "  Keys       migrate to the external keystore: complete\n",
        ),
    ] {
        let migration = format!("\"keys_elsewhere\":true,\"migration\":{{{fields}}},");
        let status = STATUS.replace("\"keys_elsewhere\":false,", &migration);
        let server = Server::start(move |_, _| json(200, &status)).await;
        let text = run_and_capture("kes cluster status", &server, &PIPE)
            .await
            .expect("a status");
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn the_status_shows_what_blocks_the_next_feature_level() {
    for (next, expected) in [
        ("", "  Level      1\n"),
        (
            "\"members\":[\"a\",\"b\"],\"release\":\"1.2.0\"",
            "  Level      1; 2 waits for a, b to respond with release 1.2.0 or newer\n",
        ),
        ("\"seconds\":7201", "  Level      1; 2 waits for 2h1m\n"),
        ("\"seconds\":60", "  Level      1; 2 waits for 1m\n"),
        ("\"seconds\":0", "  Level      1; being raised to 2\n"),
        (
            "\"held\":true",
            "  Level      1; 2 waits for 'kes cluster upgrade'\n",
        ),
    ] {
        let next = match next {
            "" => String::new(),
            next => format!("\"next_level\":{{\"level\":2,{next}}},"),
        };
        let levels = format!("{{\"level\":1,{next}\"cluster_id\"");
        let status = STATUS.replacen("{\"cluster_id\"", &levels, 1);
        let server = Server::start(move |_, _| json(200, &status)).await;

        let text = run_and_capture("kes cluster status", &server, &PIPE)
            .await
            .expect("a status");
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn json_output_matches_the_server_response() {
    let server = Server::start(|_, _| json(200, STATUS)).await;
    let line = "kes cluster status --json";
    assert_eq!(
        run_and_capture(line, &server, &PIPE).await.as_deref(),
        Ok(STATUS)
    );
    let indented = run_and_capture(line, &server, &TERMINAL)
        .await
        .expect("a status");
    assert!(indented.starts_with("{\n  \"cluster_id\": \"c1\",\n  \"node\": \"n1\",\n"));
}

#[tokio::test]
async fn a_node_without_a_cluster_shows_no_cluster_details() {
    let server =
        Server::start(|_, _| json(200, "{\"node\":\"n4\",\"health\":\"not a member\"}\n")).await;
    let text = run_and_capture("kes cluster status", &server, &PIPE).await;
    assert_eq!(text.as_deref(), Ok("● not a member\n  Node n4\n"));
}

#[tokio::test]
async fn changes_print_nothing_and_errors_name_the_operation() {
    let directory = tempfile::tempdir().expect("a directory");
    let save = format!("snapshot save {}/file", directory.path().display());
    let member_changes = [
        ("join n4 h:7374", "failed to add member \"n4\": "),
        ("promote n4", "failed to promote member \"n4\": "),
        ("remove n4", "failed to remove member \"n4\": "),
        ("leave", "failed to leave the cluster: "),
    ];
    let other_commands = [
        ("root-key rotate", "failed to rotate the root key: "),
        (&save, "failed to save snapshot: "),
        (
            "snapshot restore Cargo.toml",
            "failed to restore snapshot: ",
        ),
        ("status", ""),
    ];

    let refusing_server = Server::start(|_, _| json(409, "{\"message\":\"not now\"}")).await;
    for (line, context) in member_changes.into_iter().chain(other_commands) {
        let line = format!("kes cluster {line}");
        let failure = run_and_capture(&line, &refusing_server, &PIPE)
            .await
            .expect_err(&line);
        assert_eq!(failure, format!("{context}not now"), "{line}");
    }

    let accepting_server = Server::start(|_, _| http_response(200, "text/plain", "")).await;
    for (line, _) in member_changes {
        let line = format!("kes cluster {line}");
        assert_eq!(
            run_and_capture(&line, &accepting_server, &TERMINAL)
                .await
                .as_deref(),
            Ok("")
        );
    }
}

#[tokio::test]
async fn a_removal_whose_result_is_unknown_says_how_to_finish_it() {
    let server = Server::start(|_, _| {
        json(
            500,
            "{\"message\":\"failed; the result is unknown: a timeout\"}",
        )
    })
    .await;
    let result = run_and_capture("kes cluster remove n4", &server, &PIPE).await;
    let failure = result.expect_err("a failure");
    assert!(
        failure.ends_with("repeat this command with --if-exists"),
        "{failure}"
    );
}

#[tokio::test]
async fn leave_requires_exactly_one_server() {
    let server = Server::start(|_, _| http_response(200, "text/plain", "")).await;
    let client = client(&[&server, &server]);
    let failure = Request::Leave {
        force: false,
        directory: None,
    }
    .perform(&client, &PIPE)
    .await
    .err();
    assert_eq!(
        failure.map(|failure| failure.to_string()).as_deref(),
        Some("2 servers are configured; specify the one to remove with '--server'")
    );
    assert!(server.request_lines().is_empty());
}

#[tokio::test]
async fn results_are_printed_as_rows_or_as_json() {
    const KEEP_FORMER_KEY: &str = "Keep the former root key in the nodes' files until 'kes cluster \
                                   status' names no members with older records.\n";
    let server = Server::start(|_, request| match request.line.as_str() {
        "POST /v1/cluster/root-key/rotate" => {
            json(200, "{\"epoch\":2,\"key_id\":\"ab\",\"resealed\":9}\n")
        }
        "GET /v1/cluster/snapshot" => http_response(200, "application/octet-stream", "sealed"),
        "POST /v1/cluster/restore/begin" => json(200, "{\"id\":\"7\"}\n"),
        "POST /v1/cluster/restore/commit/7" => {
            json(200, "{\"keys\":3,\"policies\":2,\"identities\":1}\n")
        }
        _ => http_response(200, "text/plain", ""),
    })
    .await;

    let plain_terminal = Output {
        palette: ColorSupport::None,
        ..TERMINAL
    };
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("backup").display().to_string();
    let rotate = format!("kes cluster root-key rotate --save {file}");
    let (save, restore) = (
        format!("kes cluster snapshot save {file}"),
        format!("kes cluster snapshot restore {file}"),
    );

    // Each run starts with `file_content` in the file. A save needs an empty file, because it
    // replaces only that or a real snapshot, and the fake server's "sealed" is none.
    for (line, file_content, terminal_text, pipe_text) in [
        (
            "kes cluster root-key rotate",
            "",
            format!(
                "  Root key     ab\n  Epoch        2\n  Re-encrypted 9\n\n\
                 Older snapshots still need the former root key. Save a new one with 'kes cluster \
                 snapshot save'.\n{KEEP_FORMER_KEY}"
            ),
            "{\"epoch\":2,\"key_id\":\"ab\",\"resealed\":9}\n",
        ),
        (
            &rotate,
            "",
            format!(
                "  Root key     ab\n  Epoch        2\n  Re-encrypted 9\n\nSaved 6.0B to '{file}'\n\
                 {KEEP_FORMER_KEY}"
            ),
            "{\"epoch\":2,\"key_id\":\"ab\",\"resealed\":9}\n",
        ),
        (&save, "", format!("Saved 6.0B to '{file}'\n"), ""),
        (
            &restore,
            "sealed",
            format!(
                "Restored '{file}'\n  Keys       3\n  Policies   2\n  Identities 1\n\
                 Restart the object stores that use this cluster, if there are any.\n"
            ),
            "{\"keys\":3,\"policies\":2,\"identities\":1}\n",
        ),
    ] {
        let prepare = || std::fs::write(&file, file_content).expect("written");

        prepare();
        let text = run_and_capture(line, &server, &plain_terminal).await;
        assert_eq!(text, Ok(terminal_text), "{line}");

        prepare();
        let text = run_and_capture(line, &server, &PIPE).await;
        assert_eq!(text.as_deref(), Ok(pipe_text), "{line}");
    }
}

#[tokio::test]
async fn members_are_removed_in_order_and_if_exists_skips_missing_ones() {
    let server = Server::start(|_, request| match request.line.as_str() {
        "POST /v1/cluster/remove/n4" => json(404, "{\"message\":\"member 'n4' not found\"}"),
        "GET /v1/cluster/status" => json(200, STATUS),
        _ => http_response(200, "text/plain", ""),
    })
    .await;
    let lines = |names: &[&str]| -> Vec<String> {
        names
            .iter()
            .map(|name| format!("POST /v1/cluster/remove/{name}"))
            .collect()
    };

    let failure = run_and_capture("kes cluster remove n5 n4 n3", &server, &PIPE).await;
    let expected = "failed to remove member \"n4\": member 'n4' not found";
    assert_eq!(failure, Err(expected.to_owned()));
    // Each command requests the status before its removals.
    assert_eq!(server.request_lines()[1..], lines(&["n5", "n4"]));

    let earlier_count = server.request_lines().len();
    let line = "kes cluster remove --if-exists n5 n4 n3";
    assert_eq!(
        run_and_capture(line, &server, &PIPE).await.as_deref(),
        Ok("")
    );
    let requests = server.request_lines();
    let after_status = &requests[earlier_count + 1..];
    assert!(
        after_status.starts_with(&lines(&["n5", "n4", "n3"])),
        "{requests:?}"
    );
}

/// Creates the data directory of a new node, and returns the node's ID.
fn create_data_directory(path: &Path) -> u64 {
    DataDir::open(path).expect("a data directory").node_id()
}

/// Returns a status response with the given `health`. It lists the node `node_id` as a member if
/// `is_member` is set.
fn status_for(node_id: u64, is_member: bool, health: &str) -> String {
    let other_id = node_id.wrapping_add(1);
    let id = if is_member { node_id } else { other_id };
    STATUS
        .replace("\"2f\"", &format!("\"{id:016x}\""))
        .replace("degraded", health)
}

#[tokio::test]
async fn only_the_data_of_a_removed_member_is_moved_aside() {
    let folder = tempfile::tempdir().expect("a folder");
    let directory = folder.path().join("data");
    let path = directory.display();
    let (line, line_if_removed) = (
        format!("kes cluster reset {path}"),
        format!("kes cluster reset --if-removed {path}"),
    );
    let has_data = |name: &str| folder.path().join(name).join("node.json").exists();

    // Without a data directory, the command contacts no server.
    let server = Server::start(|_, _| json(200, STATUS)).await;
    assert_eq!(
        run_and_capture(&line, &server, &PIPE).await.as_deref(),
        Ok("")
    );
    assert!(!directory.exists() && server.request_lines().is_empty());

    // The data stays unless a server with a quorum confirms the removal.
    let node_id = create_data_directory(&directory);
    for (is_member, health, reason) in [
        (true, "healthy", "'n1' is still a member of the cluster"),
        (false, "no quorum", "the cluster is 'no quorum'"),
        (false, "not a member", "the cluster is 'not a member'"),
        (false, "disk full", "the cluster is 'disk full'"),
    ] {
        let status = status_for(node_id, is_member, health);
        let server = Server::start(move |_, _| json(200, &status)).await;
        let failure = run_and_capture(&line, &server, &PIPE)
            .await
            .expect_err(health);
        assert!(failure.contains(reason), "{failure}");
        assert_eq!(
            run_and_capture(&line_if_removed, &server, &PIPE)
                .await
                .as_deref(),
            Ok("")
        );
        assert!(has_data("data"), "{health}");
    }

    // The data also stays if the server denies the request for the status.
    let refusing_server = Server::start(|_, _| json(403, "{\"message\":\"not allowed\"}")).await;
    let failure = run_and_capture(&line, &refusing_server, &PIPE)
        .await
        .expect_err("refused");
    assert!(failure.ends_with("not allowed"), "{failure}");
    assert_eq!(
        run_and_capture(&line_if_removed, &refusing_server, &PIPE)
            .await
            .as_deref(),
        Ok("")
    );

    // After a confirmation, the data is moved, and doesn't replace data that was moved before.
    for (line, name) in [
        (&line, "data.removed"),
        (&line_if_removed, "data.removed-2"),
    ] {
        let node_id = create_data_directory(&directory);
        let status = status_for(node_id, /* is_member */ false, "healthy");
        let server = Server::start(move |_, _| json(200, &status)).await;
        assert_eq!(
            run_and_capture(line, &server, &PIPE).await.as_deref(),
            Ok("")
        );
        assert!(!directory.exists() && has_data(name), "{name}");
    }

    // The data directory of a running server must not be moved.
    let node_id = create_data_directory(&directory);
    let status = status_for(node_id, /* is_member */ false, "healthy");
    let server = Server::start(move |_, _| json(200, &status)).await;
    let directory_lock = DataDir::open(&directory).expect("a data directory");
    let failure = run_and_capture(&line_if_removed, &server, &PIPE)
        .await
        .expect_err("an error for the locked directory");
    assert!(failure.contains("in use by another process"), "{failure}");
    drop(directory_lock);
    assert!(has_data("data"));
}
