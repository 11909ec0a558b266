//! The certificate authority, the trusted certificates and the nodes' key pairs in a directory of
//! `kes init`.
//!
//! `kes init` creates the *directory's authority*, a CA that signs the nodes' certificates. Clients
//! trust the certificates in the directory's `servers.crt`. A *certificate chain* is a server's
//! certificate, followed by those of its issuers.

use std::panic::resume_unwind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use keswick_base::clock::Timestamp;
use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_base::text::quoting::quote;
use keswick_crypto::tls::authority::{Authority, ServerNames, has_keswick_issuer};
use keswick_crypto::tls::certificate::{self, CertificateRequest};
use keswick_crypto::tls::certificate_key::CertificateKey;
use keswick_crypto::tls::pem;
use keswick_crypto::tls::server_verifier::TrustedServerVerifier;
use keswick_http_client::tls::presented_chain;
use rustls::client::danger::ServerCertVerifier as _;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::DeploymentError;
use crate::environment_file::SERVER_CERTIFICATES;

/// Name of the file with the key and the certificate of the authority. It never leaves the admin's
/// directory.
pub const AUTHORITY_FILE: &str = "authority.key";

/// Name of the file with the next authority, which signs nothing yet because clients may not trust
/// it.
pub const NEXT_AUTHORITY_FILE: &str = "next-authority.key";

/// Name of the TLS key in the directory of a node.
pub const KEY_FILE: &str = "server.key";

/// Name of the file with a node's certificate, followed by that of its authority.
pub const CERTIFICATE_FILE: &str = "server.crt";

/// Timeout for connecting to a node, and for its handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Lifetime of certificates that nothing renews: ten years.
pub const LONG_LIFETIME: Duration = Duration::from_secs(3650 * 24 * 60 * 60);

/// A certificate in DER.
pub type Certificate = CertificateDer<'static>;

/// Creates an authority that is valid for 30 years.
pub fn new_authority() -> Result<Authority, DeploymentError> {
    const SECONDS_PER_YEAR: u64 = 31_557_600;
    Ok(Authority::generate(Duration::from_secs(
        30 * SECONDS_PER_YEAR,
    ))?)
}

/// Reads the authority in the file `path`. Returns `None` if there is no such file.
pub fn read_authority(path: &Path) -> Result<Option<Authority>, DeploymentError> {
    if !files::exists(path)? {
        return Ok(None);
    }

    let authority = Authority::from_pem(files::read(path)?.expose());
    authority.map(Some).ok_or_else(|| {
        DeploymentError::Refused(format!(
            "'{}' is damaged, from a newer release, or not from 'kes init'; restore the file, or \
             update this program. Move it away only if no copy works",
            path.display()
        ))
    })
}

/// Returns the authority of `directory`, or `None` if its key is missing or the clients don't trust
/// it.
pub fn trusted_authority(directory: &Path) -> Result<Option<Authority>, DeploymentError> {
    let Some(authority) = read_authority(&directory.join(AUTHORITY_FILE))? else {
        return Ok(None);
    };
    let trusted = read_certificates(&directory.join(SERVER_CERTIFICATES))?;
    Ok(trusted
        .contains(authority.certificate())
        .then_some(authority))
}

/// Reads the certificates in the file `path`, of which there is at least one.
pub fn read_certificates(path: &Path) -> Result<Vec<Certificate>, DeploymentError> {
    pem::certificates(files::read(path)?.expose()).map_err(|source| DeploymentError::Certificate {
        path: path.to_owned(),
        source,
    })
}

/// Returns the `certificates` as PEM.
pub fn encode_certificates(certificates: &[Certificate]) -> String {
    certificates
        .iter()
        .map(|der| pem::encode_certificate(der))
        .collect()
}

