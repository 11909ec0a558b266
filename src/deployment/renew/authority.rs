//! Replaces the authority that signs the certificates of the nodes.
//!
//! A new authority takes three steps: clients trust it, the nodes switch to it, and clients drop
//! what they trusted before. Each step has its own flag, so that a repeated command never starts
//! the next one.
//!
//! Between the first two steps, the new authority is the *next authority*, and has a file of its
//! own. The *file for clients* is `servers.crt`. It lists the certificates that clients trust, to
//! which each new authority is appended.
//!
//! The flags of the steps are `--new-authority`, `--switch` and `--drop-old`. Each step returns the
//! instructions for the user.

use std::fs;

use keswick_base::os::files;
use keswick_crypto::tls::authority::{Authority, has_keswick_issuer};
use keswick_crypto::tls::certificate::is_ca;

use super::Directory;
use super::clocks::check_is_valid_for_nodes;
use super::renewal::Renewal;
use crate::DeploymentError;
use crate::directory::ADMIN_ENVIRONMENT;
use crate::directory::certificates::{
    AUTHORITY_FILE, Certificate, NEXT_AUTHORITY_FILE, add_trusted, encode_certificates,
    is_own_authority, is_signed_by, new_authority, read_authority, subject,
};
use crate::directory::comparison::Comparison;
use crate::directory::refused;
use crate::environment_file::SERVER_CERTIFICATES;
use crate::recovery::copy_reminder;
use keswick_client::unchecked::Notice;

