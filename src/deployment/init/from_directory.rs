//! `kes init --from`: prepares an empty cluster for a restore. The new directory gets the secrets
//! and settings of the *kept directory*, the operator's copy of the lost cluster's directory, so
//! that the admin and all clients keep their credentials. The kept directory is only read.
//!
//! Each new node gets the configuration of one former node, adapted to its paths and addresses.
//! [`NewDirectory`] collects all files in memory, and writes them at the end.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use keswick_base::os::files;
use keswick_base::secret::{SecretBytes, SecretString};
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::authority::{Authority, ServerNames, has_keswick_issuer};

use super::snapshot::ChosenSnapshot;
use super::{COMMAND, Request, admin_environment, directories, make_certificates_public};
use crate::DeploymentError;
use crate::api_key_file::{api_key_line, read_api_key};
use crate::directory::POSTPONED_PREFIX;
use crate::directory::certificates::{
    AUTHORITY_FILE, CERTIFICATE_FILE, Certificate, KEY_FILE, NEXT_AUTHORITY_FILE,
    encode_certificates, is_signed_by, new_key_pair, read_certificates, trusted_authority,
    verifies,
};
use crate::directory::deployed::{Deployed, PlannedRestore};
use crate::directory::inventory::{self, INVENTORY_FILE};
use crate::directory::layout::{self, PlannedNode};
use crate::directory::node_config::NodeConfig;
use crate::directory::refused;
use crate::directory::{
    ADMIN_ENVIRONMENT, ADMIN_KEY_FILE, CONFIG_FILE, ROOT_KEY_FILE, SERVICE_HOME, root_key_archive,
};
use crate::environment_file::SERVER_CERTIFICATES;
use crate::notice::{warn_all, with_warnings};
use crate::recovery;
use crate::restore::{root_keys, settings};
use keswick_client::unchecked::Notice;

/// The cluster that was prepared.
pub(super) struct Prepared {
    pub(super) nodes: Vec<PlannedNode>,
    /// Whether settings were commented out with [`POSTPONED_PREFIX`] until after the restore.
    pub(super) has_postponed_settings: bool,
    /// Path of the snapshot that was recorded for the Ansible playbook of the restore, if any.
    pub(super) snapshot: Option<PathBuf>,
}

/// Writes the new `directory`, which is absolute, from `kept_directory`. `root_key` replaces the
/// kept root key file, and `new_admin` the configured admin.
pub(super) fn prepare(
    args: &Request<'_>,
    kept_directory: &Path,
    directory: &str,
    root_key: Option<&SecretString>,
    new_admin: Option<&ApiKey>,
    notify: fn(Notice),
) -> Result<Prepared, DeploymentError> {
    let configs = NodeConfig::read_all(kept_directory)?;
    let former_nodes: Vec<_> = configs
        .iter()
        .map(NodeConfig::node)
        .collect::<Result<_, _>>()?;
    let nodes = layout::plan_like(&args.layout, directory, &former_nodes)
        .map_err(|message| DeploymentError::usage(COMMAND, message))?;

    // Whether the name or the address of any node has changed.
    let has_moved = !nodes
        .iter()
        .map(|node| (&node.name, node.url()))
        .eq(former_nodes.iter().map(|node| (&node.name, node.url())));

    let mut new_directory = NewDirectory {
        kept: kept_directory,
        lost_hosts: lost_hosts(&former_nodes, &nodes),
        authority: trusted_authority(kept_directory)?,
        trusted: read_certificates(&kept_directory.join(SERVER_CERTIFICATES))?,
        snapshot: chosen_snapshot(args, &configs, notify)?,
        files: BTreeMap::new(),
        warnings: Vec::new(),
        notify,
    };

    let member_names = retained_member_names(&nodes, &configs, has_moved);
    let mut has_postponed_settings = false;
    for (index, node) in nodes.iter().enumerate() {
        let model_index = model_index(node, index, &former_nodes);
        let former = &former_nodes[model_index];
        let mut config = configs[model_index].clone();

        new_directory.add_root_key(&mut config, node, root_key)?;
        new_directory.add_key_pair(&mut config, former, node)?;
        move_data(&mut config, former, node)?;
        match args.audit {
            Some(true) => ensure_audit_file(&mut config, node)?,
            Some(false) => config.comment_out("audit", "# ")?,
            None => {}
        }
        new_directory.add_named_files(&mut config, former, node)?;

        if has_moved {
            move_addresses(&mut config, node, &nodes)?;
        }
        config.retain_members(|name| member_names.iter().any(|member| member == name))?;
        allow_empty_start(&mut config)?;
        if let Some(admin) = new_admin {
            config.set("admin.identity", admin.identity().as_str())?;
        }

        has_postponed_settings |= config.text.expose().contains(POSTPONED_PREFIX);
        new_directory.add_text(node, CONFIG_FILE, config.text.expose());
    }

    new_directory.warn_of_changes(&configs, &former_nodes, &nodes);
    new_directory.warn_of_outdated_settings(&configs)?;
    new_directory
        .warnings
        .extend(running_node_warning(&former_nodes));
    new_directory.check_kept_files(&configs, root_key.is_some());
    new_directory.add_admin_files(&configs[0], new_admin, admin_environment(&nodes, directory))?;
    let kept_inventory = kept_directory.join(INVENTORY_FILE);
    let kept_inventory = files::exists(&kept_inventory)?.then(|| files::read_text(&kept_inventory));
    if let Some(text) = args.inventory(&nodes, kept_inventory.transpose()?, has_moved)? {
        let content = SecretBytes::new(text.expose().into());
        new_directory.files.insert(INVENTORY_FILE.into(), content);
    }
    let snapshot = new_directory.write(Path::new(directory), &nodes)?;

    Ok(Prepared {
        nodes,
        has_postponed_settings,
        snapshot,
    })
}

