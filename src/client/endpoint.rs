//! Parses server addresses and classifies them by network distance.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use if_addrs::IfAddr;
use keswick_base::text::user_input;
use keswick_http_client::http_proxy;
use keswick_resolver::{Resolver, Security};
use reqwest::Url;

use crate::error::ClientError;

/// Timeout for resolving a host name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The address of a server.
#[derive(Clone, Debug)]
pub(crate) struct Endpoint {
    /// The configured address, normalized to `https://host:port` without a trailing slash.
    pub(crate) text: String,
    /// The host, without brackets.
    pub(crate) host: String,
    /// The host that connections go to: that of the proxy, if there is one.
    pub(crate) dialed_host: String,
    /// The port, 443 if none is configured.
    pub(crate) port: u16,
    /// Whether the host is `localhost` or a loopback address.
    pub(crate) is_loopback: bool,
}

/// Network distance of a server. Nearer servers sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Locality {
    /// On this host.
    Localhost,
    /// In a subnet of one of this host's interfaces.
    Local,
    /// Neither on this host nor in a local subnet.
    Remote,
}

impl Endpoint {
    /// Parses user-supplied addresses. Each entry may be a comma-separated list.
    ///
    /// Adds `https://` if the scheme is missing, replaces `http://` with it, and drops a trailing
    /// slash.
    pub(crate) fn parse_all(configured: &[String]) -> Result<Vec<Self>, ClientError> {
        let endpoints: Vec<Self> = configured
            .iter()
            .flat_map(|list| user_input::split_list(list))
            .map(Self::parse)
            .collect::<Result<_, _>>()?;
        if endpoints.is_empty() {
            Err(invalid("", "no server specified"))
        } else {
            Ok(endpoints)
        }
    }

    fn parse(configured: &str) -> Result<Self, ClientError> {
        let address_only = without_scheme(configured);
        if address_only.is_empty() {
            return Err(invalid(configured, "host is missing"));
        }

        let text = format!("https://{address_only}");
        let url = Url::parse(&text).map_err(|error| invalid(configured, &error.to_string()))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(invalid(configured, "must not contain credentials"));
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err(invalid(configured, "must end with the host and the port"));
        }

        let host = url.host_str().unwrap_or_default();
        let host = host
            .trim_start_matches('[')
            .trim_end_matches(']')
            .to_owned();
        let is_loopback = match host.parse::<IpAddr>() {
            Ok(ip) => ip.to_canonical().is_loopback(),
            Err(_) => host == "localhost",
        };

