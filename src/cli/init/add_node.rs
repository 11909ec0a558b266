//! `kes cluster add`: extends a directory of `kes init` by a node, and adds that node to the
//! running cluster.
//!
//! Every step can be repeated. Existing secrets are never replaced.

use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::name::is_valid_name;
use keswick_base::secret::SecretString;
use keswick_client::{Client, ClientError};
use keswick_config::cluster::SnapshotPlace;
use keswick_config::{self as config, ClusterConfig, SharedSecretLocation, TlsConfig, edit};
use keswick_crypto::tls::authority::{Authority, has_keswick_issuer};
use keswick_wire::cluster::JoinRequest;

use super::args::AddArgs;
use super::certificates::{
    CERTIFICATE_FILE, KEY_FILE, add_trusted, encode_certificates, is_signed_by, names_for,
    new_key_pair, read_certificates, trusted_authority,
};
use super::layout::{PORT_STEP, PlannedNode, check_host};
use super::node_config::NodeConfig;
use super::{CONFIG_FILE, node_directories, start_command};
use crate::args::ConnectionFlags;
use crate::args::positional::Arguments;
use crate::environment_file::{SERVER_CERTIFICATES, with_server};
use crate::failure::{Failure, OrFailure};
use crate::init::root_key_report;
use crate::terminal::output::{Output, print_labeled_error, quote, shell_word};
use crate::wait::{NotYet, check_not_blocked, wait_until};
use crate::{connect, files};

/// Time that the operator has to install and start the node.
const START_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Time for which the addition of a running node is retried.
const JOIN_TIMEOUT: Duration = Duration::from_secs(150);

/// Runs `kes cluster add`. Returns the client of the cluster, or `None` with `--files-only`.
pub(crate) async fn run(args: &AddArgs) -> Result<Option<Client>, Failure> {
    let mut arguments = Arguments::new("kes cluster add", &args.rest);
    let name = arguments.required("node name")?;
    arguments.finish()?;
    if !is_valid_name(name) {
        return Err(arguments.usage(format!("{} is not a valid name for a node", quote(name))));
    }

    let nodes: Vec<_> = node_directories(&args.directory)?
        .into_iter()
        .map(ExistingNode::read)
        .collect::<Result<_, _>>()?;
    let existing = nodes.iter().find(|node| node.directory.ends_with(name));
    let node = plan(name, args.host.as_deref(), existing, &nodes)
        .map_err(|message| arguments.usage(message))?;
    if let Some(site) = &args.site {
        check_site(site, existing, &nodes[0]).map_err(|message| arguments.usage(message))?;
    }

    let request = JoinRequest {
        name: existing.map_or(name, |node| &node.cluster.name).to_owned(),
        address: existing.map_or_else(
            || node.address(node.port + 1),
            |node| node.cluster.advertise.clone(),
        ),
        learner: args.learner,
    };

    let client = match args.files_only {
        true => None,
        false => Some(connect::connect(&args.connection)?.client),
    };
    let root_key = match &client {
        Some(client) => Some(check_cluster(client, &request, &nodes).await?),
        None => None,
    };

    // Prepare all changes first, so that a configuration that can't be edited leaves nothing
    // half-done.
    let add_member = |other: &ExistingNode| {
        other.set(
            other.text.expose(),
            &["cluster", "members"],
            &request.name,
            &request.address,
        )
    };
    let configs: Vec<_> = nodes.iter().map(add_member).collect::<Result<_, _>>()?;

    let home = args.directory.join(name);
    if existing.is_none() {
        let authority = trusted_authority(&args.directory)?;
        let config = match &args.site {
            Some(site) => nodes[0].set(configs[0].expose(), &["cluster"], "site", site)?,
            None => configs[0].clone(),
        };
        write_node(&node, &home, &nodes[0], config.expose(), authority.as_ref())?;
    }

    for (other, config) in nodes
        .iter()
        .zip(&configs)
        .filter(|(other, new)| other.text.expose() != new.expose())
    {
        files::rewrite(&other.directory.join(CONFIG_FILE), config.expose())?;
    }
    let needs_trust = announce_to_clients(&args.directory, &home, &node)?;

    let text = files::read_text(&home.join(CONFIG_FILE))?;
    root_key_report::print(
        &[NodeConfig {
            directory: home,
            text,
        }],
        root_key.as_deref(),
    );

    let output = Output::detect();
    let directory = shell_word(args.directory.to_string_lossy().trim_end_matches('/'));
    let start = start_command(&node, &directory);
    output.print(&format!(
        "The files of {name} are in {directory}/{name}. Start the node, unless it runs:\n\n\
         {start}\n"
    ))?;

    let Some(client) = client else {
        output.print("Then repeat this command without '--files-only'.\n")?;
        return Ok(None);
    };

    join_when_running(&client, &node, &request).await?;

    let trust = needs_trust.then(|| {
        format!("Clients reject the node until they have the new {SERVER_CERTIFICATES}.\n")
    });
    let members = node.home.as_ref().map_or(
        "Add the node to 'cluster.members' on the other machines.\n",
        |_| "",
    );
    let others = format!(
        "Applications do not know the node yet. After that, run 'kes access grant APPLICATION' for \
         each, and restart it.\n{}{members}",
        trust.unwrap_or_default()
    );
    output.print(&format!(
        "Added {name}. To use it too, load the new list of servers: . {directory}/admin.env\n\
         {others}"
    ))?;
    Ok(Some(client))
}

