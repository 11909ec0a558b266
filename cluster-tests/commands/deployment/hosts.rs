//! A cluster from `kes init --hosts`. Host N is the folder `hostN` and the address 127.0.0.1N.

use std::process::{Child, Stdio};

use crate::commands::new_cluster::NewCluster;

/// Shell functions. `put N [FILES]` installs files of a node, and `old` enters the outdated copy of the directory.
const PRELUDE: &str = r#"top=$PWD; . kes-cluster/admin.env
put() {
    mkdir -p "$top"/host$1/{etc,var/{lib,log,backups}}/kes
    cp kes-cluster/node$1/${2:-*} "$top/host$1/etc/kes"
    sed -Ei "s,([ \"])/(etc|var)/(kes|lib|log|backups),\1$top/host$1/\2/\3,; s,\":([0-9]),\"127.0.0.1$1:\1," "$top/host$1/etc/kes/config.yml"
}
put_all() { for n in 1 2 3; do put $n "${1:-}"; done; until kes reload >&2; do sleep 0.1; done; }
old() { cd "$top/old"; }
"#;

pub(super) struct Hosts {
    shell: NewCluster,
    nodes: Vec<Child>,
}

impl Hosts {
    /// Starts three nodes, saves the cluster's ID, and copies the directory to `old`.
    pub(super) fn start() -> Self {
        let shell = NewCluster::init(3);
        let port = shell.port_of(1);
        shell.succeeds(&format!(
            "kes init --hosts 127.0.0.11,127.0.0.12,127.0.0.13 --port {port}"
        ));

        let mut hosts = Self {
            shell,
            nodes: Vec::new(),
        };
        (1..=3).for_each(|number| hosts.start_node(number));
        hosts.succeeds("kes cluster status --wait; kes cluster save-id; put_all; mkdir old; cp -a kes-cluster old");
        hosts
    }

    pub(super) fn start_node(&mut self, number: u16) {
        self.succeeds(&format!("put {number}"));
        let script = format!(
            "exec kes server --config host{number}/etc/kes/config.yml >host{number}/log 2>&1"
        );
        let node = self.shell.shell(&script).stdin(Stdio::null()).spawn();
        self.nodes.push(node.expect("a process"));
    }

    /// Kills the node that was started last, and starts it on an empty host `number`.
    pub(super) fn reinstall_last(&mut self, number: u16) {
        let mut node = self.nodes.pop().expect("a node");
        node.kill().expect("a running node");
        node.wait().expect("a process");
        self.succeeds(&format!("rm -r host{number}"));
        self.start_node(number);
    }

    /// Runs `script`, which must succeed, and returns its output and its errors.
    #[track_caller]
    pub(super) fn succeeds(&self, script: &str) -> String {
        self.shell
            .succeeds(&format!("{PRELUDE}exec 2>&1; {script}"))
    }

    #[track_caller]
    pub(super) fn fails(&self, script: &str, message: &str) {
        self.shell.fails(&format!("{PRELUDE}{script}"), message);
    }

    #[track_caller]
    pub(super) fn until_printed(&self, script: &str, text: &str) {
        self.shell
            .until_printed(&format!("{PRELUDE}{script}"), text);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // Ignore the errors: the node may have exited.
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}