/// Appends `certificate` to the file for clients in `directory`, unless the file has it.
pub fn add_trusted(directory: &Path, certificate: &Certificate) -> Result<(), DeploymentError> {
    let path = directory.join(SERVER_CERTIFICATES);
    if !read_certificates(&path)?.contains(certificate) {
        let old = files::read_text(&path)?;
        let new = pem::encode_certificate(certificate);
        files::rewrite(&path, &format!("{}\n{new}", old.expose().trim_end()))?;
    }
    Ok(())
}

/// Returns whether a client with the `trusted` certificates accepts `chain` for `host`. If `host`
/// is `None`, one of the names in the server's certificate is used.
///
/// Ignores the dates, because an expired certificate can be renewed, and the local clock may be
/// wrong.
pub fn verifies(trusted: &[Certificate], chain: &[Certificate], host: Option<&str>) -> bool {
    try_verify(trusted, chain, host).is_some()
}

/// Implements [`verifies`]. Returns `None` if the chain is malformed or rejected.
fn try_verify(trusted: &[Certificate], chain: &[Certificate], host: Option<&str>) -> Option<()> {
    let (leaf, issuers) = chain.split_first()?;
    let host = match host {
        Some(host) => host.to_owned(),
        None => {
            // Take one of the certificate's own names, and fill in a wildcard.
            let name = ServerNames::of(leaf).ok()?.to_list().pop()?;
            name.replace('*', "any")
        }
    };
    let server_name = ServerName::try_from(host).ok()?;

    // Verify at the time within the validity period that is closest to now.
    let period = certificate::validity(leaf).ok()?;
    let seconds = Timestamp::now()
        .seconds
        .max(*period.start())
        .min(*period.end());
    let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds.unsigned_abs()));

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = TrustedServerVerifier::new(trusted.to_vec(), Vec::new(), &provider).ok()?;
    verifier
        .verify_server_cert(leaf, issuers, &server_name, &[], time)
        .ok()?;
    Some(())
}