/// A node that has a configuration in the directory.
struct ExistingNode {
    directory: PathBuf,
    /// Content of the configuration file.
    text: SecretString,
    /// Port for clients.
    port: u16,
    tls: TlsConfig,
    cluster: ClusterConfig,
    token_secrets: Vec<PathBuf>,
}

impl ExistingNode {
    fn read(directory: PathBuf) -> Result<Self, Failure> {
        let path = directory.join(CONFIG_FILE);
        let refused = |problem: &str| Failure::Refused(format!("{}: {problem}", path.display()));
        let config = config::load(&path).map_err(|error| refused(&error.to_string()))?;

        let port = config
            .address
            .as_deref()
            .and_then(|address| address.rsplit_once(':')?.1.parse().ok());
        Ok(Self {
            text: files::read_text(&path)?,
            port: port
                .filter(|port| *port < u16::MAX - PORT_STEP)
                .ok_or_else(|| refused("'address' has no usable port"))?,
            cluster: config
                .cluster
                .ok_or_else(|| refused("there is no section 'cluster'"))?,
            tls: config.tls,
            token_secrets: config
                .transit
                .map(|transit| transit.token_secrets)
                .unwrap_or_default(),
            directory,
        })
    }

    /// Returns the node's directory as its configuration spells it, or `None` if the node has its
    /// data elsewhere.
    fn home(&self) -> Option<&Path> {
        let home = self.cluster.path.parent()?;
        (home.canonicalize().ok()? == self.directory.canonicalize().ok()?).then_some(home)
    }

    /// Returns whether the node runs on this machine, with the key pair that `authority` has put
    /// into its directory.
    fn uses(&self, authority: &Authority) -> bool {
        self.home().is_some_and(|home| {
            self.tls.key == home.join(KEY_FILE) && self.tls.cert == home.join(CERTIFICATE_FILE)
        }) && read_certificates(&self.tls.cert)
            .is_ok_and(|chain| is_signed_by(authority, &chain[0]))
    }

    fn host(&self) -> &str {
        let advertise = &self.cluster.advertise;
        advertise
            .rsplit_once(':')
            .map_or("", |(host, _)| host)
            .trim_matches(['[', ']'])
    }

    /// Changes a setting in `text`, which is derived from this node's configuration.
    fn set(
        &self,
        text: &str,
        section: &[&str],
        key: &str,
        value: &str,
    ) -> Result<SecretString, Failure> {
        let path = self.directory.join(CONFIG_FILE);
        edit::set(text, section, key, value)
            .map_err(|error| Failure::Refused(format!("{}: {error}", path.display())))
    }
}

