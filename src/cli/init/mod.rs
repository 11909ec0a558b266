//! `kes init`: writes everything that a new cluster needs into one directory.

pub(super) mod args;
mod layout;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keswick_base::os::os_error;
use keswick_base::secret::SecretString;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::at_rest::RootKey;
use keswick_crypto::tls::certificate::{self, CertificateRequest};
use keswick_crypto::tls::pem;

use self::layout::PlannedNode;
use super::args::InitArgs;
use super::args::positional::Arguments;
use super::connect::{CERT_FILE, KEY_FILE};
use super::failure::Failure;
use super::files;
use super::identity::IdentityError;
use super::terminal::output::Output;
use crate::node::read_root_key_file;

const DEFAULT_DIRECTORY: &str = "kes-cluster";

/// Lifetime of the server certificates: ten years, because nothing renews them.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(3650 * 24 * 60 * 60);

/// Runs `kes init`.
pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    Output::detect().print(&initialize(args)?)
}

/// Writes the files, and returns the instructions for the user.
fn initialize(args: &InitArgs) -> Result<String, Failure> {
    let mut arguments = Arguments::new("kes init", &args.rest);
    let given = arguments.optional().unwrap_or(DEFAULT_DIRECTORY);
    arguments.finish()?;
    if given.parse::<u8>().is_ok() {
        let message =
            format!("use '--nodes {given}' for a number of nodes, or './{given}' for a directory");
        return Err(arguments.usage(message));
    }
    let root = std::path::absolute(given)
        .map_err(|error| file_failure("open", Path::new(given), &error))?;
    let directory = root
        .to_str()
        .filter(|path| !path.contains(char::is_control));
    let directory = directory
        .ok_or_else(|| arguments.usage("the path of the directory is not printable text"))?;
    let directory = directory.trim_end_matches('/');
    let nodes = layout::plan(args, directory).map_err(|message| arguments.usage(message))?;
    let has_files = match fs::read_dir(&root) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(file_failure("open", &root, &error)),
    };
    if has_files {
        return Err(Failure::Refused(format!(
            "'{given}' is not empty, and nothing was changed; for another cluster, run 'kes init <directory>'"
        )));
    }
    let root_key = match &args.root_key {
        Some(file) => read_root_key_file(file).map_err(|error| {
            Failure::Refused(error.to_string().replacen("--key", "--root-key", 1))
        })?,
        None => RootKey::generate().map_err(IdentityError::from)?,
    };

    let mut directories = Vec::from_iter((!root.is_dir()).then(|| root.clone()));
    for node in &nodes {
        directories.push(root.join(&node.name));
        directories.extend(
            node.home
                .iter()
                .map(|home| Path::new(home).join("snapshots")),
        );
    }
    write(&directories, &generate(&nodes, directory, &root_key)?)?;
    Ok(instructions(
        &nodes,
        &shell_word(given.trim_end_matches('/')),
    ))
}

/// Returns the path and content of each file.
fn generate(
    nodes: &[PlannedNode],
    directory: &str,
    root_key: &RootKey,
) -> Result<Vec<(PathBuf, SecretString)>, IdentityError> {
    let admin = ApiKey::generate()?;
    let (mut files, mut certificates) = (Vec::new(), String::new());
    let mut add = |name: &str, parts: &[&str]| {
        files.push((
            PathBuf::from(format!("{directory}/{name}")),
            SecretString::new(parts.concat()),
        ));
    };
    for node in nodes {
        let (name, (key, certificate)) = (&node.name, key_pair(&node.host)?);
        add(
            &format!("{name}/config.yml"),
            &[&node.config(nodes, &admin.identity())],
        );
        add(
            &format!("{name}/root.key"),
            &[root_key.to_text().expose(), "\n"],
        );
        add(&format!("{name}/server.key"), &[key.expose()]);
        add(&format!("{name}/server.crt"), &[&certificate]);
        certificates.push_str(&certificate);
    }
    add("servers.crt", &[&certificates]);
    add("admin.apikey", &[admin.to_text().expose(), "\n"]);
    add("admin.env", &[&admin_environment(nodes, directory)]);
    Ok(files)
}

