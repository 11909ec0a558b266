//! Tests what a new user meets: `kes init`, hints, completion, and progress at a terminal.

use std::os::unix::process::ExitStatusExt as _;

use rustix::process::{Pid, Signal, kill_process};

use crate::commands::new_cluster::{DIRECTORY, NewCluster, finish, until_exit};
use crate::harness::command::pty::Terminal;
use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[test]
fn a_new_cluster_names_the_missing_nodes_and_the_log_command_follows_all_that_run() {
    let cluster = NewCluster::init(3);
    let _first = cluster.start(1);
    for command in ["kes cluster status", "kes diagnose"] {
        cluster.until_printed(command, "waiting for node2");
    }
    let (_second, mut third) = (cluster.start(2), cluster.start(3));
    cluster.until_printed("kes cluster status", "healthy");
    assert!(!cluster.output("kes cluster status").contains("waiting"));
    third.kill();

    let mut log = Terminal::spawn(&mut cluster.shell("exec kes log"));
    let server = |node: u16| format!("127.0.0.1:{}", cluster.port_of(node));
    let expected = [
        format!("server={}", server(1)),
        format!("server={}", server(2)),
        format!("not following {}", server(3)),
    ];
    wait_for("events of both nodes", WAIT_TIMEOUT, || {
        for node in [1, 2] {
            cluster.output(&format!(
                "KES_SERVER={} kes key create key-$RANDOM",
                server(node)
            ));
        }
        expected
            .iter()
            .all(|text| log.output_so_far().contains(text))
            .then_some(())
    });
    log.child.kill().expect("killed");
    assert_eq!(finish(log).matches("Latency").count(), 1);
}

