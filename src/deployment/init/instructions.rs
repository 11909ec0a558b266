//! The next steps that `kes init` tells the operator. They are those of guide/production.md.

use keswick_base::text::quoting::shell_word;

use super::from_directory::Prepared;
use crate::directory::inventory::{deploy_command, playbook_command};
use crate::directory::layout::PlannedNode;
use crate::directory::{DEFAULT_DIRECTORY, POSTPONED_PREFIX};

/// What the operator must do on the host of a service before its [`start_command`].
pub(crate) const HOST_PREPARATION: &str =
    "install the package, and copy the node's folder into ~/kes-cluster/";

/// Advice for the end of an installation by hand.
pub(crate) const CLEANUP_ADVICE: &str =
    "Afterwards, delete each folder that you have copied to a host, because it has secrets.\n";

/// Returns the command that starts `node`. `directory` is quoted for a shell.
pub(crate) fn start_command(
    PlannedNode {
        name, host, home, ..
    }: &PlannedNode,
    directory: &str,
) -> String {
    match home {
        Some(_) => format!("    kes server --config {directory}/{name}/config.yml\n"),
        None => format!(
            "  On {host}, in ~:\n    \
             sudo install --backup=numbered -o kes -g kes -m 0600 kes-cluster/{name}/* /etc/kes/ \
             &&\n        sudo systemctl enable --now kes\n"
        ),
    }
}

/// Returns the instruction to deploy `directory`, which is quoted for a shell.
fn deployment(directory: &str) -> String {
    format!(
        "Deploy the cluster with Ansible, and the path of the .deb or .rpm package:\n\n    \
         {} -e kes_package=FILE\n\n",
        deploy_command(directory)
    )
}

/// Returns the first two steps of the instructions. For nodes on other hosts, the text
/// `with_ansible` comes first, as the alternative to these steps. `directory` is quoted for a
/// shell.
fn start_steps(nodes: &[PlannedNode], directory: &str, with_ansible: &str) -> String {
    let starts = nodes
        .iter()
        .map(|node| start_command(node, directory))
        .collect::<String>();
    let first_step = match nodes[0].home {
        Some(_) => "1. Start each node in a terminal of its own:",
        None => &format!("{with_ansible}Or do it by hand:\n\n1. On each host, {HOST_PREPARATION}:"),
    };
    format!(
        "{first_step}\n\n{starts}\n\
         2. Use the cluster as the admin:\n\n    \
         . {directory}/admin.env && kes cluster status --wait\n\n"
    )
}

fn save_id_step(nodes: &[PlannedNode], directory: &str) -> String {
    let argument = match directory {
        DEFAULT_DIRECTORY => "",
        _ => &format!(" {directory}"),
    };
    let host_steps = match nodes[0].home {
        Some(_) => "",
        None => &format!("\n   Then copy and install the files again.\n   {CLEANUP_ADVICE}"),
    };
    format!(
        "Save the cluster's ID, so that a node without its data cannot start empty:\n\n    \
         kes cluster save-id{argument}\n{host_steps}"
    )
}

/// Returns what was written, and the next commands. `directory` is quoted for a shell.
pub(super) fn instructions(nodes: &[PlannedNode], directory: &str) -> String {
    // A service has its data and its snapshots on its host.
    let local_advice = match nodes[0].home {
        Some(_) => {
            "Leave out the nodes' folders 'data' and 'snapshots', and store snapshots apart from \
             the root key.\n"
        }
        None => "",
    };
    let with_ansible = deployment(directory) + "Then do only step 2 below. ";

    format!(
        "Created {directory}. Copy it to a safe place, and again after each change: a restore \
         needs it.\n\
         {local_advice}Keep the copy secret, above all these files:\n\n    \
         {directory}/node1/root.key   encrypts all keys and snapshots; without it, they are \
         lost\n    \
         {directory}/admin.apikey     permits everything\n    \
         {directory}/authority.key    signs the certificates that clients trust; no node or client \
         needs it\n\n{}3. {}",
        start_steps(nodes, directory, &with_ansible),
        save_id_step(nodes, directory)
    )
}

/// Returns the next commands for a directory that awaits a restore. `directory` is quoted for a
/// shell. `has_given_key` is whether the root key comes from `--root-key`.
pub(super) fn restore_instructions(
    Prepared {
        nodes,
        has_postponed_settings,
        snapshot,
    }: &Prepared,
    directory: &str,
    has_given_key: bool,
) -> String {
    let outdated_advice = if has_given_key {
        ""
    } else {
        "If the root key was rotated, wrapped or split after the directory was kept, begin \
         again with '--root-key'.\n\
         If the authority was replaced since then, give all clients this 'servers.crt'.\n"
    };
    // The `sed` of macOS needs a suffix after `-i`.
    let enable = format!("sed -i.postponed 's/^{POSTPONED_PREFIX}//'");
    let machine_steps = match nodes[0].home {
        Some(_) => "",
        None => "\n   Copy and install the files again, and delete the copies. Then:\n\n",
    };
    // Settings that create keys were commented out with a prefix, because a restore needs an empty
    // cluster. The last step removes that prefix.
    let last_step = if *has_postponed_settings {
        &format!(
            "\n5. Enable the sections 'keys' and 'aws_kms' again, which would have hindered the \
             restore:\n\n    \
             {enable} {directory}/*/config.yml\n{machine_steps}    kes reload\n"
        )
    } else {
        ""
    };

    let file = snapshot
        .as_ref()
        .map(|path| shell_word(&path.to_string_lossy()));
    let with_ansible = match &file {
        Some(file) => format!(
            "Deploy the cluster and restore {file} with Ansible, and the path of the .deb or .rpm \
             package:\n\n    {} -e kes_package=FILE\n\n",
            playbook_command(directory, "restore")
        ),
        None => deployment(directory) + "Then do steps 2 and 3 below, and repeat that command.\n",
    };

    format!(
        "Created {directory} for a restore. Stop the former cluster for good, and give the nodes \
         empty data directories.\n\
         {outdated_advice}\n{}3. Restore the latest snapshot:\n\n    \
         kes cluster snapshot restore {}\n\n4. {}{last_step}",
        start_steps(nodes, directory, &with_ansible),
        file.as_deref().unwrap_or("FILE"),
        save_id_step(nodes, directory)
    )
}
