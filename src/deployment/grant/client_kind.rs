//! The kinds of clients, which read different variables.

use crate::environment_file::VariableSet;

/// The client for which `kes access grant` writes its files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClientKind {
    /// `kes`, or an application. Behind a sidecar, it can be a client of Vault transit.
    Application,
    /// MinIO or one of its forks.
    Minio,
    /// A client whose custom policy may be that of a MinIO. It gets the variables of both other
    /// kinds, because a MinIO without its variables would store plain text.
    Unknown,
}

impl ClientKind {
    /// Returns the variables that the client gets.
    pub(super) fn variable_sets(self, has_sidecar: bool) -> &'static [VariableSet] {
        use VariableSet::{Kes, Minio, Vault};

        match (self, has_sidecar) {
            (Self::Minio, _) => &[Minio],
            (Self::Application, false) => &[Kes],
            (Self::Application, true) => &[Kes, Vault],
            (Self::Unknown, false) => &[Minio, Kes],
            (Self::Unknown, true) => &[Minio, Kes, Vault],
        }
    }

    /// Returns the sentence with which the report of a grant names the client.
    pub fn description(self, has_sidecar: bool) -> &'static str {
        match (self, has_sidecar) {
            (Self::Minio, _) => "The files are for MinIO.",
            (Self::Application, false) => {
                "The files are for 'kes' and applications, not for MinIO."
            }
            (Self::Application, true) => {
                "The files are for a client of Vault transit, not for MinIO."
            }
            (Self::Unknown, _) => {
                "The files are for MinIO and for other clients, because the policy is a custom one."
            }
        }
    }
}