impl Directory<'_> {
    /// Creates the next authority unless it exists, and adds it to the file for clients.
    pub(super) fn introduce_authority(&self) -> Result<String, DeploymentError> {
        let path = self.path.join(NEXT_AUTHORITY_FILE);
        let next = match read_authority(&path)? {
            Some(next) => next,
            None => {
                let next = new_authority()?;
                files::write_private(
                    &path,
                    next.to_pem().expose().as_bytes(),
                    /* replace */ false,
                )?;
                next
            }
        };
        add_trusted(self.path, next.certificate())?;

        Ok(format!(
            "No certificate was renewed yet: clients must first trust the new authority {}.\n\n\
             1. {}\n\
             2. When all of them have it, let the nodes switch to the new authority:\n\n    {}\n",
            subject(next.certificate()),
            self.step_for_clients(),
            self.command("--switch")
        ))
    }

    /// Deletes the next authority, which has signed nothing.
    pub(super) fn cancel_authority(&self) -> Result<String, DeploymentError> {
        let path = self.path.join(NEXT_AUTHORITY_FILE);
        let next = read_authority(&path)?
            .ok_or_else(|| refused("no new authority waits for '--switch'"))?;

        self.drop_trusted(|der| der == next.certificate())?;
        files::remove(&path)?;
        Ok(format!(
            "Deleted {}.\nTo take it from an application, delete its {SERVER_CERTIFICATES}, and \
             repeat 'kes access grant'.\n",
            subject(next.certificate())
        ))
    }

    /// Returns whether the file for clients has a certificate that `authority` has superseded.
    pub(super) fn trusts_outdated(&self, authority: &Authority) -> bool {
        self.trusted
            .iter()
            .any(|der| self.is_outdated(authority, der))
    }

    /// Returns whether the file for clients has an authority that is newer than `authority`.
    pub(super) fn has_successor(&self, authority: &Authority) -> bool {
        self.trusted
            .iter()
            .skip_while(|der| *der != authority.certificate())
            .skip(1)
            .any(|der| is_own_authority(der) && der != authority.certificate())
    }

    /// Makes the next authority the current one, and renews the certificates with it.
    pub(super) fn switch_authority(
        &self,
        comparison: &Comparison,
        notify: fn(Notice),
    ) -> Result<String, DeploymentError> {
        let next_path = self.path.join(NEXT_AUTHORITY_FILE);
        let current_path = self.path.join(AUTHORITY_FILE);
        let next =
            read_authority(&next_path)?.ok_or_else(|| refused("there is no new authority"))?;
        self.check_trusted(&next)?;
        check_is_valid_for_nodes(&next, comparison)?;

        fs::rename(&next_path, &current_path).map_err(files::failed("rename", &next_path))?;
        files::sync_parent(&current_path)?;

        let renewal_text = self.renew(&next, Renewal::Switch, notify)?;
        Ok(format!(
            "{renewal_text}\nThe directory has a new {AUTHORITY_FILE}: update your copy in a safe \
             place.\n"
        ))
    }

    /// Fails unless the file for clients lists `authority`.
    pub(super) fn check_trusted(&self, authority: &Authority) -> Result<(), DeploymentError> {
        if !self.trusted.contains(authority.certificate()) {
            return Err(refused(&format!(
                "{} lacks the authority, so clients would reject its certificates; begin with \
                 '--new-authority'",
                self.quoted_path(SERVER_CERTIFICATES)
            )));
        }
        Ok(())
    }

    /// Returns whether clients can stop trusting the certificate `trusted` once all nodes use
    /// `authority`. That applies to former authorities and to self-signed certificates of nodes.
    fn is_outdated(&self, authority: &Authority, trusted: &Certificate) -> bool {
        if trusted == authority.certificate() || is_signed_by(authority, trusted) {
            return false;
        }

        // A node's former certificate is outdated even if it is marked as a CA.
        if self.nodes.iter().any(|node| node.former.contains(trusted)) {
            return true;
        }

        let is_operator_ca = is_ca(trusted).unwrap_or(false) && !has_keswick_issuer(trusted);
        !is_operator_ca
    }

    /// Removes the outdated certificates from the file for clients. Fails if a node may still need
    /// one. With `force`, nodes need not be reachable.
    pub(super) fn drop_old(
        &self,
        authority: &Authority,
        force: bool,
    ) -> Result<String, DeploymentError> {
        self.check_trusted(authority)?;
        for node in &self.nodes {
            let problem = match &node.presented {
                _ if !is_signed_by(authority, &node.certificate) => {
                    // Advise `--switch` only while it would be accepted, which is as long as
                    // clients trust an outdated certificate.
                    if !self.trusts_outdated(authority) {
                        "has no certificate of the current authority; run 'kes cert renew' first"
                    } else {
                        "has no certificate of the current authority; renew it first with \
                         '--switch'"
                    }
                }
                Some(presented) if !is_signed_by(authority, presented) => {
                    "still presents its former certificate; install its new files"
                }
                // A local node reads its new files from the directory, but a remote node that was
                // not reached may still have its former ones.
                None if !node.reads_files_in_place && !force => {
                    "was not reached; if it has its new files, or was removed, use '--force'"
                }
                _ => continue,
            };
            return Err(refused(&format!("{} {problem}", node.planned.name)));
        }

        self.drop_trusted(|der| self.is_outdated(authority, der))
    }

    /// Removes the certificates that `is_dropped` selects from the file for clients.
    pub(super) fn drop_trusted(
        &self,
        is_dropped: impl FnMut(&Certificate) -> bool,
    ) -> Result<String, DeploymentError> {
        let (dropped, kept): (Vec<_>, Vec<_>) = self.trusted.iter().cloned().partition(is_dropped);
        files::rewrite(
            &self.path.join(SERVER_CERTIFICATES),
            &encode_certificates(&kept),
        )?;

        let lines = dropped
            .iter()
            .map(|der| format!("Dropped {}\n", subject(der)));
        Ok(format!(
            "{}{}Each client accepts the former certificates until it has the new file.\n{}",
            lines.collect::<String>(),
            copy_reminder(self.path),
            self.step_for_clients()
        ))
    }

    fn step_for_clients(&self) -> String {
        format!(
            "Give {} to all clients, edge servers and clusters that unseal with this one.\n   \
             'kes access grant APPLICATION' updates the copy in an application's directory. MinIO \
             needs a restart.\n   \
             A named admin is a client too: load {} after your own 'env'.\n",
            self.quoted_path(SERVER_CERTIFICATES),
            self.quoted_path(ADMIN_ENVIRONMENT)
        )
    }
}
