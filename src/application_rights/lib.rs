//! The rights of applications: the [presets](preset) of policies, and who may use which keys and
//! secrets, as far as a client can find out from the policies.

pub mod admins;
pub mod applications;
pub mod assignments;
pub mod default_keys;
pub mod overlap;
pub mod policies;
pub mod preset;
pub mod secrets;
pub mod users;