/// Returns the names that stay in `cluster.members`: the folder names of the new `nodes`. If the
/// cluster has not moved, the kept `configs` keep their `cluster.name`, which may differ from the
/// folder's name, so those names stay too.
fn retained_member_names(
    nodes: &[PlannedNode],
    configs: &[NodeConfig],
    has_moved: bool,
) -> Vec<String> {
    let mut names: Vec<_> = nodes.iter().map(|node| node.name.clone()).collect();
    if !has_moved {
        names.extend(
            configs
                .iter()
                .filter_map(|config| config.get("cluster.name")),
        );
    }
    names
}

/// Returns a warning if one of the `former_nodes` accepts a connection within a second.
fn running_node_warning(former_nodes: &[PlannedNode]) -> Option<String> {
    let (sender, receiver) = mpsc::channel();
    for node in former_nodes {
        let (sender, address) = (sender.clone(), node.address(node.port));
        // The thread may outlast the wait, because a lookup has no time limit.
        thread::spawn(move || TcpStream::connect(&address).is_ok() && sender.send(address).is_ok());
    }
    drop(sender);

    let address = receiver.recv_timeout(Duration::from_secs(1)).ok()?;
    Some(format!(
        "a server responds at {address}, so the former cluster may still run. Stop it for good \
         before the restore, or two clusters will have one ID"
    ))
}

/// Returns the hosts of the `former_nodes` on which none of the new `nodes` runs.
fn lost_hosts(former_nodes: &[PlannedNode], nodes: &[PlannedNode]) -> Vec<String> {
    let is_reused = |host: &str| nodes.iter().any(|node| node.host == host);
    former_nodes
        .iter()
        .filter(|former| !is_reused(&former.host))
        .map(|former| former.host.clone())
        .collect()
}

/// Returns the index of the former node whose configuration the new `node` at `index` gets: that of
/// the former service on the same host. Without one, the former nodes are used in turn.
fn model_index(node: &PlannedNode, index: usize, former_nodes: &[PlannedNode]) -> usize {
    former_nodes
        .iter()
        .position(|former| former.home.is_none() && former.host == node.host)
        .unwrap_or(index % former_nodes.len())
}

