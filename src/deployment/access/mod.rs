//! Who may use which keys and secrets, as far as a client can find out from the policies.

pub mod default_keys;
pub mod policies;
pub mod preset;
pub mod rights;
pub mod secrets;