/// Returns the host, port and directory of the node `name`, or the message of a usage error.
fn plan(
    name: &str,
    host: Option<&str>,
    existing: Option<&ExistingNode>,
    nodes: &[ExistingNode],
) -> Result<PlannedNode, String> {
    let model = existing.unwrap_or(&nodes[0]);
    let home = model
        .home()
        .map(|home| home.with_file_name(name).to_string_lossy().into_owned());

    let (host, port) = match (existing, host, &home) {
        (Some(node), Some(host), _) if !host.eq_ignore_ascii_case(node.host()) => {
            return Err(format!(
                "the directory already has {name}, on host {}",
                quote(node.host())
            ));
        }
        (Some(node), ..) => (node.host(), node.port),
        _ if nodes.iter().any(|node| node.cluster.name == name) => {
            return Err(format!("another node in the directory has the name {name}"));
        }
        (None, None, Some(_)) => (
            model.host(),
            nodes.iter().map(|node| node.port).fold(0, u16::max) + PORT_STEP,
        ),
        (None, Some(_), Some(_)) => {
            return Err(
                "the nodes of this directory run on one machine, so '--host' cannot be used"
                    .to_owned(),
            );
        }
        (None, None, None) => {
            return Err(format!(
                "no host specified; use '--host', because the data of {} ({}) is not in its \
                 directory",
                model.cluster.name,
                model.cluster.path.display()
            ));
        }
        (None, Some(host), None) => {
            check_host(host)?;
            if let Some(other) = nodes
                .iter()
                .find(|node| node.host().eq_ignore_ascii_case(host))
            {
                return Err(format!(
                    "host {} already has {}",
                    quote(host),
                    other.cluster.name
                ));
            }
            (host, model.port)
        }
    };

    Ok(PlannedNode {
        name: name.to_owned(),
        host: host.to_owned(),
        port,
        home,
    })
}

/// Checks that the node can get `site`. Unless it is an `existing` one, its configuration is
/// derived from `model`.
fn check_site(
    site: &str,
    existing: Option<&ExistingNode>,
    model: &ExistingNode,
) -> Result<(), String> {
    match existing {
        _ if !is_valid_name(site) => Err(format!("{} is not a valid name for a site", quote(site))),
        Some(node) if node.cluster.site != site => Err(format!(
            "the directory already has {}; set 'cluster.site' in its configuration",
            node.cluster.name
        )),
        None if model.cluster.site.is_empty() => Err(format!(
            "{} has no 'cluster.site'; give the existing nodes their site first, as in \
             deploy/two-sites.md",
            model.directory.join(CONFIG_FILE).display()
        )),
        _ => Ok(()),
    }
}

/// Checks that `client` reaches the cluster of the `nodes`, and that `request` would not move one
/// of its members. Returns the ID of the cluster's root key.
async fn check_cluster(
    client: &Client,
    request: &JoinRequest,
    nodes: &[ExistingNode],
) -> Result<String, Failure> {
    let status = client
        .cluster_status()
        .await
        .or_failure("failed to get the members of the cluster: ")?;

    let is_member = |node: &ExistingNode| {
        status
            .members
            .iter()
            .any(|member| member.address == node.cluster.advertise)
    };

    for member in status
        .members
        .iter()
        .filter(|member| member.site.is_empty())
    {
        if nodes
            .iter()
            .any(|node| node.cluster.name == member.name && !node.cluster.site.is_empty())
        {
            print_labeled_error(
                "WARNING:",
                &format!(
                    "the cluster does not know the site of {} yet; that needs a restart with its \
                     'cluster.site'",
                    member.name
                ),
            );
        }
    }

    let namesake = status
        .members
        .iter()
        .find(|member| member.name == request.name && member.address != request.address);
    let problem = match namesake {
        _ if !nodes.iter().any(is_member) => {
            "no node of the directory is a member of the contacted cluster".to_owned()
        }
        Some(member) => format!(
            "the cluster already has a member {} at {}",
            quote(&member.name),
            member.address
        ),
        None => return Ok(status.root_key.key_id),
    };
    Err(Failure::Refused(format!("{problem}; nothing was changed")))
}

