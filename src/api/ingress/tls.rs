//! TLS settings: certificate, key and client authentication. They are always replaced together.

mod client_verifier;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::os::os_error;
use keswick_base::os::watched_files::WatchedFiles;
use keswick_base::secret::SecretString;
use keswick_crypto::tls::certificate::{
    forbids_server_use, has_dns_or_ip_san, has_lost_intermediate, validity,
};
use keswick_crypto::tls::chain::FallbackVerifier;
use keswick_crypto::tls::pem::{self, PemError};
use keswick_crypto::tls::system_roots::system_roots;
use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ServerConfig, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, version};
use zeroize::Zeroizing;

pub(super) use self::client_verifier::with_rejected_certificate;
use self::client_verifier::{ClientVerifier, TrustedIssuers};

/// Locations of the TLS key and certificates.
#[derive(Clone)]
pub struct TlsFiles {
    /// PEM file with the private key.
    pub key: PathBuf,
    /// PEM file with the certificate chain, starting with the server's certificate.
    pub certificate: PathBuf,
    /// Password of an encrypted key.
    pub password: Option<SecretString>,
    /// File or directory with client CA certificates to trust in addition to the system roots.
    pub client_ca: Option<PathBuf>,
}

/// How the handshake treats client certificates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientAuth {
    /// Whether the handshake fails without a client certificate.
    pub required: bool,
    /// Whether the certificate chain must lead to a trusted CA.
    pub verified: bool,
    /// Whether some ports accept clients without a certificate, regardless of `required`.
    pub has_open_ports: bool,
}

/// TLS proxies in front of this server.
#[derive(Clone, Default, Debug)]
pub struct ProxySettings {
    /// Identities of the trusted proxies. Empty if there are none.
    pub identities: Vec<Identity>,
    /// Header in which proxies forward the client's certificate.
    pub certificate_header: String,
    /// Whether the proxies pass on the `X-Forwarded-For` of their clients, which therefore can't be
    /// trusted.
    pub ignores_forwarded_for: bool,
}

/// How many seconds in the future a new certificate's validity may start. The CA's clock may be
/// ahead, and rejecting the certificate would fail the whole reload.
const CLOCK_SKEW_MAX: i64 = 5 * 60;

/// Validity period of the server certificate in Unix time, or `None` if it can't be parsed.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Validity(Option<RangeInclusive<i64>>);

impl Validity {
    /// Checks that a new certificate with this validity period may replace the current certificate.
    /// Only the replacement of a valid certificate with an invalid one is rejected. An unknown
    /// period counts as valid.
    fn check_can_replace(&self, current: &Self, now: Timestamp) -> Result<(), TlsError> {
        let is_invalid_now = |validity: &Self| {
            let times = validity.0.as_ref();
            times.is_some_and(|times| {
                now.seconds > *times.end()
                    || now.seconds < times.start().saturating_sub(CLOCK_SKEW_MAX)
            })
        };

        let Some(times) = &self.0 else {
            return Ok(());
        };
        if !is_invalid_now(self) || is_invalid_now(current) {
            return Ok(());
        }

        let text = |seconds| Timestamp { seconds, nanos: 0 }.to_rfc3339();
        Err(TlsError::NotValidNow {
            from: text(*times.start()),
            until: text(*times.end()),
        })
    }
}

/// Generation of the next [`TlsState`].
static NEXT_GENERATION: AtomicU64 = AtomicU64::new(1);

