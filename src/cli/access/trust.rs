//! Chooses the servers and the trusted certificates that an application gets.
//!
//! They come from the admin's own files, which may be outdated. So an application keeps an
//! authority that the nodes are about to use, and gets none that all nodes have left behind.

use std::path::{Path, PathBuf};

use keswick_client::Client;

use super::args::GrantArgs;
use super::credentials::{read_environment, read_variables};
use crate::connect;
use crate::directory::certificates::{
    Certificate, encode_certificates, is_own_authority, is_superseded, presented_chains,
    read_certificates, subject, verifies,
};
use crate::directory::{ADMIN_ENVIRONMENT, DEFAULT_DIRECTORY};
use crate::environment_file::{SERVER_CERTIFICATES, absolute_directory};
use crate::failure::Failure;
use crate::terminal::output::print_note;

/// How an application reaches and verifies the servers.
pub(super) struct Servers {
    pub(super) urls: Vec<String>,
    /// Where the application finds the trusted certificates, or `None` for those of the system.
    pub(super) ca_file: Option<String>,
    /// PEM text of the trusted certificates, or `None` if they are not copied.
    pub(super) certificates: Option<String>,
}

impl Servers {
    /// Returns the servers of `client` for the application whose files are in `directory`.
    pub(super) async fn find(
        client: &Client,
        args: &GrantArgs,
        directory: &Path,
    ) -> Result<Self, Failure> {
        let urls = client.endpoints().to_vec();
        let own_file = match connect::ca_file() {
            Some(file) if !file.is_dir() => file,
            folder => {
                let folder = folder.as_deref().map(absolute_directory).transpose()?;
                return Ok(Self {
                    urls,
                    ca_file: folder.map(|(_, text)| text),
                    certificates: None,
                });
            }
        };

        let of_cluster = match args.connection.server {
            None => of_cluster_directory(&own_file, &urls),
            Some(_) => None,
        };
        let (file, urls) = of_cluster.unwrap_or((own_file, urls));

        // Copy only the certificates, because the file may also have a private key.
        let given = read_certificates(&file)?;
        let existing = read_certificates(&directory.join(SERVER_CERTIFICATES)).unwrap_or_default();
        let certificates = merge(given, &existing, &urls, client).await;

        Ok(Self {
            urls,
            ca_file: Some(SERVER_CERTIFICATES.to_owned()),
            certificates: Some(encode_certificates(&certificates)),
        })
    }
}

/// Returns the trusted file and the servers of `kes-cluster`, if the user's own are a copy that a
/// grant has made, and that directory fits the running nodes. Only `kes-cluster` follows changes.
fn of_cluster_directory(own_file: &Path, own_urls: &[String]) -> Option<(PathBuf, Vec<String>)> {
    let granted = read_environment(own_file.parent()?).ok()??;
    let directory = Path::new(DEFAULT_DIRECTORY);
    let urls = read_variables(&directory.join(ADMIN_ENVIRONMENT))
        .ok()??
        .servers();
    if granted.servers() != own_urls || !urls.iter().any(|url| own_urls.contains(url)) {
        return None;
    }

    let file = directory.join(SERVER_CERTIFICATES);
    let trusted = read_certificates(&file).ok()?;
    let fits = chains_of(own_urls)
        .iter()
        .all(|chain| verifies(&trusted, chain, None));
    fits.then_some((file, urls))
}

/// Returns the `given` certificates, adjusted to the application's `existing` ones.
async fn merge(
    mut given: Vec<Certificate>,
    existing: &[Certificate],
    urls: &[String],
    client: &Client,
) -> Vec<Certificate> {
    let only_in = |one: &[Certificate], other: &[Certificate]| {
        Vec::from_iter(
            one.iter()
                .filter(|der| is_own_authority(der) && !other.contains(der))
                .cloned(),
        )
    };
    let lost = only_in(existing, &given);
    let added = only_in(&given, existing);
    if lost.is_empty() && (added.is_empty() || given.len() == 1) {
        return given;
    }

    let chains = chains_of(urls);
    let known = [existing, &given].concat();
    let is_left_behind = |authority: &Certificate, order: &[Certificate]| {
        !chains.is_empty()
            && chains
                .iter()
                .all(|chain| is_superseded(authority, chain, order))
    };

    for authority in added {
        if !is_left_behind(&authority, &given) {
            continue;
        }

        let status = client.find_member().await;
        if status.is_ok_and(|(_, status)| chains.len() >= status.members.len().max(urls.len())) {
            print_note(&format!(
                "left out {}: no node uses this authority anymore",
                subject(&authority)
            ));
            given.retain(|der| *der != authority);
        } else {
            print_note(&format!(
                "added the former authority {}, because not all members were reached",
                subject(&authority)
            ));
        }
    }

    // The files of another cluster have nothing worth keeping.
    let is_same_cluster = chains.iter().any(|chain| verifies(existing, chain, None));
    for authority in lost {
        if is_same_cluster && !is_left_behind(&authority, &known) {
            print_note(&format!(
                "kept the authority {}, which your own {SERVER_CERTIFICATES} lacks; your copy may \
                 be outdated",
                subject(&authority)
            ));
            given.push(authority);
        }
    }
    given
}

/// Returns the chains of the servers that respond. Blocks.
fn chains_of(urls: &[String]) -> Vec<Vec<Certificate>> {
    let servers = urls.iter().filter_map(|url| {
        let url = url.parse::<http::Uri>().ok()?;
        Some((
            url.host()?.trim_matches(['[', ']']).to_owned(),
            url.port_u16().unwrap_or(443),
        ))
    });
    presented_chains(&Vec::from_iter(servers))
        .into_iter()
        .flatten()
        .collect()
}
