//! A cluster from `kes init`, and a shell in which its admin runs commands.

use std::process::Command;
use std::sync::Arc;

use crate::harness::cluster::limit::ClusterPermit;
use crate::harness::command::pty::Terminal;
use crate::harness::ports::free_ports;
use crate::harness::server::{Server, TestDirectory, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Name of the directory for `kes init`. It needs quoting in YAML and in a shell.
pub(super) const DIRECTORY: &str = "Zoë's \"keys\": #1 $HOME";

/// The files that `kes init` has written.
pub(super) struct NewCluster {
    pub(super) run: Arc<TestDirectory>,
    port: u16,
    _turn: ClusterPermit,
}

impl NewCluster {
    /// Writes the files of `nodes` nodes, and reserves the ports of at least three.
    pub(super) fn init(nodes: u16) -> Self {
        Self::init_with(nodes, &[])
    }

    /// Runs `kes init` with `flags`, and switches scheduled snapshots off. Otherwise the speed of the machine would
    /// decide whether a command finds one.
    pub(super) fn init_with(nodes: u16, flags: &[&str]) -> Self {
        let cluster = Self::init_with_snapshots(nodes, flags);
        cluster.succeeds(r#"sed -i '/^  snapshots:/,+1d' "$1"/node*/config.yml"#);
        cluster
    }

    /// Runs `kes init` with `flags`. The nodes will write their first scheduled snapshot at an unknown time.
    pub(super) fn init_with_snapshots(nodes: u16, flags: &[&str]) -> Self {
        let turn = ClusterPermit::acquire(nodes.into());
        let (run, port) = (TestDirectory::new(), free_ports(10 * nodes.max(3)));
        let args = [
            "init",
            DIRECTORY,
            "--nodes",
            &nodes.to_string(),
            "--port",
            &port.to_string(),
        ];
        let output = output_within(run.command(&args).args(flags), WAIT_TIMEOUT);
        assert!(output.status.success(), "{output:?}");
        Self {
            run,
            port,
            _turn: turn,
        }
    }

    /// Starts a new cluster of one node, and waits until it is healthy.
    pub(super) fn running() -> (Self, Server) {
        Self::init(1).start_single_node()
    }

    /// Starts the only node, and waits until it has set the feature level.
    pub(super) fn start_single_node(self) -> (Self, Server) {
        let server = self.start(1);
        self.until_printed("kes cluster status", "Level      6");
        (self, server)
    }

    pub(super) fn port_of(&self, node: u16) -> u16 {
        self.port + 10 * (node - 1)
    }

    pub(super) fn start(&self, node: u16) -> Server {
        let config = format!("{DIRECTORY}/node{node}/config.yml");
        let args = ["server", "--config", &config].map(str::to_owned);
        Server::try_start(&self.run, self.port_of(node), &args).expect("a server")
    }

    /// Returns a shell that runs `script` as the admin.
    pub(super) fn shell(&self, script: &str) -> Command {
        let script = format!(r#"PATH=${{0%/*}}:$PATH; . "$1/admin.env"; {script}"#);
        self.run.program(
            "bash",
            &["-ec", &script, env!("CARGO_BIN_EXE_kes"), DIRECTORY],
        )
    }

    /// Repeats `script` until its output contains `text`.
    #[track_caller]
    pub(super) fn until_printed(&self, script: &str, text: &str) {
        wait_for(text, WAIT_TIMEOUT, || {
            self.output(script).contains(text).then_some(())
        });
    }

    /// Runs `script`, which must succeed, and returns its standard output.
    #[track_caller]
    pub(super) fn succeeds(&self, script: &str) -> String {
        let output = output_within(&mut self.shell(script), WAIT_TIMEOUT);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs `script`, which must exit with 1 and print `message` to standard error.
    #[track_caller]
    pub(super) fn fails(&self, script: &str, message: &str) {
        let output = output_within(&mut self.shell(script), WAIT_TIMEOUT);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(1) && error.contains(message),
            "{script}: {output:?}"
        );
    }

    pub(super) fn output(&self, script: &str) -> String {
        let output = output_within(&mut self.shell(script), WAIT_TIMEOUT);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }
}

pub(super) fn until_exit(terminal: &mut Terminal) {
    wait_for("the end of the command", WAIT_TIMEOUT, || {
        terminal.child.try_wait().expect("a process")
    });
}

pub(super) fn finish(mut terminal: Terminal) -> String {
    until_exit(&mut terminal);
    terminal.finish()
}
