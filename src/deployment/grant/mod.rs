//! The rules of a *grant*, which is one run of `kes access grant`. It gives an application a
//! policy, and writes the credentials and settings of one of its identities into a *credentials
//! directory*.
//!
//! [`wanted`] derives the rules, [`trust`] chooses the servers and certificates, and
//! [`credentials`] writes the directory.

pub mod aws_file;
pub mod client_kind;
pub mod credentials;
pub mod other_apis;
pub mod outdated_sidecars;
pub mod sidecar;
pub mod trust;
pub mod variable_files;
pub mod wanted;
mod warnings;

use keswick_client::unchecked::Notice;

/// The flags of a grant that concern its files. A setting without a flag keeps its value.
pub struct FileOptions {
    /// Whether `--sidecar` is given.
    pub sidecar: bool,
    /// Value of `--sidecar-port`.
    pub sidecar_port: Option<u16>,
    /// Whether `--no-sidecar` is given.
    pub no_sidecar: bool,
    /// Whether `--default-key` is given.
    pub is_default_key_given: bool,
    /// Value of `--service-dir`.
    pub service_dir: Option<String>,
    /// Values of `--endpoints`.
    pub endpoints: Vec<String>,
    /// Values of `--api`. An API is added to the former ones, and `kes` removes those.
    pub apis: Vec<String>,
    /// Receives the warnings and notes.
    pub notify: fn(Notice),
}

impl FileOptions {
    /// Warns of `change` and its `effect`, and adds `change` to `changes`.
    fn warn_and_push(&self, changes: &mut Vec<String>, change: &str, effect: &str) {
        (self.notify)(Notice::Warning(format!("{change}: {effect}")));
        changes.push(change.to_owned());
    }
}
