//! Reads the test vectors in `testdata`, which were computed by MinIO KES.

use keswick_base::secret::Key256;
use keswick_base::text::base64;
use serde_json::Value;

/// Parses the test vectors of a JSON file.
pub(crate) fn load(json: &str) -> Vec<Value> {
    serde_json::from_str(json).unwrap()
}

/// Accessors for a test vector, which is a JSON object. Missing strings are empty.
pub(crate) trait Vector {
    fn text(&self, member: &str) -> &str;

    fn is(&self, member: &str) -> bool;

    fn base64(&self, member: &str) -> Vec<u8> {
        base64::decode(self.text(member).as_bytes()).unwrap()
    }

    fn hex(&self, member: &str) -> Vec<u8> {
        hex(self.text(member))
    }

    fn key(&self, member: &str) -> Key256 {
        Key256::from_slice(&self.base64(member)).unwrap()
    }
}

impl Vector for Value {
    fn text(&self, member: &str) -> &str {
        self[member].as_str().unwrap_or_default()
    }

    fn is(&self, member: &str) -> bool {
        self[member].as_bool().unwrap()
    }
}

/// Returns `N` consecutive byte values, starting at `first`.
pub(crate) fn counting<const N: usize>(first: u8) -> [u8; N] {
    let mut bytes = first..;
    std::array::from_fn(|_| bytes.next().unwrap())
}

/// Decodes hex.
pub(crate) fn hex(text: &str) -> Vec<u8> {
    hex::decode(text).unwrap()
}
