//! Alternative addresses for nodes that are unreachable at their address in the Raft membership. A
//! node may be behind NAT or a proxy. Or all nodes may have moved at once, so that none could
//! update the membership.

use std::collections::HashMap;

use keswick_storage::{Member, StorageHandle};

use super::DialAddressMapper;
use crate::settings::Settings;
use crate::settings::wildcard_addresses::is_wildcard;

/// Maps configured addresses to the addresses to dial instead, and leaves all others unchanged. The
/// peer must still prove that it is the intended node.
pub(crate) struct DialAddressOverrides {
    /// Maps an address to the address that is always dialed instead.
    routes: HashMap<String, String>,
    /// Maps a member's stored address to its configured address, if the two differ.
    moved: HashMap<String, String>,
    /// Name and address of each member in the configuration. This address is dialed if the one
    /// stored in the Raft membership is a wildcard, such as `0.0.0.0:7374`.
    members: Vec<(String, String)>,
}

impl DialAddressOverrides {
    /// Creates the address map. `routes` are overrides that always apply. `moved` are fallbacks for
    /// unreachable addresses. Addresses are case-insensitive, like host names.
    pub(crate) fn new(routes: &[(String, String)], moved: &[(String, String)]) -> Self {
        let by_address = |pairs: &[(String, String)]| {
            pairs
                .iter()
                .map(|(address, dialed)| (address.to_ascii_lowercase(), dialed.clone()))
                .collect()
        };
        Self {
            routes: by_address(routes),
            moved: by_address(moved),
            members: Vec::new(),
        }
    }

    /// Sets the configured names and addresses of the members.
    pub(crate) fn with_members(self, members: Vec<(String, String)>) -> Self {
        Self { members, ..self }
    }
}

impl DialAddressMapper for DialAddressOverrides {
    fn dial_address(&self, address: &str) -> String {
        self.routes
            .get(&address.to_ascii_lowercase())
            .map_or(address, String::as_str)
            .to_owned()
    }

    fn address_of<'a>(&'a self, member: &'a Member) -> &'a str {
        let stored = &member.cluster_address;
        let Some((_, configured)) = self.members.iter().find(|(name, _)| *name == member.name)
        else {
            return stored;
        };

        // A wildcard address names no host, so it can only be dialed through a route.
        let is_undialable = is_wildcard(stored) && !self.routes.contains_key(stored);
        if is_undialable { configured } else { stored }
    }

    fn moved_to(&self, address: &str) -> Option<String> {
        self.moved.get(&address.to_ascii_lowercase()).cloned()
    }
}

/// Returns the old and new address of each member whose configured address differs from the stored
/// one, and logs a warning for each. The dialer needs them because, if all nodes have moved, only
/// the configuration has the new addresses.
pub(crate) fn moved_members(storage: &StorageHandle, settings: &Settings) -> Vec<(String, String)> {
    let applied = storage.applied().load();
    let mut moved = Vec::new();
    for (_, member) in applied.membership.membership().nodes() {
        let name = &member.name;
        let stored_address = &member.cluster_address;
        let Some(configured) = settings.other_address_of(member) else {
            continue;
        };

        tracing::warn!(
            "member {name} has the address {stored_address} in the cluster, but {configured} in \
             `cluster.members`, which is tried if {stored_address} is unreachable; update the \
             cluster with `kes cluster join {name} {configured}`, or correct the configuration"
        );
        moved.push((stored_address.clone(), configured.clone()));
    }

    moved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_route_is_dialed_unchanged() {
        let routes =
            DialAddressOverrides::new(&[("Node1:7374".to_owned(), "192.0.2.1:1".to_owned())], &[]);
        assert_eq!(routes.dial_address("node1:7374"), "192.0.2.1:1");
        assert_eq!(routes.dial_address("NODE1:7374"), "192.0.2.1:1");
        for direct in ["node1:7375", "192.0.2.1:1", "node2:7374"] {
            assert_eq!(routes.dial_address(direct), direct);
        }
    }

    #[test]
    fn members_with_the_same_wildcard_address_are_dialed_at_their_configured_addresses() {
        let members = ["a", "b"].map(|name| (name.to_owned(), format!("{name}:1")));
        let routes = DialAddressOverrides::new(&[], &[]).with_members(members.to_vec());
        for (name, stored, dialed) in [
            ("a", "[::]:1", "a:1"),
            ("b", "[::]:1", "b:1"),
            ("b", "0.0.0.0:1", "b:1"),
            ("b", "c:1", "c:1"),
        ] {
            let member = Member {
                name: name.to_owned(),
                cluster_address: stored.to_owned(),
                ..Member::default()
            };
            assert_eq!(routes.address_of(&member), dialed);
        }
    }
}