/// Everything a handshake needs. Replaced as a whole on reload.
#[derive(Clone)]
pub struct TlsState {
    config: Arc<ServerConfig>,
    /// Configuration for ports that don't require a client certificate.
    open: Option<Arc<ServerConfig>>,
    pub(super) proxy: ProxySettings,
    /// The server's certificate, followed by its issuers.
    chain: Arc<[CertificateDer<'static>]>,
    validity: Validity,
    /// Verifier for certificates that a proxy forwards, or that older settings have accepted.
    /// `None` if certificate chains are not verified.
    pub(super) verifier: Option<Arc<dyn ClientCertVerifier>>,
    /// Number that distinguishes these settings from all others of this process.
    pub(super) generation: u64,
    /// `None` for a development server, which has no TLS files.
    source: Option<Arc<TlsSource>>,
}

/// The files from which TLS settings were loaded.
struct TlsSource {
    files: TlsFiles,
    clients: ClientAuth,
    watch: Mutex<FileWatch>,
}

/// Detects changes of the TLS files.
struct FileWatch {
    files: WatchedFiles,
    /// Whether the previous check found a change.
    was_changing: bool,
}

/// Error from setting up TLS.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("failed to read TLS {what}: {reason}")]
    Read {
        /// Kind of file, such as "certificate".
        what: &'static str,
        /// The operation, the path and the OS error message.
        reason: String,
    },
    /// A file has invalid content.
    #[error("failed to read TLS {what}: '{}': {source}", path.display())]
    Pem {
        /// Kind of file, such as "certificate".
        what: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// Why the content is invalid.
        source: PemError,
    },
    /// A file in the CA directory is not a certificate.
    #[error("failed to read TLS CA certificates: https: failed to add '{path}' as CA certificate")]
    InvalidCa {
        /// Path of the file.
        path: String,
    },
    /// The private key doesn't match the certificate.
    #[error("failed to read TLS certificate: tls: private key does not match public key")]
    Mismatch,
    /// The certificate has no DNS name or IP address, so no client could verify it.
    #[error("invalid TLS certificate: certificate does not contain any DNS or IP address as SAN")]
    NoName,
    /// The new certificate has expired or is not valid yet, whereas the current one is valid.
    #[error(
        "the new TLS certificate is valid only from {from} to {until}; keeping the current \
         certificate"
    )]
    NotValidNow {
        /// Start of the validity period.
        from: String,
        /// End of the validity period.
        until: String,
    },
    /// The new certificate is only for clients, unlike the current one.
    #[error(
        "the new TLS certificate lacks the extended key usage serverAuth; keeping the current \
         certificate"
    )]
    NotForServers,
    /// rustls rejected the settings.
    #[error("invalid TLS configuration: {0}")]
    Rustls(#[from] rustls::Error),
    /// Building the client certificate verifier failed.
    #[error("invalid TLS configuration: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

impl TlsState {
    /// Reads the TLS files and builds the server configuration.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if a file is unreadable or invalid.
    pub fn load(
        files: &TlsFiles,
        clients: ClientAuth,
        proxy: ProxySettings,
    ) -> Result<Self, TlsError> {
        let paths = [files.key.clone(), files.certificate.clone()];
        let watched = WatchedFiles::new(paths.into_iter().chain(files.client_ca.clone()).collect());
        let source = TlsSource {
            files: files.clone(),
            clients,
            watch: Mutex::new(FileWatch {
                files: watched,
                was_changing: false,
            }),
        };

        let provider = provider();
        let key = load_key(files, &provider)?;
        let roots = client_roots(files.client_ca.as_deref(), clients.verified)?;

        Ok(Self {
            source: Some(Arc::new(source)),
            ..Self::new(&provider, key, roots, clients, proxy)?
        })
    }

    /// Keeps the current certificate, even if its files change.
    pub fn stop_watching_files(&mut self) {
        self.source = None;
    }

    /// Reads the TLS files again if they have changed, or if `is_forced` is set. Returns `None` if
    /// the files are not read. Blocks.
    ///
    /// A renewal writes several files, one after the other. A call that finds a change therefore
    /// never reads them, and leaves that to the first call that finds no further change.
    pub(super) fn reload_if_changed(&self, is_forced: bool) -> Option<Result<Self, TlsError>> {
        let source = self.source.as_ref()?;
        let mut watch = source.watch.lock();

        let is_changing = watch.files.take_change();
        let was_changing = std::mem::replace(&mut watch.was_changing, is_changing);
        if is_changing {
            return None;
        }

        (was_changing || is_forced).then(|| {
            let next = Self::load(&source.files, source.clients, self.proxy.clone())?;
            next.check_can_replace(self)?;
            Ok(next)
        })
    }

    /// Builds the TLS settings of a development server from an in-memory certificate and key.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if the key is not usable.
    pub fn development(
        chain: Vec<CertificateDer<'static>>,
        key: rustls::pki_types::PrivateKeyDer<'static>,
    ) -> Result<Self, TlsError> {
        let provider = provider();
        let key = CertifiedKey::from_der(chain, key, &provider)?;

        let clients = ClientAuth {
            required: true,
            verified: false,
            has_open_ports: false,
        };
        Self::new(
            &provider,
            key,
            RootCertStore::empty(),
            clients,
            ProxySettings::default(),
        )
    }

    fn new(
        provider: &Arc<CryptoProvider>,
        key: CertifiedKey,
        roots: RootCertStore,
        clients: ClientAuth,
        proxy: ProxySettings,
    ) -> Result<Self, TlsError> {
        let certificate = key.end_entity_cert().ok();
        let validity = certificate.and_then(|certificate| validity(certificate).ok());
        let chain = Arc::from(key.cert.as_slice());
        let key = Arc::new(SingleCertResolver(Arc::new(key)));

        let open = if clients.has_open_ports {
            let optional_auth = ClientAuth {
                required: false,
                ..clients
            };
            let verifier = client_verifier(provider, roots.clone(), optional_auth)?;
            let key = Arc::clone(&key);
            Some(Arc::new(server_config(provider, key, verifier)?))
        } else {
            None
        };

        let verifier = client_verifier(provider, roots, clients)?;
        Ok(Self {
            verifier: clients.verified.then(|| Arc::clone(&verifier)),
            generation: NEXT_GENERATION.fetch_add(1, Ordering::Relaxed),
            config: Arc::new(server_config(provider, key, verifier)?),
            open,
            proxy,
            chain,
            validity: Validity(validity),
            source: None,
        })
    }

    /// Returns the rustls configuration for a port. If `is_open_port` is set, a client certificate
    /// is not required.
    pub(super) fn config(&self, is_open_port: bool) -> &Arc<ServerConfig> {
        match &self.open {
            Some(config) if is_open_port => config,
            _ => &self.config,
        }
    }

    /// Returns whether client certificates must come from a trusted authority (`tls.auth: on`).
    pub fn verifies_clients(&self) -> bool {
        self.verifier.is_some()
    }

    /// Returns whether these settings accept a client's certificate `chain`. An empty chain gives
    /// no identity, so there is nothing to reject.
    pub fn accepts(&self, chain: &[CertificateDer<'_>]) -> bool {
        match (&self.verifier, chain.split_first()) {
            (Some(verifier), Some((leaf, issuers))) => verifier
                .verify_client_cert(leaf, issuers, UnixTime::now())
                .is_ok(),
            _ => true,
        }
    }

    /// Returns the certificate's validity period in seconds since 1970, or `None` if it can't be
    /// parsed.
    pub fn validity_seconds(&self) -> Option<&RangeInclusive<i64>> {
        self.validity.0.as_ref()
    }

    /// Checks that clients would not reject this certificate where they accept the `current` one.
    ///
    /// # Errors
    ///
    /// [`TlsError`] if only the current certificate is valid now, or is meant for servers.
    pub fn check_can_replace(&self, current: &Self) -> Result<(), TlsError> {
        if self.is_only_for_clients() && !current.is_only_for_clients() {
            return Err(TlsError::NotForServers);
        }
        self.validity
            .check_can_replace(&current.validity, Timestamp::now())
    }

    /// Returns whether the extended key usage of the certificate makes clients reject it.
    pub fn is_only_for_clients(&self) -> bool {
        self.chain
            .first()
            .is_some_and(|leaf| forbids_server_use(leaf))
    }

    /// Logs a warning if the `former` chain has an intermediate certificate, and this one has none.
    pub(super) fn warn_of_lost_intermediate(&self, former: &Self) {
        if has_lost_intermediate(&self.chain, &former.chain) {
            tracing::warn!(
                "the new certificate in 'tls.cert' is not followed by an intermediate certificate, \
                 unlike the former one; clients that trust only the root CA reject it when they \
                 next connect"
            );
        }
    }
}

fn server_config(
    provider: &Arc<CryptoProvider>,
    key: Arc<SingleCertResolver>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> Result<ServerConfig, TlsError> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&version::TLS13, &version::TLS12])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(key);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];

    // Disable session resumption. It would skip the client verifier and hide a renewed certificate,
    // and a full handshake is just as cheap here.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

