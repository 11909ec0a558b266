//! Somebody who follows the manual word for word: a shell runs its commands in a directory that was empty.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Output};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::files::named_files_below;
use crate::harness::server::{Run, output_within};
use crate::harness::wait::{LIMIT, wait_for};
use crate::isolation::assert_isolated;

/// Pages for developers.
const OTHER_PAGES: &[&str] = &["architecture.md", "performance.md", "testing.md"];

/// Programs that the manual uses, as far as these tests need them. No user is changed and no other program is needed.
const PROGRAMS: &[(&str, &str)] = &[
    ("sudo", "[ \"$1\" != -u ] || shift 2\nexec \"$@\""),
    (
        "jq",
        "field=${2#.}\nshift 2\nexec sed \"s/.*\\\"$field\\\": *\\\"\\([^\\\"]*\\)\\\".*/\\1/\" \"$@\"",
    ),
];

/// Ends of the names of files with keys, secrets, certificates and configurations. A command must not overwrite such a file
/// when it is pasted a second time.
const PRECIOUS: &[&str] = &[
    ".key", ".apikey", ".secret", ".wrapped", ".crt", ".pub", ".yml", ".yaml",
];

/// A block of code.
pub(super) struct Block {
    pub(super) page: String,
    pub(super) language: String,
    pub(super) text: String,
    is_followed: bool,
}

/// All blocks of the manual.
pub(super) struct Manual {
    blocks: Mutex<Vec<Block>>,
    /// Blocks that overwrote a file when they were pasted a second time: page, first line and name of the file.
    overwriting: Mutex<Vec<String>>,
}

