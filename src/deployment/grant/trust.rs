//! Chooses the servers and the trusted certificates that an application gets.
//!
//! A grant copies both from the files of the admin who runs it. Those files may be outdated while
//! the cluster replaces its certificate authority A with B, so the copy is corrected:
//!
//! * If the application trusts A and B, but the admin only A, the application keeps B.
//! * If the admin trusts A and B, but all servers use B, a new application gets only B.
//!
//! A is then a *retired authority*: every server that responds presents a certificate chain from a
//! later authority, or from the operator's CA. Only the authorities that this program has
//! *generated* are corrected, never the operator's CA.
//!
//! The *cluster directory* is `./kes-cluster`, which `kes init` has written.

use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};

use super::sidecar;
use super::variable_files::SHELL_FILE;
use crate::DeploymentError;
use crate::directory::certificates::{
    Certificate, encode_certificates, is_own_authority, is_superseded, presented_chains,
    read_certificates, subject, verifies,
};
use crate::directory::{ADMIN_ENVIRONMENT, DEFAULT_DIRECTORY};
use crate::environment_file::{SERVER_CERTIFICATES, absolute_directory};
use crate::written_environment::WrittenEnvironment;
use keswick_client::unchecked::Notice;
use keswick_client::unchecked::Unchecked;

/// How an application reaches and verifies the servers.
pub struct Servers {
    pub(super) urls: Vec<String>,
    /// Where the application finds the trusted certificates, or `None` for those of the system.
    pub(super) ca_file: Option<String>,
    /// PEM text of the trusted certificates, or `None` if they are not copied.
    pub(super) certificates: Option<String>,
}

impl Servers {
    /// Returns the servers for the application whose files are in `directory`. `client` is the
    /// admin's connection, which trusts `admin_file`. `has_server_flag` says whether the admin has
    /// named the servers with `--server`.
    pub async fn find(
        client: &Client,
        admin_file: Option<PathBuf>,
        has_server_flag: bool,
        directory: &Path,
        notify: fn(Notice),
    ) -> Result<Self, DeploymentError> {
        let urls = client.endpoints().to_vec();
        // Only a file is copied, not the system's certificates or a folder of certificates.
        let Some(admin_file) = admin_file else {
            return Ok(Self {
                urls,
                ca_file: None,
                certificates: None,
            });
        };
        if admin_file.is_dir() {
            let (_, folder) = absolute_directory(&admin_file)?;
            return Ok(Self {
                urls,
                ca_file: Some(folder),
                certificates: None,
            });
        }

        // If the admin has named the servers with '--server', don't look for more current settings.
        let (file, urls) = if has_server_flag {
            (admin_file, urls)
        } else {
            choose_current_settings(admin_file, urls, client, notify).await
        };

        // Copy only the certificates, because the file may also have a private key.
        let admin_certificates = read_certificates(&file)?;
        // Ignore the error: a new application has no certificates yet.
        let existing = read_certificates(&directory.join(SERVER_CERTIFICATES)).unwrap_or_default();
        let certificates = merge(admin_certificates, &existing, &urls, client, notify).await;

        Ok(Self {
            urls,
            ca_file: Some(SERVER_CERTIFICATES.to_owned()),
            certificates: Some(encode_certificates(&certificates)),
        })
    }

    /// Returns whether the credentials in `directory` are for these servers, and not for another
    /// cluster.
    pub fn match_credentials_in(&self, directory: &Path) -> bool {
        let mut urls = WrittenEnvironment::read(&directory.join(SHELL_FILE))
            .unwrap_or_default()
            .servers();
        urls.extend(sidecar::configured_servers(directory).unwrap_or_default());

        let trusted = files::read_text(&directory.join(SERVER_CERTIFICATES)).ok();
        let has_same_certificates =
            trusted.is_some_and(|trusted| Some(trusted.expose()) == self.certificates.as_deref());
        has_same_certificates || urls.iter().any(|url| self.urls.contains(url))
    }
}

