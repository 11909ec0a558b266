//! Simulates a reader who follows the manual verbatim, by running its commands in a shell in an initially empty
//! directory.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Output};
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::inspection::files::named_files_below;
use crate::harness::machine::prerequisite::assert_isolated;
use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Pages and folders that these tests skip: those for developers, generated ones, and one that has its own test.
const SKIPPED_PAGES: &[&str] = &[
    "adr/",
    "architecture.md",
    "design/performance.md",
    "design/simulation.md",
    "design/testing.md",
    "reference/commands.md",
    "reference/http-api.md",
    "use/applications.md",
];

/// Minimal shell replacements for programs that the manual uses. They never switch users and need no additional
/// software.
const FAKE_PROGRAMS: &[(&str, &str)] = &[
    (
        "sudo",
        "[ \"$1\" != --preserve-env ] || shift\n[ \"$1\" != -u ] || shift 2\nexec \"$@\"",
    ),
    (
        "jq",
        "field=${2#.}\nshift 2\nexec sed \"s/.*\\\"$field\\\": *\\\"\\([^\\\"]*\\)\\\".*/\\1/\" \"$@\"",
    ),
];

/// File name suffixes of keys, secrets, certificates and configurations. A command must not overwrite such a file when
/// it is pasted a second time.
const PROTECTED_SUFFIXES: &[&str] = &[
    ".key", ".apikey", ".secret", ".wrapped", ".crt", ".pub", ".yml", ".yaml",
];

/// A code block of the manual.
pub(super) struct Block {
    pub(super) page: String,
    pub(super) language: String,
    pub(super) text: String,
    is_followed: bool,
}

/// All code blocks of the manual.
pub(super) struct Manual {
    blocks: Mutex<Vec<Block>>,
    /// Blocks that overwrote a file when they were pasted a second time: page, first line and name of the file.
    overwriting: Mutex<Vec<String>>,
}

impl Manual {
    pub(super) fn open() -> Self {
        let pages = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/docs");
        let mut blocks = Vec::new();
        for (path, text) in named_files_below(&pages, |_| true, |name| name.ends_with(".md")) {
            let page = Path::new(&path).strip_prefix(&pages).expect("a page");
            let page = page.to_string_lossy();
            if SKIPPED_PAGES.iter().any(|start| page.starts_with(start)) {
                continue;
            }

            let text = String::from_utf8(text).expect("a page");
            let mut parts = text.split("```").skip(1);
            while let (Some(block), Some(_)) = (parts.next(), parts.next()) {
                let (language, text) = block.split_once('\n').expect("a block");
                // Code blocks inside list items are indented.
                let indent = text.len() - text.trim_start_matches(' ').len();
                let lines = text
                    .lines()
                    .map(|line| line.get(indent..).unwrap_or_default());
                blocks.push(Block {
                    page: page.clone().into_owned(),
                    language: language.to_owned(),
                    text: lines.collect::<Vec<_>>().join("\n"),
                    is_followed: false,
                });
            }
        }

        Self {
            blocks: Mutex::new(blocks),
            overwriting: Mutex::default(),
        }
    }

    /// Returns the first block of `page` that begins with `start`. Marks it and all identical blocks on that page as
    /// tested.
    #[track_caller]
    pub(super) fn block(&self, page: &str, start: &str) -> String {
        let mut blocks = self.blocks.lock();
        let is_it = |block: &&Block| block.page == page && block.text.starts_with(start);
        let text = blocks
            .iter()
            .find(is_it)
            .map(|block| block.text.clone())
            .unwrap_or_else(|| panic!("{page} has no block '{start}'"));
        blocks
            .iter_mut()
            .filter(|block| block.page == page && block.text == text)
            .for_each(|block| block.is_followed = true);
        text
    }

    /// Returns the blocks that overwrote a file when they were pasted a second time.
    pub(super) fn overwriting_blocks(&self) -> Vec<String> {
        self.overwriting.lock().clone()
    }

