//! Chooses the HTTP proxy for a URL from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`.
//!
//! `NO_PROXY` accepts the forms of Go, which MinIO KES used. The HTTP library knows only some of
//! them.

use std::net::IpAddr;
use std::sync::LazyLock;

use keswick_resolver::Security;
use reqwest::{Proxy, Url};

/// The proxy settings of the environment, which a process reads once.
static ENVIRONMENT: LazyLock<ProxySettings> =
    LazyLock::new(|| ProxySettings::read(|name| std::env::var(name).ok()));

/// Returns the proxy settings of the environment for an HTTP client.
pub fn from_environment() -> Proxy {
    Proxy::custom(|url| ENVIRONMENT.proxy_for(url))
}

/// Returns a prefix for an error message that names the proxy for `url`. The prefix is empty if
/// there is no proxy.
pub fn error_prefix(url: &Url) -> String {
    let Some(proxy) = ENVIRONMENT.proxy_for(url) else {
        return String::new();
    };

    // Cut off the user and the password, whichever characters they have.
    let address = proxy.rsplit('@').next().unwrap_or_default();
    // reqwest passes an IPv6 address to rustls in brackets, which is not a valid server name.
    if url.scheme() == "https" && url.host_str().is_some_and(|host| host.starts_with('[')) {
        format!(
            "through the proxy {address}, which needs a host name instead of an IPv6 address; \
                 use one, or add the address to NO_PROXY: "
        )
    } else {
        format!("through the proxy {address}: ")
    }
}

/// Returns the host that a request for `url` connects to: that of the proxy, if there is one.
pub fn dialed_host(url: &Url) -> String {
    let proxy = ENVIRONMENT.proxy_for(url);
    let proxy = proxy.and_then(|proxy| Url::parse(&proxy).ok());
    let dialed = proxy.as_ref().unwrap_or(url);
    dialed.host_str().unwrap_or_default().to_owned()
}

/// Returns whether TLS protects everything that an HTTPS request sends to `host`. It doesn't if
/// `host` is a plain HTTP proxy with a password, which is sent before the TLS handshake.
pub fn security_of(host: &str) -> Security {
    let proxy = ENVIRONMENT
        .https
        .as_deref()
        .and_then(|url| Url::parse(url).ok());
    match proxy {
        Some(url) if url.host_str() == Some(host) && !url.username().is_empty() => {
            Security::of_url(url.as_str())
        }
        _ => Security::Tls,
    }
}

struct ProxySettings {
    http: Option<String>,
    https: Option<String>,
    /// Entries of `NO_PROXY`, in lowercase.
    exceptions: Vec<String>,
}

impl ProxySettings {
    fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let values = |name: &str| [variable(name), variable(&name.to_lowercase())];
        // In a CGI program, the client of the web server controls `HTTP_PROXY`.
        let is_cgi = variable("REQUEST_METHOD").is_some();
        let proxy = |name| {
            let value = values(name).into_iter().flatten().next()?;
            if value.is_empty() || is_cgi {
                return None;
            }
            Some(if value.contains("://") {
                value
            } else {
                format!("http://{value}")
            })
        };

        // Use `ALL_PROXY` only if it names an HTTP proxy. It often names a SOCKS proxy for other
        // programs, which did no harm with MinIO KES, because Go ignores the variable.
        let fallback_proxy =
            proxy("ALL_PROXY").filter(|url| url.to_lowercase().starts_with("http"));

        let exceptions = values("NO_PROXY")
            .into_iter()
            .flatten()
            .find(|list| !list.is_empty())
            .unwrap_or_default();

        Self {
            http: proxy("HTTP_PROXY").or_else(|| fallback_proxy.clone()),
            https: proxy("HTTPS_PROXY").or(fallback_proxy),
            exceptions: exceptions
                .split(',')
                .map(|entry| entry.trim().to_lowercase())
                .collect(),
        }
    }

    /// Returns the URL of the proxy for `url`, or `None` for a direct connection.
    fn proxy_for(&self, url: &Url) -> Option<String> {
        let proxy = match url.scheme() {
            "https" => self.https.as_ref(),
            _ => self.http.as_ref(),
        }?;

        let host = url.host_str()?;
        let port = url.port_or_known_default()?;
        let is_local =
            host == "localhost" || parse_ip(host).is_some_and(|ip| ip.to_canonical().is_loopback());
        let is_exempt = |entry: &String| matches_entry(entry, host, port);
        (!is_local && !self.exceptions.iter().any(is_exempt)).then(|| proxy.clone())
    }
}