impl Manual {
    pub(super) fn open() -> Self {
        let pages = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/docs");
        let mut blocks = Vec::new();
        for entry in std::fs::read_dir(pages).expect("the manual") {
            let path = entry.expect("a page").path();
            let page = path.file_name().unwrap_or_default().to_string_lossy();
            if !page.ends_with(".md") || OTHER_PAGES.contains(&&*page) {
                continue;
            }
            let text = std::fs::read_to_string(&path).expect("a page");
            let mut parts = text.split("```").skip(1);
            while let (Some(block), Some(_)) = (parts.next(), parts.next()) {
                let (language, text) = block.split_once('\n').expect("a block");
                // Steps of a list are indented.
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

    /// The text of the first block of `page` that begins with `start`. It counts as followed from now on, wherever it
    /// stands there.
    #[track_caller]
    pub(super) fn block(&self, page: &str, start: &str) -> String {
        let mut blocks = self.blocks.lock().unwrap_or_else(PoisonError::into_inner);
        let is_it = |block: &&Block| block.page == page && block.text.starts_with(start);
        let text = blocks.iter().find(is_it).map(|block| block.text.clone());
        let text = text.unwrap_or_else(|| panic!("{page} has no block '{start}'"));
        let same = blocks
            .iter_mut()
            .filter(|block| block.page == page && block.text == text);
        same.for_each(|block| block.is_followed = true);
        text
    }

    /// Blocks that overwrote a file when they were pasted a second time.
    pub(super) fn overwriting(&self) -> Vec<String> {
        let overwriting = self.overwriting.lock();
        overwriting.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Page and first line of all blocks of commands that nobody has followed.
    pub(super) fn left(self) -> Vec<(String, String)> {
        let blocks = self.blocks.into_inner();
        let blocks = blocks.unwrap_or_else(PoisonError::into_inner).into_iter();
        let left = blocks.filter(|block| block.language == "sh" && !block.is_followed);
        let line = |text: &str| text.lines().next().unwrap_or_default().to_owned();
        left.map(|block| (block.page, line(&block.text))).collect()
    }
}

/// The reader, at one machine or at several.
pub(super) struct Reader<'a> {
    pub(super) manual: &'a Manual,
    pub(super) run: Arc<Run>,
    /// What stands in the manual, and what it is here. The first that fits is taken.
    pub(super) places: Vec<(String, String)>,
    servers: Vec<Started>,
    /// How many servers were started so far.
    count: usize,
}

/// A server, and the file with what it says.
struct Started {
    process: Child,
    log: String,
}

impl<'a> Reader<'a> {
    pub(super) fn new(manual: &'a Manual) -> Self {
        assert_isolated();
        let run = Run::new();
        let program = env!("CARGO_BIN_EXE_kes");
        for (name, script) in PROGRAMS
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

    /// `text` for this machine. Nothing outside of the test's own directory may be left in it.
    pub(super) fn here(&self, text: &str) -> String {
        let mut here = text.to_owned();
        for (there, place) in &self.places {
            here = here.replace(there, place);
        }
        let own = self.run.dir().display().to_string();
        let others = here.replace(&own, "");
        for place in ["/etc", "/var", "/mnt", "example.org", ":7373", "rm -r"] {
            assert!(
                !others.contains(place),
                "'{place}' is not for tests:\n{here}"
            );
        }
        here
    }

    /// Runs the block of `page` that begins with `start`, and gives what it printed. Servers that it starts go on.
    #[track_caller]
    pub(super) fn follow(&mut self, page: &str, start: &str) -> String {
        let output = self.attempt(page, start);
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{page}, {start}: {printed}{errors}"
        );
        printed
    }

    /// The same for a block that may fail.
    pub(super) fn attempt(&mut self, page: &str, start: &str) -> Output {
        let block = self.here(&self.manual.block(page, start));
        let starts_server =
            |line: &&str| line.starts_with("kes server ") && !line.contains("--check");
        let servers: Vec<&str> = block.lines().filter(starts_server).collect();
        let others: Vec<&str> = block.lines().filter(|line| !starts_server(line)).collect();
        let others = others.join("\n");
        let before = self.precious_files();
        let output = self.shell(&others);
        let after = self.precious_files();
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

    /// Files that the commands of the manual have created, below the working directory of the reader and of each node.
    fn precious_files(&self) -> Vec<(String, Vec<u8>)> {
        let is_precious = |name: &str| PRECIOUS.iter().any(|end| name.ends_with(end));
        // Servers write into the other directories.
        let is_open = |name: &str| !["data", "data.old", "log", "backups"].contains(&name);
        let mut files = named_files_below(self.run.dir(), is_open, is_precious);
        files.sort();
        files
    }

    /// Runs `commands` again as a terminal does, which continues after a command that fails. Notes which of `files` have changed,
    /// and restores them for the commands that follow.
    fn paste_again(&self, page: &str, commands: &str, files: Vec<(String, Vec<u8>)>) {
        let script = format!("cd here; [ ! -f ../variables ] || . ../variables\n{commands}");
        output_within(&mut self.run.program("bash", &["-c", &script]), LIMIT);
        let first = commands.lines().next().unwrap_or_default();
        for (path, content) in files {
            if std::fs::read(&path).ok().as_ref() != Some(&content) {
                let overwriting = self.manual.overwriting.lock();
                let mut overwriting = overwriting.unwrap_or_else(PoisonError::into_inner);
                overwriting.push(format!("{page}, '{first}': {path}"));
                std::fs::write(path, content).expect("write");
            }
        }
    }

    /// Runs commands that are not in the manual, and gives what they printed.
    #[track_caller]
    pub(super) fn assert_works(&self, commands: &str) -> String {
        let output = self.shell(commands);
        assert!(output.status.success(), "{commands}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs commands in the shell, which knows the variables of those before.
    fn shell(&self, commands: &str) -> Output {
        let script = format!(
            "cd here; [ ! -f ../variables ] || . ../variables\nset -euo pipefail\n{commands}\nexport -p >../variables"
        );
        output_within(&mut self.run.program("bash", &["-c", &script]), LIMIT)
    }

    /// Starts a server with this configuration.
    pub(super) fn start_server(&mut self, config: &str) {
        self.count += 1;
        let log = format!("server-{}.log", self.count);
        let file = File::create(self.run.path(&log)).expect("a log");
        let mut command = self.run.command(&["server", "--config", config]);
        let command = command.current_dir(self.run.path("here"));
        let errors = file.try_clone().expect("a file");
        let process = command.stdout(file).stderr(errors).spawn();
        self.servers.push(Started {
            process: process.expect("a server"),
            log,
        });
    }

    /// Waits until all servers say that they run.
    pub(super) fn until_servers_run(&mut self) {
        for Started { process, log } in &mut self.servers {
            wait_for("a server", LIMIT, || {
                let said = self.run.read(log);
                let ended = process.try_wait().expect("a process");
                assert!(ended.is_none(), "{said}");
                said.contains("up and running").then_some(())
            });
        }
    }

    /// Stops the servers as a service does.
    pub(super) fn stop_servers(&mut self) {
        for server in &self.servers {
            kill_process(Pid::from_child(&server.process), Signal::TERM).expect("a signal");
        }
        for Started { mut process, log } in self.servers.drain(..) {
            let status = wait_for("the end of a server", LIMIT, || {
                process.try_wait().expect("a process")
            });
            assert!(status.success(), "{status}: {}", self.run.read(&log));
        }
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        for Started { process, .. } in &mut self.servers {
            // It may have ended already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
