//! The next steps that `kes init` tells the operator.

use keswick_base::text::quoting::shell_word;

use super::from_directory::Prepared;
use crate::directory::POSTPONED_MARKER;
use crate::directory::inventory::{deploy_command, playbook_command};
use crate::directory::layout::PlannedNode;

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
            "  On {host}:\n    \
             sudo install --backup=numbered -o kes -g kes -m 0600 {directory}/{name}/* /etc/kes/ \
             && sudo systemctl enable --now kes\n"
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
    let place = match nodes[0].home {
        Some(_) => "in a terminal of its own",
        None => "on its machine, with the package and a copy of the node's directory",
    };
    let with_ansible = match nodes[0].home {
        Some(_) => String::new(),
        None => format!("{with_ansible}Or do it by hand:\n\n"),
    };
    format!(
        "{with_ansible}1. Start each node {place}:\n\n{starts}\n\
         2. Use the cluster as the admin:\n\n    \
         . {directory}/admin.env && kes cluster status --wait\n\n"
    )
}

fn save_id_step(nodes: &[PlannedNode], directory: &str) -> String {
    let command = match nodes[0].home {
        Some(_) => &format!(":\n\n    kes cluster save-id {directory}"),
        None => {
            ".\n   Run this on each machine, with the ID that 'kes cluster status' shows \
             now:\n\n    \
             sudo kes cluster save-id --id ID /etc/kes/config.yml"
        }
    };
    format!("Save the cluster's ID, so that a node without its data cannot start empty{command}\n")
}

/// Returns what was written, and the next commands. `directory` is quoted for a shell.
pub(super) fn instructions(nodes: &[PlannedNode], directory: &str) -> String {
    format!(
        "Created {directory}. Copy it to a safe place, and again after each change: a restore \
         needs it.\n\
         Leave out the nodes' folders 'data' and 'snapshots', and store snapshots apart from the \
         root key.\n\
         Keep the copy secret, above all these files:\n\n    \
         {directory}/node1/root.key   encrypts all keys and snapshots; without it, they are \
         lost\n    \
         {directory}/admin.apikey     permits everything\n    \
         {directory}/authority.key    signs the certificates that clients trust; no node or client \
         needs it\n\n{}3. {}",
        start_steps(nodes, directory, &deployment(directory)),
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
    let enable = format!("sed -i.postponed 's/^{POSTPONED_MARKER}//'");
    let machine_steps = match nodes[0].home {
        Some(_) => "",
        None => {
            &format!("  On each machine:\n    sudo {enable} /etc/kes/config.yml\n  Then here:\n")
        }
    };
    // Settings that create keys were commented out with the marker, because a restore needs an
    // empty cluster. The last step removes the marker.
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
