//! Gives the nodes new certificates, and says how to install them.

use std::slice;

use keswick_base::os::files;
use keswick_base::text::quoting::shell_word;
use keswick_crypto::tls::authority::{Authority, has_keswick_issuer};

use super::{Directory, Node};
use crate::DeploymentError;
use crate::directory::certificates::{
    CERTIFICATE_FILE, Certificate, KEY_FILE, NEXT_AUTHORITY_FILE, is_signed_by,
};
use crate::directory::inventory::{INVENTORY_FILE, deploy_command};
use crate::directory::key_pairs::{self, FORMER_PAIRS};
use crate::directory::layout::PlannedNode;
use crate::directory::refused;
use crate::environment_file::SERVER_CERTIFICATES;
use crate::notice::with_warnings;
use keswick_client::unchecked::Notice;

/// Why the certificates of the nodes are renewed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Renewal {
    /// Every node gets a new certificate from the [authority](crate::directory::certificates) that
    /// it uses already.
    Routine,
    /// The nodes move to a new authority. Those that have its certificate already are skipped.
    Switch,
}

impl Directory<'_> {
    /// Renews the certificates of the nodes with `authority`, and reports a change for each node.
    /// Returns the instructions for the user.
    pub(super) fn renew(
        &self,
        authority: &Authority,
        renewal: Renewal,
        notify: fn(Notice),
    ) -> Result<String, DeploymentError> {
        self.check_trusted(authority)?;
        // A routine renewal must not move a node to this authority: clients may not trust it yet.
        if renewal == Renewal::Routine
            && let Some(node) = self
                .nodes
                .iter()
                .find(|node| self.needs_switch(node, authority))
        {
            return Err(refused(&format!(
                "{} does not use the current authority yet. Once all clients have {}, use \
                 '--switch'",
                node.planned.name,
                self.quoted_path(SERVER_CERTIFICATES)
            )));
        }

        for node in &self.nodes {
            let has_switched =
                renewal == Renewal::Switch && is_signed_by(authority, &node.certificate);
            let result = if has_switched {
                format!(
                    "{} already has a certificate of the new authority",
                    node.planned.name
                )
            } else {
                with_warnings(notify, |warnings| {
                    key_pairs::renew(
                        self.path,
                        &node.config,
                        authority,
                        self.added_names,
                        warnings,
                    )
                })?
            };
            let message = match self.installation_steps(node) {
                Some(steps) => format!("{result}. {steps}"),
                None => format!("{result}\n"),
            };
            notify(Notice::Change(message));
        }

        self.instructions_after_renewal(authority)
    }

    /// Returns whether clients may rely on a certificate of `node` that `authority` has not signed.
    fn needs_switch(&self, node: &Node, authority: &Authority) -> bool {
        // No client relies on a removed member.
        if node.config.is_marked_as_removed() {
            return false;
        }

        let is_from_other_issuer = |der: &&Certificate| !is_signed_by(authority, der);
        // Clients reject a certificate of a dropped authority anyway.
        node.presented
            .iter()
            .chain([&node.certificate])
            .filter(is_from_other_issuer)
            .any(|der| !self.has_dropped_issuer(der))
    }

    /// Returns whether `certificate` is from a former authority that clients no longer trust.
    fn has_dropped_issuer(&self, certificate: &Certificate) -> bool {
        has_keswick_issuer(certificate) && !self.is_trusted(slice::from_ref(certificate))
    }

    /// Returns how to install the renewed certificates, and which step comes next.
    fn instructions_after_renewal(&self, authority: &Authority) -> Result<String, DeploymentError> {
        let next_step = if files::exists(&self.path.join(NEXT_AUTHORITY_FILE))? {
            // A next authority waits for `--switch`, so its predecessor has signed the new
            // certificates.
            format!(
                "The former authority has signed. Once clients trust the new one, run:\n\n    {}\n",
                self.command("--switch")
            )
        } else if self.trusts_outdated(authority) {
            format!(
                "Clients still accept the former certificates. To end that, run this when all \
                 nodes have new ones:\n\n    {}\n",
                self.command("--drop-old")
            )
        } else {
            "Clients need no change. They also accept the former keys: if one was stolen, use \
             '--new-authority'.\n"
                .to_owned()
        };

        let with_ansible = if self.uses_playbooks() {
            let command = deploy_command(&shell_word(&self.path.to_string_lossy()));
            format!("\nInstall all files with Ansible:\n\n    {command}\n")
        } else {
            String::new()
        };
        Ok(format!(
            "{with_ansible}\nA running node uses new files within seconds. The former ones are in \
             {}.\n\
             {next_step}",
            self.quoted_path(FORMER_PAIRS)
        ))
    }

    /// Returns whether the playbooks install the files of the nodes.
    fn uses_playbooks(&self) -> bool {
        self.path.join(INVENTORY_FILE).is_file()
            && !self.nodes.iter().all(|node| node.reads_files_in_place)
    }

    /// Returns how to install the key pair of `node` by hand, or `None` if that is not needed.
    fn installation_steps(&self, node: &Node) -> Option<String> {
        let PlannedNode { name, host, .. } = &node.planned;
        if node.reads_files_in_place || self.uses_playbooks() {
            return None;
        }

        let install = |setting, file| {
            let target = node
                .config
                .get(setting)
                .unwrap_or_else(|| format!("/etc/kes/{file}"));
            format!(
                "    sudo install --backup=numbered -o kes -g kes -m 0600 {}/{file} {}\n",
                self.quoted_path(name),
                shell_word(&target)
            )
        };

        Some(format!(
            "Copy two files to {host}, and run there:\n{}{}",
            install("tls.key", KEY_FILE),
            install("tls.cert", CERTIFICATE_FILE)
        ))
    }
}
