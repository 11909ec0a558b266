//! Chooses the servers and the trusted certificates that an application gets.
//!
//! Both come from the admin's own files, which may be outdated. An application therefore keeps a
//! certificate authority that the nodes are about to use, and gets none that all nodes have stopped
//! using.
//!
//! An *own authority* is a certificate authority that this program has created. It is *retired*
//! once every server that responds presents a certificate of a later authority.
//!
//! The *user* is the admin who runs the command. `own_file` and `own_urls` are the trusted
//! certificates and the servers with which the user connects. A *chain* is the list of certificates
//! that a server presents.

use std::path::{Path, PathBuf};

use keswick_base::os::files;
use keswick_base::text::quoting::quote;
use keswick_client::{Client, ClientError};
use keswick_deployment::directory::certificates::{
    Certificate, encode_certificates, is_own_authority, is_superseded, presented_chains,
    read_certificates, subject, verifies,
};
use keswick_deployment::directory::{ADMIN_ENVIRONMENT, DEFAULT_DIRECTORY};
use keswick_deployment::environment_file::{SERVER_CERTIFICATES, absolute_directory};
use keswick_deployment::written_environment::WrittenEnvironment;

use super::args::GrantArgs;
use super::sidecar;
use super::variable_files::SHELL_FILE;
use crate::connect;
use crate::failure::Failure;
use crate::terminal::output::print_note;
use crate::unchecked::OrReport as _;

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
            // The user trusts a folder or the system's certificates, neither of which is copied.
            folder => {
                let folder = folder.as_deref().map(absolute_directory).transpose()?;
                return Ok(Self {
                    urls,
                    ca_file: folder.map(|(_, text)| text),
                    certificates: None,
                });
            }
        };

        // If the user has named the servers with '--server', don't look for more current settings.
        let (file, urls) = match args.connection.server {
            None => choose_current_settings(own_file, urls, client).await,
            Some(_) => (own_file, urls),
        };

        // Copy only the certificates, because the file may also have a private key.
        let given = read_certificates(&file)?;
        // Ignore the error: a new application has no certificates yet.
        let existing = read_certificates(&directory.join(SERVER_CERTIFICATES)).unwrap_or_default();
        let certificates = merge(given, &existing, &urls, client).await;

        Ok(Self {
            urls,
            ca_file: Some(SERVER_CERTIFICATES.to_owned()),
            certificates: Some(encode_certificates(&certificates)),
        })
    }

    /// Returns whether the credentials in `directory` are for these servers, and not for another
    /// cluster.
    pub(super) fn are_those_of(&self, directory: &Path) -> bool {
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
/// These are usually `own_file` and `own_urls`, with which the user connects. A named admin has
/// received those from an earlier grant, as copies that are never updated. In that case, the
/// settings in the directory `kes-cluster` are preferred, because they follow changes of the
/// cluster. Warns if the result may be outdated.
async fn choose_current_settings(
    own_file: PathBuf,
    own_urls: Vec<String>,
    client: &Client,
) -> (PathBuf, Vec<String>) {
    // The user's settings come from a grant if `own_file` lies beside an `env` that names the same
    // servers.
    let environment = own_file
        .parent()
        .and_then(|directory| WrittenEnvironment::read(&directory.join(SHELL_FILE)).ok());
    let is_from_grant = environment.is_some_and(|environment| environment.servers() == own_urls);
    let cluster_settings = is_from_grant
        .then(|| settings_of_cluster_directory(&own_file, &own_urls))
        .flatten();
    if is_from_grant && cluster_settings.is_none() {
        print_note(&format!(
            "using '{}', which does not follow changes of the authority; after one, load the \
             {ADMIN_ENVIRONMENT} of the current {DEFAULT_DIRECTORY}, and repeat this command",
            own_file.display()
        ));
    }

    let (file, urls) = cluster_settings.unwrap_or((own_file, own_urls));
    warn_of_unlisted_voters(&urls, client).await;
    (file, urls)
}

/// Warns if `urls` name several servers, but not all voting members of the cluster.
async fn warn_of_unlisted_voters(urls: &[String], client: &Client) {
    if urls.len() < 2 {
        return;
    }
    let member = match client.find_member().await {
        Err(ClientError::NotClustered) => None,
        member => member.or_report("whether the list of servers has all voters"),
    };
    let Some((_, status)) = member else {
        return;
    };

    let (listed, unlisted): (Vec<_>, Vec<_>) = status
        .members
        .iter()
        .filter(|member| member.voter && !member.api.is_empty())
        .partition(|voter| urls.contains(&voter.api));
    // If no URL names a voter, the user reaches the cluster through other addresses.
    if listed.is_empty() {
        return;
    }

    for voter in unlisted {
        print_note(&format!(
            "the list of servers lacks the voter {}; your {ADMIN_ENVIRONMENT} may be outdated",
            quote(&voter.name)
        ));
    }
}

/// Returns the file of trusted certificates and the servers of the directory `kes-cluster`.
///
/// Returns `None` if the directory can't be read, shares no server with `own_urls`, or has
/// certificates that don't verify a running server. Also returns `None` if it lacks an authority of
/// `own_file` that a server may still use.
fn settings_of_cluster_directory(
    own_file: &Path,
    own_urls: &[String],
) -> Option<(PathBuf, Vec<String>)> {
    let directory = Path::new(DEFAULT_DIRECTORY);
    let urls = WrittenEnvironment::read(&directory.join(ADMIN_ENVIRONMENT))
        .ok()?
        .servers();
    if !urls.iter().any(|url| own_urls.contains(url)) {
        return None;
    }

    let file = directory.join(SERVER_CERTIFICATES);
    let trusted = read_certificates(&file).ok()?;
    let own_certificates = read_certificates(own_file).ok()?;
    let all_certificates = [&own_certificates[..], &trusted].concat();
    let fits = chains_of(own_urls).iter().all(|chain| {
        let mut missing_authorities = own_certificates
            .iter()
            .filter(|der| is_own_authority(der) && !trusted.contains(der));
        verifies(&trusted, chain, None)
            && missing_authorities.all(|der| is_superseded(der, chain, &all_certificates))
    });
    fits.then_some((file, urls))
}

/// Returns the certificates that the application will trust. `given` are those of the user, and
/// `existing` those that the application has so far.
///
/// The result is `given` without the retired authorities that would be new to the application, plus
/// the `existing` authorities that a node may still use.
async fn merge(
    mut given: Vec<Certificate>,
    existing: &[Certificate],
    urls: &[String],
    client: &Client,
) -> Vec<Certificate> {
    let own_authorities_only_in = |one: &[Certificate], other: &[Certificate]| {
        one.iter()
            .filter(|der| is_own_authority(der) && !other.contains(der))
            .cloned()
            .collect::<Vec<_>>()
    };
    let lost_authorities = own_authorities_only_in(existing, &given);
    let added_authorities = own_authorities_only_in(&given, existing);
    // Query the servers only if an authority may have to be kept or left out. A single certificate
    // is never left out.
    let may_leave_out = !added_authorities.is_empty() && given.len() > 1;
    if lost_authorities.is_empty() && !may_leave_out {
        return given;
    }

    let chains = chains_of(urls);
    let all_certificates = [existing, &given].concat();
    // The position in `oldest_first` tells which of two authorities is the later one.
    let is_retired = |authority: &Certificate, oldest_first: &[Certificate]| {
        !chains.is_empty()
            && chains
                .iter()
                .all(|chain| is_superseded(authority, chain, oldest_first))
    };

    // Leave out retired authorities, unless a member that did not respond may still use them.
    for authority in added_authorities {
        if !is_retired(&authority, &given) {
            continue;
        }

        let status = client.find_member().await;
        let have_all_responded =
            status.is_ok_and(|(_, status)| chains.len() >= status.members.len().max(urls.len()));
        if have_all_responded {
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

    // Keep the authorities that only the application has, unless they are retired or belong to
    // another cluster.
    let is_same_cluster = chains.iter().any(|chain| verifies(existing, chain, None));
    for authority in lost_authorities {
        if is_same_cluster && !is_retired(&authority, &all_certificates) {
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

/// Connects to the servers at `urls`, and returns the chains of those that respond. Blocks the
/// thread.
fn chains_of(urls: &[String]) -> Vec<Vec<Certificate>> {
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