        Ok(Self {
            text,
            host,
            dialed_host: http_proxy::dialed_host(&url),
            port: url.port().unwrap_or(443),
            is_loopback,
        })
    }

    /// Returns the address to show in connection errors. As in Go, the host is resolved to an IP
    /// address if possible.
    pub(crate) async fn resolved_address_text(&self) -> String {
        match self.first_address().await {
            Some(address) => address.to_string(),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    async fn first_address(&self) -> Option<SocketAddr> {
        let lookup = Resolver::system().resolve(&self.host, self.port, Security::Tls);
        let addresses = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await.ok()?;
        addresses.ok()?.first().copied()
    }
}

/// Returns the URL that a client uses for a user-supplied address.
///
/// # Errors
///
/// [`ClientError::InvalidEndpoint`] if the text is not the address of a server.
pub fn server_url(address: &str) -> Result<String, ClientError> {
    Endpoint::parse(address).map(|endpoint| endpoint.text)
}

/// Strips `https://` or `http://` and trailing slashes from a user-supplied address.
pub fn without_scheme(address: &str) -> &str {
    let rest = ["https://", "http://"].into_iter().find_map(|scheme| {
        let (start, rest) = address.split_at_checked(scheme.len())?;
        start.eq_ignore_ascii_case(scheme).then_some(rest)
    });
    rest.unwrap_or(address).trim_end_matches('/')
}

fn invalid(endpoint: &str, reason: &str) -> ClientError {
    ClientError::InvalidEndpoint {
        endpoint: endpoint.to_owned(),
        reason: reason.to_owned(),
    }
}

/// Determines each endpoint's network distance. The DNS lookups run concurrently, so this takes at
/// most `LOOKUP_TIMEOUT`.
pub(crate) async fn localities(endpoints: &[Endpoint]) -> Vec<Locality> {
    let interfaces: Vec<IfAddr> = if_addrs::get_if_addrs()
        .unwrap_or_default()
        .into_iter()
        .map(|interface| interface.addr)
        .collect();
    let interfaces = &interfaces;

    let lookups = endpoints.iter().map(|endpoint| async move {
        if endpoint.is_loopback {
            return Locality::Localhost;
        }
        match endpoint.first_address().await {
            Some(address) => locality_of(address.ip().to_canonical(), interfaces),
            None => Locality::Remote,
        }
    });
    join_all(lookups).await
}

fn locality_of(ip: IpAddr, interfaces: &[IfAddr]) -> Locality {
    if interfaces.iter().any(|interface| interface.ip() == ip) {
        return Locality::Localhost;
    }

    let shares_network = |interface: &IfAddr| match (interface, ip) {
        (IfAddr::V4(v4), IpAddr::V4(ip)) => {
            let mask = v4.netmask.to_bits();
            v4.ip.to_bits() & mask == ip.to_bits() & mask
        }
        (IfAddr::V6(v6), IpAddr::V6(ip)) => {
            let mask = v6.netmask.to_bits();
            v6.ip.to_bits() & mask == ip.to_bits() & mask
        }
        _ => false,
    };
    if interfaces.iter().any(shares_network) {
        Locality::Local
    } else {
        Locality::Remote
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use if_addrs::Ifv4Addr;

    use super::*;

    fn texts(configured: &str) -> Vec<String> {
        Endpoint::parse_all(&[configured.to_owned()])
            .expect(configured)
            .into_iter()
            .map(|endpoint| endpoint.text)
            .collect()
    }

    #[test]
    fn addresses_are_normalized() {
        for (configured, expected) in [
            ("127.0.0.1:7373", "https://127.0.0.1:7373"),
            (" https://kes.example/ ", "https://kes.example"),
            ("http://kes.example:7373", "https://kes.example:7373"),
            ("[::1]:7373", "https://[::1]:7373"),
            ("HTTPS://kes.example:7373/", "https://kes.example:7373"),
            ("\"kes.example\",", "https://kes.example"),
        ] {
            assert_eq!(texts(configured), [expected]);
        }
        assert_eq!(texts("a:1, b:2"), ["https://a:1", "https://b:2"]);
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for configured in [
            "",
            "https://",
            " ",
            ",",
            "a b",
            "host:port",
            "a?x=1",
            "a#b",
            "u:p@a",
        ] {
            let result = Endpoint::parse_all(&[configured.to_owned()]);
            assert!(
                matches!(result, Err(ClientError::InvalidEndpoint { .. })),
                "{configured:?}"
            );
        }
        assert!(Endpoint::parse_all(&[]).is_err());
    }

    #[test]
    fn only_this_host_is_loopback() {
        for (configured, expected) in [
            ("127.0.0.1:1", true),
            ("127.8.8.8", true),
            ("[::1]", true),
            ("[::ffff:127.0.0.1]:7", true),
            ("localhost:7373", true),
            ("localhost.example", false),
            ("192.0.2.1", false),
            ("127.0.0.1.example", false),
        ] {
            let parsed = Endpoint::parse_all(&[configured.to_owned()]).expect(configured);
            assert_eq!(parsed[0].is_loopback, expected, "{configured}");
        }
    }

    #[test]
    fn locality_is_derived_from_the_network_interfaces() {
        let interface = IfAddr::V4(Ifv4Addr {
            ip: Ipv4Addr::new(192, 0, 2, 7),
            netmask: Ipv4Addr::new(255, 255, 255, 0),
            prefixlen: 24,
            broadcast: None,
        });
        let locality =
            |octets: [u8; 4]| locality_of(IpAddr::from(octets), std::slice::from_ref(&interface));
        assert_eq!(locality([192, 0, 2, 7]), Locality::Localhost);
        assert_eq!(locality([192, 0, 2, 8]), Locality::Local);
        assert_eq!(locality([198, 51, 100, 7]), Locality::Remote);
    }
}
