//! `kes init`: writes everything that a new cluster needs into one directory. `kes cluster add`,
//! `kes cluster save-id` and `kes cert renew` change these files later.
//!
//! A node is either *local* or a *service*. A local node runs on this machine from its folder in
//! the directory, whose path is its `home`. A service runs on a host of its own, where the .deb or
//! .rpm package decides its paths, and has no `home`. All nodes of a directory are of the same
//! kind.
//!
//! The *root key* encrypts all keys and snapshots of the cluster. The *authority* is the
//! directory's own CA, which signs the certificates of the nodes. With `--from` or `--snapshot`,
//! the directory is prepared for a *restore*: its cluster starts empty, and then gets the snapshot
//! of a lost cluster.

pub(crate) mod add_node;
pub(crate) mod args;
pub(crate) mod from_directory;
pub(crate) mod renew;
mod root_key_report;
pub(crate) mod save_id;
mod snapshot;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::os::output_file::PUBLIC;
use keswick_base::os::system;
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::shell_word;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::at_rest::RootKey;
use keswick_crypto::tls::pem;
use keswick_deployment::api_key_file::api_key_line;
use keswick_deployment::directory::POSTPONED_MARKER;
use keswick_deployment::directory::certificates::{
    AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, encode_certificates, names_for, new_authority,
    new_key_pair,
};
use keswick_deployment::directory::inventory::{self, deploy_command, playbook_command};
use keswick_deployment::directory::layout::PlannedNode;
use keswick_deployment::directory::node_config::NodeConfig;
use keswick_deployment::directory::{
    ADMIN_ENVIRONMENT, ADMIN_KEY_FILE, CONFIG_FILE, DEFAULT_DIRECTORY, layout,
};
use keswick_deployment::environment_file::{
    EnvironmentFile, SERVER_CERTIFICATES, VariableSet, absolute_directory, with_optional_key,
};
use keswick_node::RootKeyFile;

use self::args::InitArgs;
use self::from_directory::{Prepared, await_restore};
use self::snapshot::ChosenSnapshot;
use super::args::positional::Arguments;
use super::failure::Failure;
use super::terminal::output::{Output, print_warnings, with_warnings};
use crate::failure::IdentityError;

pub(crate) const ROOT_KEY_FILE: &str = "root.key";

/// End of the instructions for a directory that reuses a root key, but nothing else.
const NEW_CREDENTIALS_NOTE: &str = "\nThe admin and the certificates are new, so existing \
                                    clients reject this cluster. To keep them, use '--from' \
                                    instead.\n";

/// Runs `kes init`.
pub(crate) fn run(args: &InitArgs) -> Result<(), Failure> {
    Output::detect().print(&initialize(args)?)
}

/// Writes the files, and returns the instructions for the user.
fn initialize(args: &InitArgs) -> Result<String, Failure> {
    let mut arguments = Arguments::new("kes init", &args.rest);
    let argument = arguments.optional().unwrap_or(DEFAULT_DIRECTORY);
    arguments.finish()?;
    // In `kes init 3`, the user probably means a number of nodes.
    if argument.parse::<u8>().is_ok() {
        let message = format!(
            "use '--nodes {argument}' for a number of nodes, or './{argument}' for a directory"
        );
        return Err(arguments.usage(message));
    }

    if args.snapshot.is_some() && args.from.is_none() && args.root_key.is_none() {
        return Err(arguments.usage("'--snapshot' needs '--from' or '--root-key'"));
    }

    let (root, directory) = absolute_directory(Path::new(argument))?;
    // `root` and `directory` are the same absolute path, as a path and as text.
    let directory = directory.as_str();
    let nodes =
        layout::plan(&args.layout(), directory).map_err(|message| arguments.usage(message))?;
    if files::has_entries(&root)? {
        return Err(Failure::Refused(format!(
            "'{argument}' is not empty, and nothing was changed; for another cluster, run 'kes \
             init <directory>'"
        )));
    }

    let given_root_key = args
        .root_key
        .as_deref()
        .map(|path| RootKeyFile::read("--root-key", path))
        .transpose()
        .map_err(|error| Failure::Refused(error.to_string()))?
        .map(|file| file.text);

    let quoted_directory = shell_word(argument.trim_end_matches('/'));
    // `--from` names the operator's copy of the lost cluster's directory. Its secrets and settings
    // are reused, instead of generating new ones below.
    if let Some(kept_directory) = &args.from {
        let prepared =
            from_directory::prepare(args, kept_directory, directory, given_root_key.as_ref())?;
        root_key_report::print(&NodeConfig::read_all(&root)?);
        return Ok(restore_instructions(
            &prepared,
            &quoted_directory,
            given_root_key.is_some(),
        ));
    }

    // Without `--root-key`, there is no `--snapshot` either, and the cluster is entirely new.
    let Some(root_key) = given_root_key else {
        write_directory(args, &root, directory, &nodes, &generate_root_key()?)?;
        return Ok(instructions(&nodes, &quoted_directory));
    };

    let text = if let Some(snapshot_path) = &args.snapshot {
        let prepared = prepare_restore(args, snapshot_path, &root, directory, nodes, &root_key)?;
        restore_instructions(&prepared, &quoted_directory, /* has_given_key */ true)
    } else {
        write_directory(args, &root, directory, &nodes, &root_key)?;
        instructions(&nodes, &quoted_directory)
    };
    Ok(text + NEW_CREDENTIALS_NOTE)
}

