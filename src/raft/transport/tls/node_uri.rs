//! The URI that identifies a node in its certificate: `kes://node/` and the node ID in 16
//! hexadecimal digits.

use std::fmt;

use keswick_storage::NodeId;

const PREFIX: &str = "kes://node/";

/// URI that identifies a node in its certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct NodeUri(NodeId);

impl NodeUri {
    pub(super) fn of(node: NodeId) -> Self {
        Self(node)
    }

    /// Parses a node URI. Returns `None` if `text` is not in canonical form, or if the node ID is
    /// 0, which is never assigned.
    pub(super) fn parse(text: &str) -> Option<NodeId> {
        let digits = text.strip_prefix(PREFIX)?;
        let node = NodeId::from_str_radix(digits, 16).ok()?;
        (node != 0 && Self(node).to_string() == text).then_some(node)
    }
}

impl fmt::Display for NodeUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_canonical_node_uri_is_accepted() {
        assert_eq!(NodeUri::of(0xab).to_string(), "kes://node/00000000000000ab");
        for node in [1, 0xab, NodeId::MAX] {
            assert_eq!(NodeUri::parse(&NodeUri::of(node).to_string()), Some(node));
        }
        for text in [
            "",
            "kes://node/",
            "kes://node/ab",
            "kes://node/00000000000000AB",
            "kes://node/+0000000000000ab",
            "kes://node/00000000000000ab/",
            "kes://node/000000000000000ab",
            "kes://node/0000000000000000",
            "kes://nodes/00000000000000ab",
            "KES://node/00000000000000ab",
        ] {
            assert_eq!(NodeUri::parse(text), None, "{text}");
        }
    }
}
