//! The table of the host names that this process has looked up.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use crate::LookupError;
use crate::name::{LookupFn, Name, Security};

/// Maximum number of names, and so of threads. Redirects can add names that are not configured.
pub(crate) const NAMES_MAX: usize = 256;

/// Minimum interval between two lookups of a name that no connection waits for.
const PREFETCH_INTERVAL: Duration = Duration::from_secs(5);

/// How long a slow or failed lookup is reported if the name is not looked up again.
const WARNING_LIFETIME: Duration = Duration::from_secs(60);

/// The resolver of this process. All connections share its last known addresses.
static SYSTEM: LazyLock<Resolver> = LazyLock::new(|| {
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only lookup of the program"
    )]
    Resolver::new(Arc::new(|host| Ok((host, 0).to_socket_addrs()?.collect())))
});

/// Looks up host names, and keeps their last addresses in memory. A host may also be an IP address.
pub struct Resolver {
    lookup: LookupFn,
    names: Mutex<BTreeMap<String, Arc<Name>>>,
}

impl Resolver {
    /// Returns the resolver that the whole process shares.
    pub fn system() -> &'static Self {
        &SYSTEM
    }

    pub(crate) fn new(lookup: LookupFn) -> Self {
        Self {
            lookup,
            names: Mutex::default(),
        }
    }

    /// Looks up the addresses of `host`. With [`Security::Tls`], returns the last known addresses
    /// if the lookup is slow or fails.
    ///
    /// This function has no timeout. If the caller cancels it, the lookup continues, and a later
    /// call can use its result.
    ///
    /// # Errors
    ///
    /// [`LookupError`] if the lookup fails, and no earlier addresses may be used.
    pub async fn resolve(
        &self,
        host: &str,
        port: u16,
        security: Security,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        match parse_ip(host) {
            Some(ip) => Ok(vec![SocketAddr::new(ip, port)]),
            None => {
                self.start_lookup(host, Duration::ZERO)?
                    .addresses(port, security)
                    .await
            }
        }
    }

    /// Returns the same as [`Self::resolve`], but blocks.
    ///
    /// # Errors
    ///
    /// [`LookupError`] if the lookup fails, and no earlier addresses may be used.
    pub fn resolve_blocking(
        &self,
        host: &str,
        port: u16,
        security: Security,
    ) -> Result<Vec<SocketAddr>, LookupError> {
        match parse_ip(host) {
            Some(ip) => Ok(vec![SocketAddr::new(ip, port)]),
            None => self
                .start_lookup(host, Duration::ZERO)?
                .addresses_blocking(port, security),
        }
    }

    /// Looks up interchangeable `hosts` in advance, so that their first lookups don't count against
    /// the timeout of a request. Returns as soon as one host has an address. Waits only for hosts
    /// that have never had a result, and only for a limited time.
    pub async fn prefetch(&self, hosts: &[impl AsRef<str>]) {
        let mut has_address = false;
        let mut lookups = FuturesUnordered::new();
        for host in hosts.iter().map(AsRef::as_ref) {
            if parse_ip(host).is_some() {
                has_address = true;
            } else if let Ok(name) = self.start_lookup(host, PREFETCH_INTERVAL) {
                lookups.push(async move { name.until_first_result().await });
            }
        }

        while !has_address && let Some(is_found) = lookups.next().await {
            has_address = is_found;
        }
    }

    /// Returns why the current addresses of `host` are unknown, or `None` if its last lookup has
    /// succeeded or it has had none.
    pub fn error_of(&self, host: &str) -> Option<LookupError> {
        self.names.lock().get(host)?.error()
    }

    /// Appends the lookup error of `host`, if there is one, to `message`, which describes a failed
    /// connection. Doesn't repeat an error that `message` already contains.
    pub fn explain(&self, host: &str, message: String) -> String {
        match self.error_of(host).map(|error| error.to_string()) {
            Some(cause) if !message.contains(&cause) => format!("{message}; {cause}"),
            _ => message,
        }
    }

    /// Describes each recent slow or failed lookup of a name whose last known addresses stay in
    /// use.
    pub fn warnings(&self) -> Vec<String> {
        self.names
            .lock()
            .values()
            .filter(|name| name.idle_time() < WARNING_LIFETIME)
            .filter_map(|name| name.warning())
            .collect()
    }

    /// Starts a lookup of `host`, unless one is running or has begun within `interval`.
    fn start_lookup(&self, host: &str, interval: Duration) -> Result<Arc<Name>, LookupError> {
        let mut names = self.names.lock();
        // If the table is full, drop the name that has been idle for the longest time.
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            let longest_idle = names
                .iter()
                .map(|(host, name)| (name.idle_time(), host.clone()))
                // A name whose lookup is running has an idle time of zero, and must stay.
                .filter(|(idle_time, _)| !idle_time.is_zero())
                .max();
            let Some((_, oldest)) = longest_idle else {
                let error = io::Error::other("too many lookups are in progress");
                return Err(LookupError::failed(host, &error));
            };
            names.remove(&oldest);
        }

        let entry = names.entry(host.to_owned());
        let name = entry.or_insert_with(|| Arc::new(Name::new(host)));
        name.start_lookup(&self.lookup, interval);
        Ok(Arc::clone(name))
    }
}

/// Splits `HOST:PORT`, and removes the brackets of an IPv6 address.
///
/// # Errors
///
/// [`io::ErrorKind::InvalidInput`] if `address` has no valid port.
pub fn split_address(address: &str) -> io::Result<(&str, u16)> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, "invalid socket address");
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    let port = port.parse().map_err(|_| invalid())?;
    Ok((host.trim_matches(['[', ']']), port))
}

fn parse_ip(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}