/// Returns whether an entry of `NO_PROXY` matches a server.
fn matches_entry(entry: &str, host: &str, port: u16) -> bool {
    if let Some((network, bits)) = entry.split_once('/') {
        return is_in_network(host, network, bits).unwrap_or(false);
    }

    let pattern = match entry.rsplit_once(':') {
        // The colons of an IPv6 address don't introduce a port.
        Some((pattern, wanted)) if parse_ip(entry).is_none() => {
            if wanted.parse() != Ok(port) {
                return false;
            }
            pattern
        }
        _ => entry,
    };

    if pattern == "*" {
        return true;
    }
    if let Some(ip) = parse_ip(host) {
        return parse_ip(pattern) == Some(ip);
    }

    let domain = pattern.trim_start_matches('*').trim_start_matches('.');
    if domain.is_empty() {
        return false;
    }

    // Every pattern matches the subdomains, but `*.example.com` doesn't match `example.com` itself.
    if host == domain {
        return !pattern.starts_with('*');
    }
    host.strip_suffix(domain)
        .is_some_and(|subdomain| subdomain.ends_with('.'))
}

/// Returns whether the first `bits` bits of two addresses are equal, or `None` if they can't be
/// compared.
fn is_in_network(host: &str, network: &str, bits: &str) -> Option<bool> {
    let common_bits = match (parse_ip(host)?, parse_ip(network)?) {
        (IpAddr::V4(host), IpAddr::V4(network)) => {
            (host.to_bits() ^ network.to_bits()).leading_zeros()
        }
        (IpAddr::V6(host), IpAddr::V6(network)) => {
            (host.to_bits() ^ network.to_bits()).leading_zeros()
        }
        _ => return None,
    };
    Some(common_bits >= bits.parse().ok()?)
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    bare.unwrap_or(text).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_for(url: &str, variables: &[(&str, &str)]) -> Option<String> {
        let settings = ProxySettings::read(|wanted| {
            variables
                .iter()
                .find(|(name, _)| *name == wanted)
                .map(|(_, value)| (*value).to_owned())
        });
        settings.proxy_for(&Url::parse(url).expect("a URL"))
    }

    #[test]
    fn no_proxy_accepts_the_forms_of_go() {
        const NAME: &str = "https://vault.corp.test:8200";
        const V4: &str = "https://192.0.2.10";
        const V6: &str = "https://[2001:db8::1]:8200";

        for (url, exceptions, is_direct) in [
            (NAME, "", false),
            (NAME, "other, Corp.Test", true),
            (NAME, ".corp.test", true),
            (NAME, "*.corp.test", true),
            (NAME, ".vault.corp.test", true),
            (NAME, "*.vault.corp.test", false),
            (NAME, "orp.test", false),
            (NAME, "vault.corp.test:8200", true),
            (NAME, "vault.corp.test:443", false),
            (V4, "*", true),
            (V4, "192.0.2.10:443", true),
            (V4, "2.10", false),
            (V4, "192.0.2.0/24", true),
            (V4, "192.0.3.0/24", false),
            (V6, "2001:db8::1", true),
            (V6, "[2001:db8::1]:8200", true),
            (V6, "[2001:db8::1]:443", false),
            (V6, "2001:db8::/32", true),
            ("https://127.0.0.2", "", true),
        ] {
            let proxy = proxy_for(url, &[("HTTPS_PROXY", "p"), ("NO_PROXY", exceptions)]);
            assert_eq!(proxy.is_none(), is_direct, "{url} with '{exceptions}'");
        }
    }

    #[test]
    fn the_variable_for_the_scheme_takes_precedence() {
        let variables = [("https_proxy", "https://a"), ("ALL_PROXY", "b:3128")];
        let proxy = |url| proxy_for(url, &variables);
        assert_eq!(proxy("https://host").as_deref(), Some("https://a"));
        assert_eq!(proxy("http://host").as_deref(), Some("http://b:3128"));
        let variables = [("ALL_PROXY", "socks5://a:1080")];
        assert_eq!(proxy_for("https://host", &variables), None);
        let variables = [("HTTP_PROXY", "a"), ("NO_PROXY", ""), ("no_proxy", "host")];
        assert_eq!(proxy_for("http://host", &variables), None);
    }
}