/// Returns the content of a file with a new root key.
fn generate_root_key() -> Result<SecretString, Failure> {
    let key = RootKey::generate().map_err(IdentityError::from)?;
    Ok(SecretString::new([key.to_text().expose(), "\n"].concat()))
}

/// Writes a directory like [`write_directory`], and records in it that its cluster waits for the
/// restore of the snapshot at `snapshot_path`.
fn prepare_restore(
    args: &InitArgs,
    snapshot_path: &Path,
    root: &Path,
    directory: &str,
    nodes: Vec<PlannedNode>,
    root_key: &SecretString,
) -> Result<Prepared, Failure> {
    let mut snapshot = ChosenSnapshot::new(snapshot_path, /* kept_id */ None)?;
    // `fit` checks that the root key opens the snapshot, and returns the key file for the nodes.
    let key_file = snapshot.fit(root_key, /* kept_directory */ None)?;
    // This is `None` if the Ansible playbook can't use the snapshot, such as one from a pipe.
    let planned_restore = snapshot.plan()?;

    write_directory(args, root, directory, &nodes, &key_file)?;
    let recorded_path = planned_restore.as_ref().map(|restore| restore.file.clone());
    await_restore(root, &nodes, planned_restore)?;
    Ok(Prepared {
        nodes,
        has_postponed_settings: false,
        snapshot: recorded_path,
    })
}

/// Writes the files of a cluster with a new admin and new certificates into `root`. `directory` is
/// the same path as text.
fn write_directory(
    args: &InitArgs,
    root: &Path,
    directory: &str,
    nodes: &[PlannedNode],
    root_key: &SecretString,
) -> Result<(), Failure> {
    files::create_tree(
        &directories(root, nodes),
        &generate(nodes, directory, root_key, !args.no_audit)?,
    )?;
    make_certificates_public(root);
    // Write the inventory, which lists the hosts for Ansible.
    print_warnings(inventory::update(root, None));

    root_key_report::print(&NodeConfig::read_all(root)?);
    Ok(())
}

/// Returns the directories that have to be created for the `nodes` in `root`, parents first.
fn directories(root: &Path, nodes: &[PlannedNode]) -> Vec<PathBuf> {
    let mut directories = Vec::new();
    if !root.is_dir() {
        directories.push(root.to_owned());
    }
    for node in nodes {
        directories.push(root.join(&node.name));
        if let Some(home) = &node.home {
            directories.push(Path::new(home).join("snapshots"));
        }
    }
    directories
}

/// Lets every user read `servers.crt` in `root`, whatever the umask is. A container that mounts
/// this file may run as another user.
fn make_certificates_public(root: &Path) {
    // Ignore the error: Windows and some file systems have no modes.
    let _ = system::set_mode(&root.join(SERVER_CERTIFICATES), PUBLIC);
}

/// Returns the path and content of each file.
fn generate(
    nodes: &[PlannedNode],
    directory: &str,
    root_key: &SecretString,
    has_audit: bool,
) -> Result<Vec<(PathBuf, SecretString)>, Failure> {
    let admin = ApiKey::generate().map_err(IdentityError::from)?;
    let authority = new_authority()?;

    let mut files = Vec::from_iter(files::missing_git_ignore(Path::new(directory)));
    let mut add = |name: &str, text: &str| {
        files.push((
            Path::new(directory).join(name),
            SecretString::new(text.to_owned()),
        ));
    };

    for node in nodes {
        let name = &node.name;
        let (key, chain) = with_warnings(|warnings| {
            new_key_pair(Some(&authority), &names_for(&node.host), warnings)
        })?;
        add(
            &format!("{name}/{CONFIG_FILE}"),
            &node.config(nodes, &admin.identity(), has_audit),
        );
        add(&format!("{name}/{ROOT_KEY_FILE}"), root_key.expose());
        add(&format!("{name}/{KEY_FILE}"), key.expose());
        add(
            &format!("{name}/{CERTIFICATE_FILE}"),
            &encode_certificates(&chain),
        );
    }

    add(AUTHORITY_FILE, authority.to_pem().expose());
    add(
        SERVER_CERTIFICATES,
        &pem::encode_certificate(authority.certificate()),
    );
    add(ADMIN_KEY_FILE, api_key_line(&admin).expose());
    add(ADMIN_ENVIRONMENT, &admin_environment(nodes, directory));
    Ok(files)
}

/// Returns the content of `admin.env`: the shell commands that let `kes` act as the admin. If the
/// admin's key file is missing, they keep the API key that the shell already has.
fn admin_environment(nodes: &[PlannedNode], directory: &str) -> String {
    let file = EnvironmentFile {
        purpose: "Lets 'kes' act as the admin of this cluster. Load it with: . ./admin.env",
        directory,
        sets: &[VariableSet::Kes],
        servers: &nodes.iter().map(PlannedNode::url).collect::<Vec<_>>(),
        api_key_file: ADMIN_KEY_FILE,
        ca_file: Some(SERVER_CERTIFICATES),
        default_key: None,
    };
    with_optional_key(&file.for_shell(), ADMIN_KEY_FILE)
}

/// Returns the command that starts `node`. `directory` is quoted for a shell.
fn start_command(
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
fn instructions(nodes: &[PlannedNode], directory: &str) -> String {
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
fn restore_instructions(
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