    /// Returns the page and first line of every shell block that no test has used.
    pub(super) fn untested_blocks(self) -> Vec<(String, String)> {
        let untested = self
            .blocks
            .into_inner()
            .into_iter()
            .filter(|block| block.language == "sh" && !block.is_followed);
        let line = |text: &str| text.lines().next().unwrap_or_default().to_owned();
        untested
            .map(|block| (block.page, line(&block.text)))
            .collect()
    }
}

/// A simulated reader of the manual, working on one or more machines.
pub(super) struct Reader<'a> {
    pub(super) manual: &'a Manual,
    pub(super) run: Arc<TestDirectory>,
    /// Pairs of text in the manual and its replacement in the test. They are applied in order.
    pub(super) places: Vec<(String, String)>,
    servers: Vec<StartedServer>,
    /// Number of servers started so far.
    count: usize,
}

/// A server process and the name of its log file.
struct StartedServer {
    process: Child,
    log: String,
}

impl<'a> Reader<'a> {
    pub(super) fn new(manual: &'a Manual) -> Self {
        assert_isolated();
        let run = TestDirectory::new();
        let program = env!("CARGO_BIN_EXE_kes");

        for (name, script) in FAKE_PROGRAMS
            .iter()
            .copied()
            .chain([("kes", "exec \"$KES\" \"$@\"")])
        {
            let path = format!("bin/{name}");
            run.write(&path, format!("#!/bin/sh\n{script}\n"));
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            std::fs::set_permissions(run.path(&path), mode).expect("an executable");
        }

        std::fs::create_dir(run.path("here")).expect("a directory");
        let path = std::env::var("PATH").unwrap_or_default();
        run.set_variable("PATH", &format!("{}:{path}", run.path("bin").display()));
        run.set_variable("KES", program);

        Self {
            manual,
            run,
            places: Vec::new(),
            servers: Vec::new(),
            count: 0,
        }
    }

    /// Applies the replacements to `text`, and asserts that the result refers to nothing outside the test's directory.
    pub(super) fn apply_replacements(&self, text: &str) -> String {
        let mut here = text.to_owned();
        for (there, place) in &self.places {
            here = here.replace(there, place);
        }
        let own = self.run.dir().display().to_string();
        let others = here.replace(&own, "");
        for place in [
            "/etc",
            "/var",
            "/mnt",
            "/dev/shm",
            "example.org",
            ":7373",
            "rm -r",
        ] {
            assert!(
                !others.contains(place),
                "'{place}' is not for tests:\n{here}"
            );
        }
        here
    }