/// Returns a private key and a self-signed certificate for `host` and for clients on the same machine, both as PEM.
fn key_pair(host: &str) -> Result<(SecretString, String), IdentityError> {
    let (mut dns, mut ips) = (
        vec!["localhost".to_owned()],
        vec![IpAddr::from(Ipv4Addr::LOCALHOST)],
    );
    match host.parse() {
        Ok(ip) => ips.push(ip),
        Err(_) => dns.push(host.to_owned()),
    }
    dns.dedup();
    ips.dedup();
    let request = CertificateRequest {
        common_name: None,
        dns: &dns,
        ips: &ips,
        not_after: CERTIFICATE_LIFETIME,
        server_auth: true,
    };
    let key = ApiKey::generate()?;
    let certificate = certificate::self_signed(&key, &request)?;
    Ok((
        pem::encode_private_key(key.to_pkcs8_der().expose()),
        pem::encode_certificate(&certificate),
    ))
}

/// Returns the shell commands that let `kes` act as the admin.
fn admin_environment(nodes: &[PlannedNode], directory: &str) -> String {
    let servers = shell_word(&Vec::from_iter(nodes.iter().map(PlannedNode::url)).join(","));
    let directory = shell_word(directory);
    let certificate_variables = [KEY_FILE, CERT_FILE].concat().join(" ");
    format!(
        "# Lets 'kes' act as the admin of this cluster. Load it with: . ./admin.env\n\
         unset MINIO_KES_SERVER MINIO_KES_API_KEY {certificate_variables}\n\
         export KES_SERVER={servers}\n\
         export KES_CA_FILE={directory}/servers.crt\n\
         export KES_API_KEY=\"$(cat {directory}/admin.apikey)\"\n"
    )
}

/// Creates all directories and files for their owner only, or none of them.
fn write(directories: &[PathBuf], contents: &[(PathBuf, SecretString)]) -> Result<(), Failure> {
    let [directory, rest @ ..] = directories else {
        let contents = contents
            .iter()
            .map(|(path, text)| (path.as_path(), text.expose().as_bytes()));
        return Ok(files::write_all_private(&Vec::from_iter(contents), false)
            .map_err(IdentityError::from)?);
    };
    let created = DirBuilder::new().mode(0o700).create(directory);
    created.map_err(|error| file_failure("mkdir", directory, &error))?;
    let synced = files::sync_parent(directory).map_err(|error| IdentityError::from(error).into());
    synced
        .and_then(|()| write(rest, contents))
        .inspect_err(|_| {
            // Ignore the error: the caller reports the one that caused the rollback.
            let _ = fs::remove_dir(directory);
        })
}

fn file_failure(operation: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::Refused(os_error::describe(operation, path, error))
}

/// Returns what was written, and the next commands. `directory` is quoted for a shell.
fn instructions(nodes: &[PlannedNode], directory: &str) -> String {
    let starts = nodes.iter().map(|PlannedNode { name, host, home, .. }| match home {
        Some(_) => format!("    kes server --config {directory}/{name}/config.yml\n"),
        None => format!(
            "    sudo install --backup=numbered -o kes -g kes -m 0600 {directory}/{name}/* /etc/kes/ && \
             sudo systemctl enable --now kes   # on {host}\n"
        ),
    });
    let place = match nodes.iter().any(|node| node.home.is_some()) {
        true => "in a terminal of its own",
        false => "on its machine, with the package and a copy of the node's directory",
    };
    format!(
        "Created {directory}. Keep these two files secret, and copy them to a safe place:\n\n    \
         {directory}/node1/root.key   encrypts all keys and snapshots; without it, they are lost\n    \
         {directory}/admin.apikey     permits everything\n\n\
         1. Start each node {place}:\n\n{}\n\
         2. Use the cluster as the admin:\n\n    \
         . {directory}/admin.env && kes cluster status\n",
        String::from_iter(starts)
    )
}

/// Quotes `text` for a POSIX shell, if it needs that.
fn shell_word(text: &str) -> String {
    match text
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-:,".contains(c))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}
