//! Tests of `kes file encrypt` and `kes file decrypt`.

use std::fs;
use std::io::Write as _;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use crate::commands::new_cluster::{NewCluster, finish};
use crate::harness::command::pty::Terminal;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Size of a chunk of the age format, without and with its tag.
const CHUNK: usize = 64 << 10;
const ENCRYPTED_CHUNK: usize = CHUNK + 16;

fn content(bytes: usize) -> Vec<u8> {
    (0..=250).cycle().take(bytes).collect()
}

fn read(cluster: &NewCluster, name: &str) -> Vec<u8> {
    fs::read(cluster.run.path(name)).expect("a file")
}

/// Returns the names in the directory `out`, including temporary files.
fn outputs(cluster: &NewCluster) -> Vec<String> {
    fs::read_dir(cluster.run.path("out"))
        .expect("a directory")
        .map(|entry| {
            entry
                .expect("an entry")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .collect()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn files_of_any_size_open_after_a_rotation() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create k");
    for bytes in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 40 * CHUNK] {
        cluster.run.write("plain", content(bytes));
        cluster.succeeds(
            "kes file encrypt -f -o a.age k plain; cat plain | kes file encrypt k >b.age; kes key rotate k
             kes file decrypt -f -o b b.age; cat a.age | kes file decrypt >a",
        );
        assert!(read(&cluster, "a.age").starts_with(b"age-encryption.org/v1\n-> keswick k "));
        assert!(
            read(&cluster, "a") == content(bytes) && read(&cluster, "b") == content(bytes),
            "{bytes}"
        );
    }
    assert_eq!(cluster.succeeds("stat -c %a b"), "600\n");
    cluster.succeeds("kes file encrypt -f -o b k b; kes file decrypt -f -o b b; cmp b plain");

    cluster.succeeds("kes key rm k");
    cluster.fails(
        "kes file decrypt a.age",
        "with key \"k\": key does not exist",
    );
    cluster.succeeds("kes key restore --as old k; kes key create k");
    cluster.fails("kes file decrypt a.age", "encrypted with another key");
    cluster.succeeds("kes file decrypt --key old a.age | cmp - plain");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_damaged_or_foreign_file_leaves_no_output() {
    let (cluster, _server) = NewCluster::running();
    cluster.run.write("plain", content(3 * CHUNK));
    cluster.succeeds("mkdir out; kes key create k; kes file encrypt -o good k plain");
    let good = read(&cluster, "good");
    let header = good.len() - 3 * ENCRYPTED_CHUNK;

    let flipped = |at: usize| {
        let mut changed = good.clone();
        changed[at] ^= 1;
        changed
    };
    let cuts = [
        10,
        60,
        header - 1,
        header,
        header + 1,
        header + ENCRYPTED_CHUNK,
        good.len() - 1,
    ];
    let mut damaged = Vec::from(cuts.map(|length| good[..length].to_vec()));
    damaged.extend([60, header - 30, header - 1, header, good.len() - 1].map(flipped));
    damaged.push([&good[..], b"x"].concat());
    damaged.push([&good[..header], &good[header + ENCRYPTED_CHUNK..]].concat());
    damaged.push(
        [
            &b"age-encryption.org/v1\n"[..],
            &b"-> a\n\n".repeat(1 << 20),
        ]
        .concat(),
    );

    let mut cases = damaged
        .into_iter()
        .map(|file| (file, "was changed"))
        .collect::<Vec<_>>();
    let other_recipient = format!(
        "age-encryption.org/v1\n-> other a\n\n--- {}\n{}",
        "A".repeat(43),
        "x".repeat(32)
    );
    cases.extend([
        (Vec::new(), "the file is empty"),
        (content(CHUNK), "not from 'kes file encrypt'"),
        (
            other_recipient.into_bytes(),
            "another kind of age recipient",
        ),
    ]);

    for (file, message) in cases {
        cluster.run.write("bad", file);
        cluster.fails("kes file decrypt -o out/plain bad", message);
        assert_eq!(outputs(&cluster), [""; 0]);
    }

    cluster.run.write("bad", &good[..good.len() - 1]);
    cluster.run.write("out/old", "old");
    cluster.fails("kes file decrypt -o out/old good", "Use --force");
    cluster.fails("kes file decrypt -f -o out/old bad", "truncated");
    cluster.fails(
        "trap '' XFSZ; ulimit -f 100; kes file decrypt -f -o out/old good",
        "write out/old",
    );
    cluster.fails("kes file encrypt -f -o out/old k out", "is a directory");
    assert_eq!(
        (outputs(&cluster), read(&cluster, "out/old")),
        (vec!["old".to_owned()], b"old".to_vec())
    );
}

/// The file in this test must open for ever, because users keep such files.
#[test]
fn the_format_does_not_change() {
    let (cluster, _server) = NewCluster::running();
    cluster
        .run
        .write("file.age", include_bytes!("../../data/file.age"));
    let script = "kes key import fixed AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=; kes file decrypt file.age";
    assert_eq!(cluster.succeeds(script), "hello\n");
}

#[test]
fn a_signal_removes_the_partial_plaintext_unless_it_is_ignored() {
    let (cluster, _server) = NewCluster::running();
    cluster.run.write("plain", content(4 * CHUNK));
    cluster.succeeds("mkdir out; kes key create k; kes file encrypt -o good k plain");
    let good = read(&cluster, "good");
    for (handling, signal) in [
        ("default", Signal::INT),
        ("default", Signal::TERM),
        ("default", Signal::HUP),
        ("ignore", Signal::HUP),
    ] {
        let line = format!("exec env --{handling}-signal=HUP kes file decrypt -o out/plain");
        let mut command = cluster.shell(&line);
        let mut child = command.stdin(Stdio::piped()).spawn().expect("a process");
        let mut input = child.stdin.take().expect("a pipe");

        input.write_all(&good[..3 * CHUNK]).expect("written");
        wait_for("a temporary file", WAIT_TIMEOUT, || outputs(&cluster).pop());

        kill_process(Pid::from_child(&child), signal).expect("a signal");
        if handling == "ignore" {
            input.write_all(&good[3 * CHUNK..]).expect("written");
            drop(input);
            assert!(child.wait().expect("a status").success());
            assert!(read(&cluster, "out/plain") == content(4 * CHUNK));
            continue;
        }

        let status = wait_for("the end of the command", WAIT_TIMEOUT, || {
            child.try_wait().expect("a process")
        });
        assert_eq!((status.code(), outputs(&cluster)), (Some(1), Vec::new()));
    }
}

#[test]
fn a_terminal_gets_progress_and_no_binary_data() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create k; echo a >plain");
    let shown = finish(Terminal::spawn(
        &mut cluster.shell("kes file encrypt k plain"),
    ));
    assert!(shown.contains("binary data"), "{shown}");
    let mut terminal =
        Terminal::spawn(&mut cluster.shell("{ cat plain; read; } | kes file encrypt -o a.age k"));
    wait_for("the progress line", WAIT_TIMEOUT, || {
        terminal
            .output_so_far()
            .contains("Encrypting ... ")
            .then_some(())
    });
    terminal.type_in("\n");
    finish(terminal);
    assert_eq!(cluster.succeeds("kes file decrypt a.age"), "a\n");
}

#[test]
fn output_that_is_redirected_to_the_input_is_refused() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds(
        "kes key create k; echo text >plain; kes file encrypt -o good k plain; cp good copy",
    );
    for command in [
        "kes file decrypt copy >>copy",
        "kes file encrypt k <copy >>copy",
        "kes file encrypt k plain >plain",
    ] {
        cluster.fails(command, "the output is redirected to the input file");
    }
    cluster.succeeds("cmp good copy");
}

#[test]
fn a_disabled_version_is_named_as_a_possible_cause() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create k; echo text | kes file encrypt -o old k; kes key rotate k");
    cluster.succeeds("kes key version disable k 1");
    cluster.fails("kes file decrypt old", "version of the key is disabled");
}

/// Ctrl-C also ends the program before `kes` in a pipe. The command is paused here, so that it sees both events at once.
#[test]
fn a_signal_that_also_ends_the_input_leaves_no_file_that_decrypts() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create k");
    for output in ["-f -o part", ">part"].repeat(10) {
        cluster.run.write("part", "");
        let mut command = cluster.shell(&format!("exec kes file encrypt k {output}"));
        let mut child = command.stdin(Stdio::piped()).spawn().expect("a process");
        let mut input = child.stdin.take().expect("a pipe");
        input.write_all(&content(3 * CHUNK + 1)).expect("written");
        let signal = |signal| kill_process(Pid::from_child(&child), signal).expect("a signal");
        signal(Signal::STOP);
        signal(Signal::INT);
        drop(input);
        signal(Signal::CONT);
        assert_eq!(child.wait().expect("a status").code(), Some(1));
        cluster.fails("kes file decrypt part >plain", "");
    }
}