/// Returns the file of trusted certificates and the server URLs that the application gets.
///
/// These are usually `admin_file` and `admin_urls`, with which the admin connects. But if the admin
/// has received them from an earlier grant, they are copies that are never updated. In that case,
/// the settings in the cluster directory are preferred, because they follow changes of the cluster.
/// Warns if the result may be outdated.
async fn choose_current_settings(
    admin_file: PathBuf,
    admin_urls: Vec<String>,
    client: &Client,
    notify: fn(Notice),
) -> (PathBuf, Vec<String>) {
    // The admin's settings come from a grant if the directory of `admin_file` has a shell file that
    // names the same servers.
    let environment = admin_file
        .parent()
        .and_then(|directory| WrittenEnvironment::read(&directory.join(SHELL_FILE)).ok());
    let is_from_grant = environment.is_some_and(|environment| environment.servers() == admin_urls);
    let cluster_settings = is_from_grant
        .then(|| settings_of_cluster_directory(&admin_file, &admin_urls))
        .flatten();
    if is_from_grant && cluster_settings.is_none() {
        notify(Notice::Note(format!(
            "using '{}', which does not follow changes of the authority; after one, load the \
             {ADMIN_ENVIRONMENT} of the current {DEFAULT_DIRECTORY}, and repeat this command",
            admin_file.display()
        )));
    }

    let (file, urls) = cluster_settings.unwrap_or((admin_file, admin_urls));
    warn_of_unlisted_voters(&urls, client, notify).await;
    (file, urls)
}

/// Warns if `urls` name several servers, but not all voting members of the cluster.
async fn warn_of_unlisted_voters(urls: &[String], client: &Client, notify: fn(Notice)) {
    if urls.len() < 2 {
        return;
    }
    let status = match client.find_member().await {
        Ok((_, status)) => status,
        Err(ClientError::NotClustered) => return,
        Err(error) => {
            notify(Unchecked::from(error).notice("whether the list of servers has all voters"));
            return;
        }
    };

    let (listed, unlisted): (Vec<_>, Vec<_>) = status
        .members
        .iter()
        .filter(|member| member.voter && !member.api.is_empty())
        .partition(|voter| urls.contains(&voter.api));
    // If no URL names a voter, the admin reaches the cluster through other addresses.
    if listed.is_empty() {
        return;
    }

    for voter in unlisted {
        notify(Notice::Note(format!(
            "the list of servers lacks the voter {}; your {ADMIN_ENVIRONMENT} may be outdated",
            quote(&voter.name)
        )));
    }
}

/// Returns the file of trusted certificates and the servers of the cluster directory, if they can
/// safely replace the admin's. For that, the directory must be readable, and must:
///
/// * name at least one of the admin's servers,
/// * verify every server that responds, and
/// * have each generated authority of the admin that a server may still use.
///
/// Blocks the thread while it connects to the servers.
fn settings_of_cluster_directory(
    admin_file: &Path,
    admin_urls: &[String],
) -> Option<(PathBuf, Vec<String>)> {
    let directory = Path::new(DEFAULT_DIRECTORY);
    let urls = WrittenEnvironment::read(&directory.join(ADMIN_ENVIRONMENT))
        .ok()?
        .servers();
    if !urls.iter().any(|url| admin_urls.contains(url)) {
        return None;
    }

    let file = directory.join(SERVER_CERTIFICATES);
    let cluster_certificates = read_certificates(&file).ok()?;
    let admin_certificates = read_certificates(admin_file).ok()?;
    // The successor of an authority may be in either file.
    let all_certificates = [&admin_certificates[..], &cluster_certificates].concat();
    let missing_authorities =
        generated_authorities_not_in(&admin_certificates, &cluster_certificates);

    let chains = fetch_chains_blocking(admin_urls);
    for chain in &chains {
        if !verifies(&cluster_certificates, chain, /* host */ None) {
            return None;
        }
        let has_moved_on = missing_authorities
            .iter()
            .all(|authority| is_superseded(authority, chain, &all_certificates));
        if !has_moved_on {
            return None;
        }
    }
    Some((file, urls))
}