/// Certificate resolver that always returns the same certificate.
#[derive(Debug)]
struct SingleCertResolver(Arc<CertifiedKey>);

impl rustls::server::ResolvesServerCert for SingleCertResolver {
    fn resolve(&self, _: rustls::server::ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }
}

/// Returns the process-wide crypto provider.
pub fn provider() -> Arc<CryptoProvider> {
    CryptoProvider::get_default()
        .cloned()
        .unwrap_or_else(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
}

/// Reads a file into a buffer that is wiped on drop, because any TLS file may contain a private
/// key.
fn read(what: &'static str, path: &Path) -> Result<Zeroizing<Vec<u8>>, TlsError> {
    std::fs::read(path)
        .map(Zeroizing::new)
        .map_err(|error| TlsError::Read {
            what,
            reason: os_error::describe("open", path, &error),
        })
}

fn to_pem_error(what: &'static str, path: &Path) -> impl Fn(PemError) -> TlsError {
    move |source| TlsError::Pem {
        what,
        path: path.to_owned(),
        source,
    }
}

fn load_key(files: &TlsFiles, provider: &CryptoProvider) -> Result<CertifiedKey, TlsError> {
    const WHAT: &str = "certificate";

    let chain = pem::certificates(&read(WHAT, &files.certificate)?)
        .map_err(to_pem_error(WHAT, &files.certificate))?;

    let password = files.password.as_ref().map(SecretString::expose);
    let key = pem::private_key(&read(WHAT, &files.key)?, password)
        .map_err(to_pem_error(WHAT, &files.key))?;

    let leaf = chain.first().ok_or(TlsError::NoName)?.clone();
    let key = CertifiedKey::from_der(chain, key, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => TlsError::Mismatch,
        // rustls reports an unsupported key only as a general error.
        rustls::Error::General(_) => {
            to_pem_error(WHAT, &files.key)(PemError::UnsupportedPrivateKey)
        }
        error => TlsError::Rustls(error),
    })?;

    match has_dns_or_ip_san(&leaf) {
        Ok(true) => Ok(key),
        _ => Err(TlsError::NoName),
    }
}