/// Creates the directory `home` of the new `node`, from the files of `model` and from its
/// configuration `config`.
fn write_node(
    node: &PlannedNode,
    home: &Path,
    model: &ExistingNode,
    config: &str,
    authority: Option<&Authority>,
) -> Result<(), Failure> {
    let mut config = SecretString::new(config.to_owned());
    let mut directories = vec![home.to_owned()];
    if let (Some(old), Some(new)) = (model.home(), &node.home) {
        let snapshots = model.cluster.snapshots.iter();
        directories.extend(snapshots.filter_map(|schedule| match &schedule.place {
            SnapshotPlace::Directory(path) => Some(home.join(path.strip_prefix(old).ok()?)),
            SnapshotPlace::Bucket(..) => None,
        }));

        let escaped = |path: &str| quote(&format!("{path}/")).trim_matches('"').to_owned();
        config = SecretString::new(
            config
                .expose()
                .replace(&escaped(&old.to_string_lossy()), &escaped(new)),
        );
        let data = Path::new(new).join(model.cluster.path.file_name().unwrap_or_default());
        config = model.set(
            config.expose(),
            &["cluster"],
            "path",
            &data.to_string_lossy(),
        )?;
    }

    let mut config = NodeConfig {
        directory: model.directory.clone(),
        text: config,
    };
    config.set_addresses(node)?;
    if node.home.is_some() && config.get("audit.file.path").is_some() {
        config.set("audit.file.path", &node.audit_log())?;
    }

    let mut contents = Vec::new();
    let sources = [
        Some(&model.cluster.root_keys),
        model.cluster.join_secrets.as_ref(),
    ];
    let mut copied =
        Vec::from_iter(
            sources
                .into_iter()
                .flatten()
                .filter_map(|source| match &source.place {
                    SharedSecretLocation::File(path) => Some(path),
                    SharedSecretLocation::Value(_) => None,
                }),
        );

    if node.home.is_some() && !authority.is_some_and(|authority| model.uses(authority)) {
        // Without an authority, the nodes on one machine share a certificate, so that clients need
        // no new one.
        copied.extend([&model.tls.key, &model.tls.cert]);
    } else {
        let (key, chain) = new_key_pair(authority, &names_for(&node.host))?;
        contents.push((home.join(KEY_FILE), key));
        contents.push((
            home.join(CERTIFICATE_FILE),
            SecretString::new(encode_certificates(&chain)),
        ));
    }

    for path in &model.token_secrets {
        if model.home().is_some()
            || model
                .directory
                .join(path.file_name().unwrap_or_default())
                .is_file()
        {
            copied.push(path);
        } else {
            print_labeled_error(
                "WARNING:",
                &format!(
                    "copy {} from another node: all need the same token secrets",
                    path.display()
                ),
            );
        }
    }

    copied.dedup();
    // A node on this machine shares the files that are outside of the model's directory.
    copied.retain(|path| model.home().is_none_or(|home| path.parent() == Some(home)));
    for name in copied.iter().filter_map(|path| path.file_name()) {
        contents.push((
            home.join(name),
            files::read_text(&model.directory.join(name))?,
        ));
    }

    // Write the configuration last, because it marks the directory as complete.
    contents.push((home.join(CONFIG_FILE), config.text));
    Ok(files::create_tree(&directories, &contents)?)
}

/// Adds the certificate and the URL of `node` to the files for clients in `directory`. Returns
/// whether clients need that certificate, because no authority of this program has signed it.
fn announce_to_clients(directory: &Path, home: &Path, node: &PlannedNode) -> Result<bool, Failure> {
    let mut needs_trust = false;
    if node.home.is_none() {
        let chain = read_certificates(&home.join(CERTIFICATE_FILE))?;
        needs_trust = !has_keswick_issuer(&chain[0]);
        for certificate in chain.iter().filter(|_| needs_trust) {
            add_trusted(directory, certificate)?;
        }
    }

    let path = directory.join("admin.env");
    let old = files::read_text(&path)?;
    match with_server(old.expose(), &node.url()).map(SecretString::new) {
        Some(new) if new.expose() == old.expose() => {}
        Some(new) => files::rewrite(&path, new.expose())?,
        None => print_labeled_error(
            "WARNING:",
            &format!("add {} to KES_SERVER in {}", node.url(), path.display()),
        ),
    }

    Ok(needs_trust)
}

/// Waits until `node` responds to clients, and then adds it to the cluster of `client`.
async fn join_when_running(
    client: &Client,
    node: &PlannedNode,
    request: &JoinRequest,
) -> Result<(), Failure> {
    // Don't verify the certificate: any response counts, and the members authenticate the node when
    // they add it.
    let flags = ConnectionFlags {
        server: Some(node.url()),
        insecure: true,
    };
    let new_node = connect::connect_with_optional_credentials(&flags)?.client;

    let is_running = async || match new_node.live().await {
        Err(error @ ClientError::Connection { .. }) => Err(NotYet::from(error)),
        _ => check_not_blocked(&new_node).await,
    };
    wait_until(
        &format!("Waiting for {}", node.name),
        START_TIMEOUT,
        is_running,
    )
    .await?;

    let join = async || Ok(client.join_member(request).await?);
    let joined = wait_until("Adding the member", JOIN_TIMEOUT, join).await;
    joined.map_err(|error| {
        Failure::Refused(format!(
            "failed to add member {}: {error}",
            quote(&request.name)
        ))
    })
}