/// Returns the certificates that the application will trust. `existing` are those that it trusts so
/// far.
///
/// The result is `admin_certificates`, with two corrections:
///
/// * An authority that only the admin has is left out if it is retired, and all members have
///   responded.
/// * An authority that only the application has is kept, unless it is retired or `existing`
///   verifies no server.
async fn merge(
    admin_certificates: Vec<Certificate>,
    existing: &[Certificate],
    urls: &[String],
    client: &Client,
    notify: fn(Notice),
) -> Vec<Certificate> {
    let application_only = generated_authorities_not_in(existing, &admin_certificates);
    let admin_only = generated_authorities_not_in(&admin_certificates, existing);

    // Query the servers only if an authority may have to be kept or left out. An authority is left
    // out only in favor of a successor in the same list, so a single certificate always stays.
    let nothing_to_keep = application_only.is_empty();
    let nothing_to_leave_out = admin_only.is_empty() || admin_certificates.len() <= 1;
    if nothing_to_keep && nothing_to_leave_out {
        return admin_certificates;
    }
    let chains = fetch_chains_blocking(urls);

    // An authority that only the application has may have a successor that only the admin has, so
    // both lists are needed to tell whether it is retired. The admin's list comes last, because a
    // successor must follow its predecessor.
    let all_certificates = [existing, &admin_certificates].concat();
    let mut merged = leave_out_retired(
        admin_certificates,
        admin_only,
        &chains,
        urls,
        client,
        notify,
    )
    .await;

    // If the application's certificates verify no server, they may belong to another cluster.
    let is_same_cluster = chains
        .iter()
        .any(|chain| verifies(existing, chain, /* host */ None));
    if !is_same_cluster {
        return merged;
    }

    for authority in application_only {
        if is_retired(&authority, &chains, &all_certificates) {
            continue;
        }
        notify(Notice::Note(format!(
            "kept the authority {}, which your own {SERVER_CERTIFICATES} lacks; your copy may \
             be outdated",
            subject(&authority)
        )));
        merged.push(authority);
    }
    merged
}

/// Returns `certificates` without those `candidates` that are retired. `chains` are the responses
/// of the servers at `urls`. If a member has not responded, nothing is left out, because that
/// member may still use the authority.
async fn leave_out_retired(
    mut certificates: Vec<Certificate>,
    candidates: Vec<Certificate>,
    chains: &[Vec<Certificate>],
    urls: &[String],
    client: &Client,
    notify: fn(Notice),
) -> Vec<Certificate> {
    for authority in candidates {
        if !is_retired(&authority, chains, &certificates) {
            continue;
        }

        // Expect a chain from each URL, and from each member, because `urls` may lack some members.
        let status = client.find_member().await;
        let have_all_responded =
            status.is_ok_and(|(_, status)| chains.len() >= status.members.len().max(urls.len()));
        if have_all_responded {
            notify(Notice::Note(format!(
                "left out {}: no node uses this authority anymore",
                subject(&authority)
            )));
            certificates.retain(|der| *der != authority);
        } else {
            // The authority stays in the list, and so is new to the application.
            notify(Notice::Note(format!(
                "added the former authority {}, because not all members were reached",
                subject(&authority)
            )));
        }
    }
    certificates
}

/// Returns whether all servers that have presented `chains` have moved on from `authority`. Returns
/// `false` if no server has responded.
///
/// `known` has `authority` and its possible successors. Their order matters: a new authority is
/// appended to a file of certificates, so a successor must come after `authority`.
fn is_retired(authority: &Certificate, chains: &[Vec<Certificate>], known: &[Certificate]) -> bool {
    !chains.is_empty()
        && chains
            .iter()
            .all(|chain| is_superseded(authority, chain, known))
}

/// Returns the generated authorities among `certificates` that `other` lacks.
fn generated_authorities_not_in(
    certificates: &[Certificate],
    other: &[Certificate],
) -> Vec<Certificate> {
    certificates
        .iter()
        .filter(|der| is_own_authority(der) && !other.contains(der))
        .cloned()
        .collect()
}

/// Connects to the servers at `urls`, and returns the chains of those that respond. Blocks the
/// thread.
fn fetch_chains_blocking(urls: &[String]) -> Vec<Vec<Certificate>> {
    let servers = urls
        .iter()
        .filter_map(|url| {
            let url = url.parse::<http::Uri>().ok()?;
            Some((
                url.host()?.trim_matches(['[', ']']).to_owned(),
                url.port_u16().unwrap_or(443),
            ))
        })
        .collect::<Vec<_>>();
    presented_chains(&servers).into_iter().flatten().collect()
}