/// Replaces the section `audit` with one that names a log file, unless it names one already.
fn ensure_audit_file(config: &mut NodeConfig, node: &PlannedNode) -> Result<(), DeploymentError> {
    if config.get("audit.file.path").is_none() {
        config.comment_out("audit", "# ")?;
        config.text =
            SecretString::new([config.text.expose(), "\n", &node.audit_section()].concat());
    }
    Ok(())
}

/// Comments out the settings that conflict with the empty cluster which a restore needs.
fn allow_empty_start(config: &mut NodeConfig) -> Result<(), DeploymentError> {
    // A node with a `cluster.id` refuses to start empty.
    config.comment_out("cluster.id", "# ")?;
    // A site needs `cluster.id`, which the new cluster gets only from the snapshot.
    config.comment_out("cluster.site", "# ")?;
    // These sections make a node create keys at its start. The operator removes the comment prefix
    // after the restore.
    config.comment_out("keys", POSTPONED_PREFIX)?;
    config.comment_out("aws_kms", POSTPONED_PREFIX)?;
    Ok(())
}

fn chosen_snapshot(
    args: &Request<'_>,
    configs: &[NodeConfig],
    notify: fn(Notice),
) -> Result<Option<ChosenSnapshot>, DeploymentError> {
    let kept_id = settings::cluster_id_of(configs);
    args.snapshot
        .map(|path| ChosenSnapshot::new(path, kept_id.as_deref(), notify))
        .transpose()
}

/// Records in the new directory `root` that its `nodes` wait for a restore, of the `planned` file
/// if there is one.
pub(super) fn await_restore(
    root: &Path,
    nodes: &[PlannedNode],
    planned: Option<PlannedRestore>,
) -> Result<(), DeploymentError> {
    Deployed::edit(root, |deployed| {
        // The flag is for the Ansible playbooks, which deploy only services.
        deployed.awaits_restore = nodes[0].home.is_none();
        deployed.restore = planned;
    })
}

/// Returns the path at which `node` finds the `file` of its directory.
fn installed_path(node: &PlannedNode, file: &str) -> String {
    format!("{}/{file}", node.home.as_deref().unwrap_or(SERVICE_HOME))
}

/// Sets the paths of the data, the snapshots and the audit log of `node`. If both the `former` node
/// and the new one run as a service, the paths stay.
fn move_data(
    config: &mut NodeConfig,
    former: &PlannedNode,
    node: &PlannedNode,
) -> Result<(), DeploymentError> {
    for (setting, local_name, service_path) in [
        ("cluster.path", "data", "/var/lib/kes/data"),
        (
            "cluster.snapshots.directory",
            "snapshots",
            "/var/backups/kes",
        ),
        ("audit.file.path", "audit.jsonl", "/var/log/kes/audit.jsonl"),
    ] {
        let Some(path) = config.get(setting) else {
            continue;
        };

        match (&former.home, &node.home) {
            (None, None) => {}
            // Snapshots on another disk stay there.
            (Some(home), Some(_)) if local_name == "snapshots" && !path.starts_with(home) => {}
            (_, Some(_)) => config.set(setting, &installed_path(node, local_name))?,
            (Some(_), None) => config.set(setting, service_path)?,
        }
    }
    Ok(())
}

/// Sets the addresses of `node` and of all `members` in `config`. Comments out `cluster.routes`,
/// which redirects connections to the former addresses.
fn move_addresses(
    config: &mut NodeConfig,
    node: &PlannedNode,
    members: &[PlannedNode],
) -> Result<(), DeploymentError> {
    config.set_addresses(node)?;
    for member in members {
        // A node listens for other nodes one port above that for clients.
        config.set(
            &format!("cluster.members.{}", member.name),
            &member.address(member.port + 1),
        )?;
    }
    config.comment_out("cluster.routes", "# ")
}

/// The content of the new directory, before it is written.
struct NewDirectory<'a> {
    kept: &'a Path,
    /// The former hosts that have no node anymore. The operator may point their DNS names at any
    /// new node, so each new certificate includes these names.
    lost_hosts: Vec<String>,
    authority: Option<Authority>,
    /// The certificates for the new `servers.crt`, starting with those of the kept one.
    trusted: Vec<Certificate>,
    snapshot: Option<ChosenSnapshot>,
    /// Contents by their path in the directory.
    files: BTreeMap<PathBuf, SecretBytes>,
    /// Warnings that apply only once the directory is written.
    warnings: Vec<String>,
    notify: fn(Notice),
}

