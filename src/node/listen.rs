//! The address that a node listens on.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::str::FromStr;

use keswick_api::ingress::listener;
use keswick_base::os::os_error;

use super::error::NodeError;

/// Listen address if none is configured.
pub const DEFAULT_ADDRESS: &str = "0.0.0.0:7373";

/// Parses a listen address of the form `[IP]:PORT`, where the IP is optional and the port may be a
/// service name.
///
/// # Errors
///
/// [`NodeError::Address`] if the address is invalid, with the wording that operators know from
/// MinIO KES.
pub fn listen_address(text: &str) -> Result<SocketAddr, NodeError> {
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err(NodeError::Address(format!(
            "address {text}: missing port in address"
        )));
    };
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err(NodeError::Address(format!(
            "address {text}: too many colons in address"
        )));
    }

    let host = host.trim_start_matches('[').trim_end_matches(']');
    let ip = match host {
        "" => wildcard_ip(),
        host => IpAddr::from_str(host)
            .map_err(|_| NodeError::Address(format!("'{host}' is not a valid IP address")))?,
    };
    Ok(SocketAddr::new(ip, listen_port(port)?))
}

/// Returns the wildcard address for all interfaces. It covers IPv4 and IPv6 if the host supports
/// IPv6.
fn wildcard_ip() -> IpAddr {
    // Bind a temporary socket to find out whether the host supports IPv6.
    match TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)) {
        Ok(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        Err(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    }
}

fn listen_port(port: &str) -> Result<u16, NodeError> {
    if let Ok(number) = port.parse() {
        return Ok(number);
    }
    // Digits that didn't parse are a number out of range, not a service name. An empty port is
    // rejected here too.
    if port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(NodeError::Address(format!(
            "listen tcp: address {port}: invalid port"
        )));
    }

    service_port(port)
        .ok_or_else(|| NodeError::Address(format!("listen tcp: lookup tcp/{port}: unknown port")))
}

/// Looks up the TCP port of a service name, in a built-in list and then in `/etc/services`.
fn service_port(name: &str) -> Option<u16> {
    match name {
        "http" => return Some(80),
        "https" => return Some(443),
        _ => {}
    }

    // A line has the form `name port/protocol aliases... # comment`.
    let services = std::fs::read_to_string("/etc/services").ok()?;
    services.lines().find_map(|line| {
        let mut fields = line.split('#').next()?.split_whitespace();
        let service = fields.next()?;
        let (port, protocol) = fields.next()?.split_once('/')?;
        let has_name = service == name || fields.any(|alias| alias == name);
        if protocol == "tcp" && has_name {
            port.parse().ok()
        } else {
            None
        }
    })
}

/// Binds `address` without listening yet.
///
/// # Errors
///
/// [`NodeError::Bind`] if the operating system refuses.
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener, NodeError> {
    listener::bind(address).map_err(bind_error(address))
}

/// Starts listening on the socket that is bound to `address`.
///
/// # Errors
///
/// [`NodeError::Bind`] if the operating system refuses.
pub(crate) fn start_listening(bound: &TcpListener, address: SocketAddr) -> Result<(), NodeError> {
    listener::listen(bound).map_err(bind_error(address))
}

fn bind_error(address: SocketAddr) -> impl FnOnce(std::io::Error) -> NodeError {
    move |error| NodeError::Bind {
        address: address.to_string(),
        reason: os_error::reason(&error),
    }
}

/// Returns the address of `listener`, including the port that the system chose for port 0.
pub(crate) fn local_address(listener: &TcpListener) -> Result<SocketAddr, NodeError> {
    listener.local_addr().map_err(|source| NodeError::System {
        what: "the listening socket",
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_addresses_are_ip_literals_with_a_port() {
        let text = |address: &str| match listen_address(address) {
            Ok(address) => address.to_string(),
            Err(error) => error.to_string(),
        };

        assert_eq!(text("127.0.0.1:7373"), "127.0.0.1:7373");
        assert_eq!(text("[::1]:7373"), "[::1]:7373");
        assert_eq!(text("127.0.0.1:http"), "127.0.0.1:80");

        assert_eq!(
            text("127.0.0.1"),
            "address 127.0.0.1: missing port in address"
        );
        assert_eq!(
            text("localhost:7373"),
            "'localhost' is not a valid IP address"
        );
        assert_eq!(
            text("1.2.3.4:99999"),
            "listen tcp: address 99999: invalid port"
        );

        assert!(
            listen_address(":7373")
                .expect("an address")
                .ip()
                .is_unspecified()
        );
    }
}
