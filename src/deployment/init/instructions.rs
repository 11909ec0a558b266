//! The next steps that `kes init` tells the operator. They are those of guide/production.md.

use keswick_base::text::quoting::shell_word;

use super::Request;
use super::from_directory::Prepared;
use crate::directory::inventory::{deploy_command, playbook_command};
use crate::directory::layout::PlannedNode;
use crate::directory::{DEFAULT_DIRECTORY, POSTPONED_PREFIX};
use crate::recovery::store_steps;

/// Returns the first two steps for nodes on this machine. `directory` is quoted for a shell.
fn start_steps(nodes: &[PlannedNode], directory: &str) -> String {
    let starts = nodes
        .iter()
        .map(|node| node.start_command(directory))
        .collect::<String>();
    format!(
        "1. Start each node in a terminal of its own:\n\n{starts}\n\
         2. Use the cluster as the admin:\n\n    \
         . {directory}/admin.env && kes cluster status --wait\n\n"
    )
}

fn save_id_step(directory: &str) -> String {
    let argument = match directory {
        DEFAULT_DIRECTORY => "",
        _ => &format!(" {directory}"),
    };
    format!(
        "Save the cluster's ID, so that a node without its data cannot start empty:\n\n    \
         kes cluster save-id{argument}\n"
    )
}

/// Returns what was written, and the next commands. `directory` is quoted for a shell.
pub(super) fn instructions(args: &Request<'_>, nodes: &[PlannedNode], directory: &str) -> String {
    let (advice, steps) = if nodes[0].home.is_some() {
        (
            "Leave out the nodes' folders 'data' and 'snapshots', and store snapshots apart from \
             the root key.\n",
            format!(
                "{}3. {}",
                start_steps(nodes, directory),
                save_id_step(directory)
            ),
        )
    } else {
        let (restart, variable) = if args.store.is_empty() {
            ("", "")
        } else {
            (
                "This restarts MinIO with encryption. If MinIO has a key already, first see \
                 guide/production.md.\n",
                " -e kes_restart_store=true",
            )
        };
        let steps = format!(
            "Deploy it, with the path of the .deb or .rpm package. Then become the admin.\n\
             {restart}\n    {} -e kes_package=FILE{variable}\n    . {directory}/admin.env\n",
            deploy_command(directory)
        );
        ("", steps)
    };

    if !args.backup.is_empty() {
        let key_steps = store_steps(directory);
        return format!("Created {directory}. Keep it secret.\n\n{key_steps}\n{steps}");
    }
    format!(
        "Created {directory}. Copy it to a safe place, and again after each change: a restore \
         needs it.\n\
         {advice}Keep the copy secret, above all these files:\n\n    \
         {directory}/node1/root.key   encrypts all keys and snapshots; without it, they are \
         lost\n    \
         {directory}/admin.apikey     permits everything\n    \
         {directory}/authority.key    signs the certificates that clients trust; no node or client \
         needs it\n\n{steps}"
    )
}

/// Returns the next commands for a directory that awaits a restore. `directory` is quoted for a
/// shell. `is_current` is whether the root key comes from `--root-key` or from a backup folder.
pub(super) fn restore_instructions(
    Prepared {
        nodes,
        has_postponed_settings,
        snapshot,
    }: &Prepared,
    directory: &str,
    is_current: bool,
) -> String {
    let outdated_advice = if is_current {
        ""
    } else {
        "If the root key was rotated, wrapped or split after the directory was kept, begin \
         again with '--root-key'.\n\
         If the authority was replaced since then, give all clients this 'servers.crt'.\n"
    };
    // Settings that create keys were commented out with a prefix, because a restore needs an empty
    // cluster. The last step removes that prefix. The `sed` of macOS needs a suffix after `-i`.
    let last_step = if *has_postponed_settings {
        &format!(
            "\n5. Enable the sections 'keys' and 'aws_kms' again, which would have hindered the \
             restore:\n\n    \
             sed -i.postponed 's/^{POSTPONED_PREFIX}//' {directory}/*/config.yml\n    kes reload\n"
        )
    } else {
        ""
    };

    let file = snapshot
        .as_ref()
        .map(|path| shell_word(&path.to_string_lossy()));
    let deploy = deploy_command(directory);
    let steps = match (&nodes[0].home, file) {
        (Some(_), file) => format!(
            "{}3. Restore the latest snapshot:\n\n    kes cluster snapshot restore {}\n\n\
             4. {}{last_step}",
            start_steps(nodes, directory),
            file.as_deref().unwrap_or("FILE"),
            save_id_step(directory)
        ),
        (None, Some(file)) => format!(
            "Deploy the cluster and restore {file}, with the path of the .deb or .rpm \
             package:\n\n    {} -e kes_package=FILE\n",
            playbook_command(directory, "restore")
        ),
        (None, None) => format!(
            "Deploy the cluster, with the path of the .deb or .rpm package. Then restore the \
             latest snapshot,\nand deploy again:\n\n    {deploy} -e kes_package=FILE\n    \
             . {directory}/admin.env\n    kes cluster snapshot restore FILE\n    {deploy}\n"
        ),
    };

    format!(
        "Created {directory} for a restore. Stop the former cluster for good, and give the nodes \
         empty data directories.\n{outdated_advice}\n{steps}"
    )
}