impl NewDirectory<'_> {
    fn add_text(&mut self, node: &PlannedNode, file: &str, text: &str) {
        self.files.insert(
            Path::new(&node.name).join(file),
            SecretBytes::new(text.into()),
        );
    }

    /// Adds the root key file of `node`, which is `given_key` or else the kept one, and names it in
    /// `config`. If a snapshot was chosen, the file must open it, and gets the former keys that it
    /// needs.
    fn add_root_key(
        &mut self,
        config: &mut NodeConfig,
        node: &PlannedNode,
        given_key: Option<&SecretString>,
    ) -> Result<(), DeploymentError> {
        let key_file = match given_key {
            Some(given_key) => Some((ROOT_KEY_FILE.to_owned(), given_key.clone())),
            None => root_keys::of_node(config)?,
        };

        let (file, content) = match (key_file, &mut self.snapshot) {
            (Some((file, content)), Some(snapshot)) => {
                (file, snapshot.fit(&content, Some(self.kept))?)
            }
            (Some(key_file), None) => key_file,
            (None, Some(_)) => {
                return Err(refused(
                    "'--snapshot' needs a root key file; name it in '--root-key'",
                ));
            }
            // The configuration has the key itself, or names a variable.
            (None, None) => return Ok(()),
        };
        self.add_text(node, &file, content.expose());
        config.set("cluster.root_key.file", &installed_path(node, &file))?;
        config.comment_out("cluster.root_key.value", "# ")
    }

    /// Gives `node` a certificate that the clients trust, if that is possible. It keeps the names
    /// of the `former` node.
    fn add_key_pair(
        &mut self,
        config: &mut NodeConfig,
        former: &PlannedNode,
        node: &PlannedNode,
    ) -> Result<(), DeploymentError> {
        let PlannedNode { name, host, .. } = node;
        if config.get("tls.cert") != Some(installed_path(former, CERTIFICATE_FILE)) {
            self.warnings.push(format!(
                "{name} keeps your own 'tls.cert', which must exist and be valid for {host}"
            ));
            return Ok(());
        }

        let (key, chain) = self.keep_or_issue_key_pair(config, node)?;

        // No trusted certificate verifies the chain, so add the node's own to the new
        // `servers.crt`.
        if !verifies(&self.trusted, &chain, Some(host)) {
            self.trusted.push(chain[0].clone());
            self.warnings.push(format!(
                "clients will reject {name}, because the kept directory can provide no trusted \
                 certificate for {host}. Give them the new {SERVER_CERTIFICATES}, or install a \
                 certificate of your own CA"
            ));
        }

        self.add_text(node, KEY_FILE, key.expose());
        self.add_text(node, CERTIFICATE_FILE, &encode_certificates(&chain));
        config.set("tls.key", &installed_path(node, KEY_FILE))?;
        config.set("tls.cert", &installed_path(node, CERTIFICATE_FILE))
    }

    /// Returns the private key and the certificate chain for `node`. The former certificate is in
    /// the folder of `config`, and the first matching case applies:
    ///
    /// 1. The [authority](crate::directory::certificates) has signed the former certificate: it
    ///    signs a new one.
    /// 2. Clients accept the former certificate for the new host: the former key pair is kept.
    /// 3. The former certificate is from the operator's CA, or there is no authority: the node gets
    ///    a self-signed certificate.
    /// 4. Otherwise, the authority signs a new certificate, with a warning.
    fn keep_or_issue_key_pair(
        &mut self,
        config: &NodeConfig,
        node: &PlannedNode,
    ) -> Result<(SecretString, Vec<Certificate>), DeploymentError> {
        let PlannedNode { name, host, .. } = node;
        let former_chain = read_certificates(&config.directory.join(CERTIFICATE_FILE))?;
        let former_certificate = &former_chain[0];

        // The directory's authority must not replace a certificate from the operator's own CA.
        let is_from_operator_ca =
            !has_keswick_issuer(former_certificate) && !self.trusted.contains(former_certificate);
        let signer = if is_from_operator_ca {
            None
        } else {
            self.authority.as_ref()
        };

        // Clients are known to trust the authority only if it has signed the former certificate.
        // Otherwise, prefer the former key pair, provided that it is valid for the new host.
        let is_signed_by_authority =
            signer.is_some_and(|authority| is_signed_by(authority, former_certificate));
        if !is_signed_by_authority {
            if verifies(&self.trusted, &former_chain, Some(host)) {
                let key = files::read_text(&config.directory.join(KEY_FILE))?;
                return Ok((key, former_chain));
            }
            if signer.is_some() {
                self.warnings.push(format!(
                    "{name} switches to the new authority, so all clients need the current \
                     {SERVER_CERTIFICATES}"
                ));
            }
        }

        let former_names = ServerNames::of(former_certificate)?;
        let hosts = self.lost_hosts.iter().chain([host]);
        let names = hosts.fold(former_names, |names, host| names.with(host));
        with_warnings(self.notify, |warnings| {
            new_key_pair(signer, &names, warnings)
        })
    }

    /// Copies the other kept files that `config` names, such as join secrets, and adjusts their
    /// paths.
    fn add_named_files(
        &mut self,
        config: &mut NodeConfig,
        former: &PlannedNode,
        node: &PlannedNode,
    ) -> Result<(), DeploymentError> {
        let home = Path::new(former.home.as_deref().unwrap_or(SERVICE_HOME));
        // Nodes on one machine may share files beside their directories.
        let shared_folder = if former.home.is_some() {
            home.parent()
        } else {
            None
        };

        for (_, path) in config.named_files()? {
            let file = path.file_name().unwrap_or_default().to_string_lossy();
            let source = match path.parent() {
                Some(folder) if folder == home => config.directory.join(&*file),
                folder if folder == shared_folder => self.kept.join(&*file),
                _ => continue,
            };

            // Never copy the private key of an authority into a node's folder.
            if source.is_file() && !file.ends_with(AUTHORITY_FILE) {
                let target = Path::new(&node.name).join(&*file);
                // Keep a file that an earlier step has added, such as a new key pair.
                self.files.entry(target).or_insert(files::read(&source)?);
                config.replace_path(&path.to_string_lossy(), &installed_path(node, &file));
            }
        }
        Ok(())
    }

    /// Warns if a former address has no node anymore, or if the kept `configs` had sites.
    fn warn_of_changes(
        &mut self,
        configs: &[NodeConfig],
        former_nodes: &[PlannedNode],
        nodes: &[PlannedNode],
    ) {
        let is_url_kept =
            |former: &PlannedNode| nodes.iter().any(|node| node.url() == former.url());
        if !former_nodes.iter().all(is_url_kept) {
            self.warnings.push(
                "the nodes have other addresses: point the former names at them, or update each \
                 client after the restore ('kes access grant APPLICATION')"
                    .to_owned(),
            );
        }

        let has_site = |config: &NodeConfig| config.get("cluster.site").is_some();
        if configs.iter().any(has_site) {
            self.warnings.push(
                "'cluster.site' was commented out, and all nodes will be voters; see 'Restore both \
                 sites' in deploy/two-sites.md"
                    .to_owned(),
            );
        }
    }

    /// Warns if the backup folder records other settings than the kept `configs` have.
    fn warn_of_outdated_settings(&mut self, configs: &[NodeConfig]) -> Result<(), DeploymentError> {
        let Some(snapshot) = &self.snapshot else {
            return Ok(());
        };
        let difference = with_warnings(self.notify, |warnings| {
            settings::differences(&snapshot.path, self.kept, configs, warnings)
        })?;
        if let Some(difference) = difference {
            self.warnings.push(format!(
                "{difference}. Use a later copy, or correct the new directory"
            ));
        }
        Ok(())
    }

    /// Warns of kept snapshots, which the new cluster will not see, and of root keys that differ
    /// and are not replaced.
    fn check_kept_files(&mut self, configs: &[NodeConfig], replaces_root_key: bool) {
        let has_snapshots = |config: &NodeConfig| {
            fs::read_dir(config.directory.join("snapshots"))
                .is_ok_and(|mut files| files.next().is_some())
        };
        if configs.iter().any(has_snapshots) {
            self.warnings.push(format!(
                "{} has snapshots, which were not copied. Restore the newest one that you have",
                self.kept.join("*/snapshots").display()
            ));
        }

        let keys = configs
            .iter()
            .filter_map(|config| files::read(&config.directory.join(ROOT_KEY_FILE)).ok())
            .collect::<Vec<_>>();
        if !replaces_root_key
            && keys
                .windows(2)
                .any(|pair| pair[0].expose() != pair[1].expose())
        {
            self.warnings.push(format!(
                "the kept files {ROOT_KEY_FILE} differ. All nodes need the root key of the \
                 snapshot: copy the right file to each"
            ));
        }
    }

    /// Copies the keys of the admin and of the authorities, and the files of the recovery key. Adds
    /// `admin.env` and `servers.crt`. Warns if the kept admin's key doesn't match `config`.
    fn add_admin_files(
        &mut self,
        config: &NodeConfig,
        new_admin: Option<&ApiKey>,
        environment: String,
    ) -> Result<(), DeploymentError> {
        for file in [
            ADMIN_KEY_FILE,
            AUTHORITY_FILE,
            NEXT_AUTHORITY_FILE,
            recovery::KEY_FILE,
            recovery::RECORD_FILE,
        ] {
            if files::exists(&self.kept.join(file))? {
                self.files
                    .insert(file.into(), files::read(&self.kept.join(file))?);
            }
        }

        let admin = read_api_key(&self.kept.join(ADMIN_KEY_FILE)).ok();
        if let Some(key) = new_admin {
            let line = SecretBytes::new(api_key_line(key).expose().into());
            self.files.insert(ADMIN_KEY_FILE.into(), line);
        } else if admin.map(|key| key.identity().to_string()) != config.admin() {
            self.warnings.push(format!(
                "{ADMIN_KEY_FILE} is missing, or does not match 'admin.identity'. Copy the admin's \
                 key there, or see 'A lost admin key' in use/access.md"
            ));
        }

        for (file, text) in [
            (ADMIN_ENVIRONMENT, environment),
            (SERVER_CERTIFICATES, encode_certificates(&self.trusted)),
        ] {
            self.files
                .insert(file.into(), SecretBytes::new(text.into_bytes()));
        }
        Ok(())
    }

    /// Writes the directory. Returns the path of the snapshot that it has recorded, if any.
    fn write(self, root: &Path, nodes: &[PlannedNode]) -> Result<Option<PathBuf>, DeploymentError> {
        let restore = match &self.snapshot {
            Some(snapshot) => snapshot.plan(self.notify)?,
            None => None,
        };
        let snapshot_path = restore.as_ref().map(|restore| restore.file.clone());

        let paths = self
            .files
            .keys()
            .map(|file| root.join(file))
            .collect::<Vec<_>>();
        let git_ignore = files::missing_git_ignore(root);
        let contents = paths
            .iter()
            .map(PathBuf::as_path)
            .zip(self.files.values().map(SecretBytes::expose))
            .chain(
                git_ignore
                    .iter()
                    .map(|(path, text)| (&**path, text.expose().as_bytes())),
            )
            .collect::<Vec<_>>();
        files::create_tree_of_bytes(&directories(root, nodes), &contents)?;
        make_certificates_public(root);

        // Copy the archive of former root keys, which older snapshots may need.
        for (_, file) in root_key_archive::read(self.kept) {
            root_key_archive::add(root, &file)?;
        }
        await_restore(root, nodes, restore)?;
        warn_all(self.notify, inventory::update(root, None));
        warn_all(self.notify, self.warnings);
        Ok(snapshot_path)
    }
}