    /// Runs the block of `page` that begins with `start`, asserts success and returns its output. Servers that the
    /// block starts keep running.
    #[track_caller]
    pub(super) fn run_block(&mut self, page: &str, start: &str) -> String {
        let output = self.try_run_block(page, start);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{page}, {start}: {printed}{errors}"
        );
        printed
    }

    /// Runs the block of `page` that begins with `start`, without checking for success.
    pub(super) fn try_run_block(&mut self, page: &str, start: &str) -> Output {
        let block = self.apply_replacements(&self.manual.block(page, start));
        let starts_server =
            |line: &&str| line.starts_with("kes server ") && !line.contains("--check");
        let servers: Vec<&str> = block.lines().filter(starts_server).collect();
        let others: Vec<&str> = block.lines().filter(|line| !starts_server(line)).collect();
        let others = others.join("\n");
        let before = self.protected_files();
        let output = self.shell(&others);
        let after = self.protected_files();
        if before != after {
            self.paste_again(page, &others, after);
        }
        for server in servers {
            let command = server.split('#').next().unwrap_or_default();
            let config = command.split_whitespace().last().unwrap_or_default();
            self.start_server(config);
        }
        output
    }

    /// Runs the block of `page` that begins with `start` with `input` as its standard input, and asserts success.
    #[track_caller]
    pub(super) fn run_block_with_input(&self, page: &str, start: &str, input: &str) {
        let block = self.apply_replacements(&self.manual.block(page, start));
        self.assert_works(&format!("{{\n{block}\n}} <<'INPUT'\n{input}\nINPUT"));
    }

    /// Returns the `PROTECTED_SUFFIXES` files that the manual's commands have created in the directories of the reader and of
    /// each node.
    fn protected_files(&self) -> Vec<(String, Vec<u8>)> {
        let is_precious = |name: &str| PROTECTED_SUFFIXES.iter().any(|end| name.ends_with(end));
        // Skip the directories that servers write to.
        let is_open =
            |name: &str| !["data", "data.old", "log", "backups", "snapshots"].contains(&name);
        let mut files = named_files_below(self.run.dir(), is_open, is_precious);
        files.sort();
        files
    }

    /// Runs `commands` again like a terminal, which continues after a failed command. Records which of `files` changed,
    /// and restores them for later commands.
    fn paste_again(&self, page: &str, commands: &str, files: Vec<(String, Vec<u8>)>) {
        let script = format!("cd here; [ ! -f ../variables ] || . ../variables\n{commands}");
        output_within(
            &mut self.run.program("bash", &["-c", &script]),
            WAIT_TIMEOUT,
        );
        let first = commands.lines().next().unwrap_or_default();
        for (path, content) in files {
            if std::fs::read(&path).ok().as_ref() != Some(&content) {
                let mut overwriting = self.manual.overwriting.lock();
                overwriting.push(format!("{page}, '{first}': {path}"));
                std::fs::write(path, content).expect("write");
            }
        }
    }

    /// Runs commands that are not in the manual, asserts success and returns their output.
    #[track_caller]
    pub(super) fn assert_works(&self, commands: &str) -> String {
        let output = self.shell(commands);
        assert!(output.status.success(), "{commands}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs `commands` in a shell that keeps the exported variables of earlier calls.
    fn shell(&self, commands: &str) -> Output {
        let script = format!(
            "cd here; [ ! -f ../variables ] || . ../variables\nset -euo pipefail\n{commands}\nexport -p >../variables"
        );
        output_within(
            &mut self.run.program("bash", &["-c", &script]),
            WAIT_TIMEOUT,
        )
    }

    /// Starts a server with the configuration file `config`.
    pub(super) fn start_server(&mut self, config: &str) {
        self.count += 1;
        let log = format!("server-{}.log", self.count);
        let file = File::create(self.run.path(&log)).expect("a log");
        let mut command = self.run.command(&["server", "--config", config]);
        let command = command.current_dir(self.run.path("here"));
        let errors = file.try_clone().expect("a file");
        let process = command.stdout(file).stderr(errors).spawn();
        self.servers.push(StartedServer {
            process: process.expect("a server"),
            log,
        });
    }

    /// Waits until all servers report that they are running.
    pub(super) fn until_servers_run(&mut self) {
        for StartedServer { process, log } in &mut self.servers {
            wait_for("a server", WAIT_TIMEOUT, || {
                let said = self.run.read(log);
                let ended = process.try_wait().expect("a process");
                assert!(ended.is_none(), "{said}");
                said.contains("up and running").then_some(())
            });
        }
    }

    /// Waits until a line of `kes cluster status` matches the regular expression `pattern`.
    pub(super) fn until_cluster_status(&self, pattern: &str) {
        let command = format!("kes cluster status | grep '{pattern}'");
        wait_for(pattern, WAIT_TIMEOUT, || {
            self.shell(&command).status.success().then_some(())
        });
    }

    /// Stops all servers with SIGTERM, as a service manager would.
    pub(super) fn stop_servers(&mut self) {
        self.stop_oldest_servers(self.servers.len());
    }

    /// Stops the `count` servers that have run for the longest time.
    pub(super) fn stop_oldest_servers(&mut self, count: usize) {
        for server in &self.servers[..count] {
            kill_process(Pid::from_child(&server.process), Signal::TERM).expect("a signal");
        }
        for StartedServer { mut process, log } in self.servers.drain(..count) {
            let status = wait_for("the end of a server", WAIT_TIMEOUT, || {
                process.try_wait().expect("a process")
            });
            assert!(status.success(), "{status}: {}", self.run.read(&log));
        }
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        for StartedServer { process, .. } in &mut self.servers {
            // Ignore errors: the process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