#[test]
fn only_a_terminal_gets_hints() {
    let cluster = NewCluster::init(1);
    let _server = cluster.start(1);
    cluster.until_printed("kes cluster status", "Level      6");

    for (script, hint) in [
        ("KES_CA_FILE= kes key ls", "Hint: set KES_CA_FILE"),
        ("KES_API_KEY= kes key ls", "admin.env"),
        ("KES_API_KEY=$(kes identity) kes key ls", "error log"),
        ("KES_API_KEY=app.apikey kes key ls", "the key itself"),
        ("kes policy assign app app.apikey", "kes identity of"),
        (
            "kes key create $$; kes key rm --force $$; kes key restore $$",
            "Restored key",
        ),
        ("kes key create 'my key'", "1 to 80 letters"),
        ("kes key dek wrong-name", "with \"wrong-name\""),
    ] {
        let shown = finish(Terminal::spawn(&mut cluster.shell(script)));
        assert!(shown.contains(hint), "{script}: {shown}");
        assert!(!cluster.output(script).contains(hint), "{script}");
    }

    for (script, advice) in [
        ("kes server", "kes init"),
        (
            r#"kes policy create app - <<<'{"deny": ["/v1/key/genrate/*"]}'"#,
            "genrate",
        ),
        ("kes init 3", "--nodes 3"),
        (r#"cd "$1"; KES_API_KEY= kes key ls"#, "run: . ./admin.env"),
        (
            r#"export KES_CLIENT_KEY=old.key; . "$1/admin.env"; kes cluster status"#,
            "healthy",
        ),
        (
            "kes cluster join b ${KES_SERVER#https://}",
            "not the port for clients",
        ),
        ("kes cluster join b https://127.0.0.1:1", "HOST:PORT"),
    ] {
        assert!(cluster.output(script).contains(advice), "{script}");
    }

    let shown = finish(Terminal::spawn(
        &mut cluster.shell("kes key create --json a; kes key dek --json a; kes key info a"),
    ));
    assert!(
        shown.contains("{\"name\":\"a\"}\r\n")
            && shown.contains("{\"plaintext\":")
            && shown.ends_with('\n'),
        "{shown}"
    );
}

#[test]
fn a_final_removal_needs_a_confirmation_which_ctrl_c_ends() {
    let cluster = NewCluster::init(1);
    let config = format!("{DIRECTORY}/node1/config.yml");
    let text = cluster.run.read(&config);
    cluster.run.write(
        &config,
        text.replace("\ncluster:\n", "\ncluster:\n  keep_deleted: 0s\n"),
    );
    let mut server = cluster.start(1);
    cluster.until_printed("kes cluster status", "Level      6");
    cluster.output("kes key create k; kes key rotate k; kes key version disable k 1");

    let prompt = |command: &str| {
        // Tests that run in the background inherit an ignored SIGINT, and `kes` can prompt before it installs its handler.
        let script = format!("exec env --default-signal=INT kes key {command}");
        let terminal = Terminal::spawn(&mut cluster.shell(&script));
        wait_for(command, WAIT_TIMEOUT, || {
            terminal.output_so_far().contains("[y/N]").then_some(())
        });
        terminal
    };

    for command in ["rm k", "version rm k 1", "version purge k 1"] {
        let mut terminal = prompt(command);
        terminal.type_in("n\n");
        assert!(finish(terminal).contains("did not "), "{command}");

        // A shell ends its loop only if the command dies of the signal.
        let mut terminal = prompt(command);
        kill_process(Pid::from_child(&terminal.child), Signal::INT).expect("a signal");
        until_exit(&mut terminal);
        let status = terminal.child.wait().expect("a process");
        assert_eq!(status.signal(), Some(Signal::INT.as_raw()), "{command}");
    }

    assert!(cluster.output("kes key info k").contains("disabled"));

    // The server could be back in time for the removal, so a failed check ends the command or asks.
    server.kill();
    cluster.fails("kes key rm k", "/v1/identity/self/describe");
    let mut terminal = prompt("version rm k 1");
    terminal.type_in("n\n");
    assert!(finish(terminal).contains("did not "));
}

#[test]
fn bash_completes_the_names_of_keys() {
    let cluster = NewCluster::init(1);
    let server = cluster.start(1);
    cluster.until_printed("kes cluster status", "Level      6");
    assert_eq!(
        cluster.output("kes key create my-key my-old other; kes key rm my-old"),
        ""
    );
    let complete = |line: &str| {
        format!(
            r#". <(kes completion bash); COMP_LINE='{line}' COMP_POINT=99; _kes kes; echo "[${{COMPREPLY[*]}}]""#
        )
    };
    cluster.until_printed(&complete("kes key info my-"), "[my-key]");
    cluster.until_printed(&complete("kes key restore "), "[my-old]");
    server.pause();
    assert_eq!(cluster.output(&complete("kes key info ")), "[]\n");
}

#[test]
fn a_slow_command_shows_its_progress() {
    let cluster = NewCluster::init(1);
    let server = cluster.start(1);
    cluster.until_printed("kes cluster status", "healthy");
    server.pause();
    let mut terminal = Terminal::spawn(&mut cluster.shell("kes cluster snapshot save file"));
    wait_for("the progress line", WAIT_TIMEOUT, || {
        terminal
            .output_so_far()
            .contains("Saving the snapshot ... ")
            .then_some(())
    });
    server.signal(Signal::CONT);
    until_exit(&mut terminal);
    let shown = terminal.finish_with_notices();
    let (_, last) = shown.rsplit_once("\x1b[2K").expect("an erased line");
    assert!(
        last.contains("Saved") && !last.contains("Saving"),
        "{shown}"
    );
}

/// Without a sync of its directory, a new root key can disappear in a power failure after a cluster has used it.
#[test]
#[ignore = "needs strace"]
fn no_secret_is_left_in_a_directory_that_fails_to_sync() {
    let run = TestDirectory::new();
    for (command, directory) in [
        ("cluster root-key new --out new", ""),
        ("identity new --key new --cert new.crt", ""),
        ("init new", ""),
        ("init new", "/new"),
        ("init new", "/new/node1"),
    ] {
        let directory = format!("{}{directory}", run.dir().display());
        let fault = [
            "-f",
            "-o/dev/null",
            "-einject=fsync:error=EIO",
            "-P",
            &directory,
        ];
        let mut strace = run.program("strace", &fault);
        strace
            .arg(env!("CARGO_BIN_EXE_kes"))
            .args(command.split(' '));

        let output = output_within(&mut strace, WAIT_TIMEOUT);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            error.contains("Input/output error"),
            "{command}, {directory}: {error}"
        );
        assert!(
            !output.status.success() && !run.path("new").exists(),
            "{command}"
        );
    }
}