/// Returns the chain that each of the `servers`, given by host and port, presents. Blocks.
pub fn presented_chains(servers: &[(String, u16)]) -> Vec<io::Result<Vec<Certificate>>> {
    thread::scope(|scope| {
        let probes = servers
            .iter()
            .map(|(host, port)| {
                thread::Builder::new()
                    .spawn_scoped(scope, || presented_chain(host, *port, CONNECT_TIMEOUT))
            })
            .collect::<Vec<_>>();
        probes
            .into_iter()
            .map(|probe| probe?.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

/// Returns whether `certificate` is that of an authority of this program.
pub fn is_own_authority(certificate: &Certificate) -> bool {
    has_keswick_issuer(certificate) && certificate::is_ca(certificate).unwrap_or(false)
}

/// Returns the subject of `certificate` in quotes.
pub fn subject(certificate: &Certificate) -> String {
    quote(&certificate::subject_of(certificate).unwrap_or_default())
}

/// Returns the names and addresses of `certificate`.
pub fn names_of(certificate: &Certificate) -> Vec<String> {
    ServerNames::of(certificate).unwrap_or_default().to_list()
}

/// Returns whether `authority` was created by this program, and the server with `chain` has moved
/// on to a later authority or to the operator's own CA. Returns `false` if the server's current
/// issuer is not among the `trusted` certificates.
pub fn is_superseded(
    authority: &Certificate,
    chain: &[Certificate],
    trusted: &[Certificate],
) -> bool {
    // Skip the server's own certificate: if it is trusted directly, it verifies the chain, but is
    // not its issuer.
    let current_issuer = trusted
        .iter()
        .find(|der| **der != chain[0] && verifies(std::slice::from_ref(der), chain, None));
    let Some(current_issuer) = current_issuer else {
        return false;
    };

    let uses_operators_ca = !has_keswick_issuer(current_issuer);
    is_own_authority(authority)
        && (uses_operators_ca || is_older(authority, current_issuer, trusted))
}

/// Returns whether `authority` was created before `other`. A new authority is appended to the file
/// of `trusted` certificates, so `authority` must come first there. Its start date must also not be
/// later. Both are checked, because a wrong clock may have set a date.
fn is_older(authority: &Certificate, other: &Certificate, trusted: &[Certificate]) -> bool {
    // Returns `None` for an unreadable date, and for one in the future, which can't be right.
    let plausible_start = |der: &Certificate| {
        let start = *certificate::validity(der).ok()?.start();
        (start <= Timestamp::now().seconds).then_some(start)
    };
    let do_dates_agree = match (plausible_start(authority), plausible_start(other)) {
        // The dates are equal if both authorities were created within one second.
        (Some(start), Some(other_start)) => start <= other_start,
        // Without a date of `authority`, the order in the file decides.
        (None, _) => true,
        (Some(_), None) => false,
    };

    // An authority that is not in the file has the position `None`, which sorts first.
    let position = |der: &Certificate| trusted.iter().position(|listed| listed == der);
    do_dates_agree && position(authority) < position(other)
}

/// Returns whether `authority` has signed `certificate`.
pub fn is_signed_by(authority: &Authority, certificate: &Certificate) -> bool {
    verifies(
        std::slice::from_ref(authority.certificate()),
        std::slice::from_ref(certificate),
        None,
    )
}

/// Returns the names for `host`, and for clients on the same machine.
pub fn names_for(host: &str) -> ServerNames {
    ServerNames::default()
        .with("localhost")
        .with("127.0.0.1")
        .with(host)
}

/// Returns a new private key as PEM, and its chain of certificates. Without an `authority`, the
/// certificate is self-signed. Adds to `warnings` if the authority expires before the certificate
/// would.
pub fn new_key_pair(
    authority: Option<&Authority>,
    names: &ServerNames,
    warnings: &mut Vec<String>,
) -> Result<(SecretString, Vec<Certificate>), DeploymentError> {
    let request = CertificateRequest {
        common_name: None,
        dns: &names.dns,
        ips: &names.ips,
        not_after: LONG_LIFETIME,
        server_auth: true,
    };

    let (key, chain) = match authority {
        None => {
            let key = CertificateKey::generate()?;
            let leaf = certificate::self_signed_by(&key, &request)?;
            (key, vec![leaf])
        }
        Some(authority) => {
            check_lifetime(authority, warnings)?;
            let (key, leaf) = authority.issue(&request)?;
            (key, vec![leaf, authority.certificate().clone()])
        }
    };

    Ok((pem::encode_private_key(key.pkcs8().expose()), chain))
}

/// Returns when `certificate` expires.
pub fn expiry(certificate: &Certificate) -> Result<Timestamp, DeploymentError> {
    Ok(Timestamp::from_seconds(certificate::not_after(
        certificate,
    )?))
}

/// Fails if `authority` is not valid now, and warns if it shortens the lifetime of a new
/// certificate.
fn check_lifetime(
    authority: &Authority,
    warnings: &mut Vec<String>,
) -> Result<(), DeploymentError> {
    let period = certificate::validity(authority.certificate())?;
    let [start, end, now] =
        [*period.start(), *period.end(), Timestamp::now().seconds].map(Timestamp::from_seconds);

    let advice = "replace it with 'kes cert renew --new-authority'";
    let seconds_left = end.seconds - now.seconds;
    let problem = if seconds_left <= 0 {
        Some(format!("expired at {end}"))
    } else if now.seconds < start.seconds {
        Some(format!("is not valid before {start}"))
    } else {
        None
    };
    if let Some(problem) = problem {
        return Err(DeploymentError::Refused(format!(
            "the certificate authority {problem}. This machine's clock shows {now}; if that is \
             right, {advice}"
        )));
    }

    if seconds_left.unsigned_abs() < LONG_LIFETIME.as_secs() {
        warnings.push(format!(
            "the new certificate is cut short, because its authority expires at {end}; {advice}"
        ));
    }
    Ok(())
}