/// Returns the root CAs for verifying clients, which are the system roots plus the configured CAs.
fn client_roots(ca: Option<&Path>, verified: bool) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    if verified {
        roots.add_parsable_certificates(system_roots());
    }

    let Some(path) = ca else { return Ok(roots) };
    const WHAT: &str = "CA certificates";
    let metadata = std::fs::metadata(path).map_err(|error| TlsError::Read {
        what: WHAT,
        reason: os_error::describe("stat", path, &error),
    })?;

    if !metadata.is_dir() {
        let certificates = pem::certificates(&read(WHAT, path)?);
        add_certificates(&mut roots, &certificates.map_err(to_pem_error(WHAT, path))?);
        return Ok(roots);
    }

    let directory_error = |error: std::io::Error| TlsError::Read {
        what: WHAT,
        reason: os_error::describe("open", path, &error),
    };
    for entry in std::fs::read_dir(path).map_err(directory_error)? {
        let entry = entry.map_err(directory_error)?.path();
        if entry.is_dir() {
            continue;
        }

        let certificates =
            pem::certificates(&read(WHAT, &entry)?).map_err(|_| TlsError::InvalidCa {
                path: entry.display().to_string(),
            })?;
        add_certificates(&mut roots, &certificates);
    }

    Ok(roots)
}

fn add_certificates(roots: &mut RootCertStore, certificates: &[CertificateDer<'static>]) {
    roots.add_parsable_certificates(certificates.iter().cloned());
}

fn client_verifier(
    provider: &Arc<CryptoProvider>,
    roots: RootCertStore,
    clients: ClientAuth,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    let mut issuers = None;
    if clients.verified {
        let fallback = FallbackVerifier::new(&roots, provider);
        let roots = Arc::new(roots);
        let provider = Arc::clone(provider);
        let webpki = WebPkiClientVerifier::builder_with_provider(roots, provider).build()?;
        issuers = Some(TrustedIssuers { webpki, fallback });
    }

    Ok(Arc::new(ClientVerifier {
        algorithms: provider.signature_verification_algorithms,
        required: clients.required,
        issuers,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_certificate_does_not_replace_a_valid_one() {
        let now = Timestamp {
            seconds: 1_800_000_000,
            nanos: 0,
        };
        // The bounds are in seconds from now. `early` begins just beyond the allowed clock skew.
        let valid = |from, until| Validity(Some(now.seconds + from..=now.seconds + until));
        let (good, expired, early) = (valid(-9, 0), valid(-9, -1), valid(301, 309));
        for invalid in [&expired, &early] {
            let error = invalid.check_can_replace(&good, now);
            assert!(error.is_err(), "{invalid:?}");
            for bad in [&expired, &early] {
                assert!(invalid.check_can_replace(bad, now).is_ok(), "{invalid:?}");
            }
            assert!(good.check_can_replace(invalid, now).is_ok());
        }
        let error = expired.check_can_replace(&good, now).expect_err("refused");
        assert_eq!(
            error.to_string(),
            "the new TLS certificate is valid only from 2027-01-15T07:59:51Z to \
             2027-01-15T07:59:59Z; keeping the current certificate"
        );
    }
}
