//! Handles member addresses such as `0.0.0.0:7374`. A node that dials such an address reaches its
//! own machine.
//!
//! New clusters and new members are rejected with these addresses. If the membership already has
//! one, nodes dial the address in `cluster.members` instead, and the leader stores that address.

use std::net::SocketAddr;

use crate::settings::Settings;

/// A node has an address that stands for all interfaces.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "node '{name}' has the address {address}, which stands for all interfaces; set \
     `cluster.advertise` and `cluster.members` to an address at which other machines reach the \
     node, and restart it"
)]
pub struct WildcardAddress {
    name: String,
    address: String,
}

/// Returns whether the `HOST:PORT` in `address` stands for all interfaces.
pub(crate) fn is_wildcard(address: &str) -> bool {
    address
        .parse()
        .is_ok_and(|address: SocketAddr| address.ip().to_canonical().is_unspecified())
}

/// Checks that the address of the node `name` doesn't stand for all interfaces.
pub(crate) fn check_address(name: &str, address: &str) -> Result<(), WildcardAddress> {
    if is_wildcard(address) {
        return Err(WildcardAddress {
            name: name.to_owned(),
            address: address.to_owned(),
        });
    }
    Ok(())
}

impl Settings {
    /// Checks the address that this node advertises.
    ///
    /// # Errors
    ///
    /// [`WildcardAddress`] if the address stands for all interfaces.
    pub fn check_advertised_address(&self) -> Result<(), WildcardAddress> {
        check_address(&self.name, &self.cluster_address)
    }

    /// Returns the configured names and addresses of this node and the initial members, without
    /// wildcard addresses.
    pub(crate) fn usable_addresses(&self) -> Vec<(String, String)> {
        let own = (self.name.clone(), self.cluster_address.clone());
        [own]
            .into_iter()
            .chain(self.founders.iter().cloned())
            .filter(|(_, address)| !is_wildcard(address))
            .collect()
    }
}
