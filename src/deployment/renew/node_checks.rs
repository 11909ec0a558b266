//! Reads the certificates of each node, and checks that `kes cert renew` may replace them.
//!
//! The command only replaces certificates that come from the directory of `kes init`, and never
//! those of the operator's own CA.

use keswick_crypto::tls::authority::has_keswick_issuer;

use super::{Directory, Node};
use crate::DeploymentError;
use crate::directory::certificates::{
    CERTIFICATE_FILE, Certificate, is_signed_by, read_certificates, subject,
};
use crate::directory::comparison::{Comparison, DifferenceKind};
use crate::directory::key_pairs;
use crate::directory::node_config::NodeConfig;
use crate::directory::refused;
use crate::environment_file::SERVER_CERTIFICATES;
use keswick_client::unchecked::Notice;

impl Directory<'_> {
    /// Returns whether all `nodes` present a certificate of a trusted CA of the operator.
    pub(super) fn uses_other_ca(&self, nodes: &[NodeConfig], comparison: &Comparison) -> bool {
        nodes
            .iter()
            .all(|node| match comparison.presented.get(&node.name()) {
                Some(Ok(chain)) => self.is_from_operator_ca(&chain[0]) && self.is_trusted(chain),
                _ => false,
            })
    }

    /// Returns whether the operator's own CA has issued a node's `certificate`. A certificate that
    /// is itself in `servers.crt` doesn't count, because that is how clients trust a self-signed
    /// one.
    fn is_from_operator_ca(&self, certificate: &Certificate) -> bool {
        !has_keswick_issuer(certificate) && !self.trusted.contains(certificate)
    }

    /// Reads the certificates of a node from the directory. Fails if this command can't renew them:
    /// if the node reads other files, clients don't trust them, or the operator's own CA has issued
    /// them.
    pub(super) fn read_node(&self, config: NodeConfig) -> Result<Node, DeploymentError> {
        let planned = config.node()?;
        let file = config.directory.join(CERTIFICATE_FILE);
        let name = &planned.name;
        let mut chain = read_certificates(&file)?;

        let reads_files_in_place = config.reads_own_key_pair();
        // Nothing installs files for a node on this machine, so it must read those in its folder.
        let runs_on_this_machine = planned.home.is_some();
        if runs_on_this_machine && !reads_files_in_place {
            return Err(refused(&format!(
                "'tls.key' and 'tls.cert' of {name} do not name the files in {}",
                self.quoted_path(name)
            )));
        }

        // A node that was not a member while the authority was replaced still has a certificate of
        // the dropped authority. Accept no other chain that clients don't trust.
        if !self.is_trusted(&chain)
            && !key_pairs::is_from_dropped_authority(self.path, &config, &chain)
        {
            return Err(refused(&format!(
                "{} does not verify {}, so it is unknown what clients trust. If you use your own \
                 CA, renew the certificate there",
                self.quoted_path(SERVER_CERTIFICATES),
                file.display()
            )));
        }

        let certificate = chain.swap_remove(0);
        if self.is_from_operator_ca(&certificate) {
            return Err(refused(&format!(
                "{} is from your own CA; renew it there",
                file.display()
            )));
        }

        let mut former = Vec::new();
        for (_, path) in key_pairs::former(self.path, name)? {
            former.push(read_certificates(&path)?.swap_remove(0));
        }

        Ok(Node {
            config,
            planned,
            certificate,
            former,
            reads_files_in_place,
            presented: None,
        })
    }

    /// Returns the certificate that `node` presents, or `None` if it is not reached. Fails if the
    /// certificate is not from this directory.
    pub(super) fn check_running_node(
        &self,
        node: &Node,
        comparison: &Comparison,
        notify: fn(Notice),
    ) -> Result<Option<Certificate>, DeploymentError> {
        let name = &node.planned.name;
        let url = node.planned.url();

        let presented = match comparison.presented.get(&node.config.name()) {
            None => return Ok(None),
            Some(Ok(chain)) => chain[0].clone(),
            Some(Err(error)) => {
                if !node.reads_files_in_place {
                    notify(Notice::Warning(format!(
                        "it is unknown which certificate {name} uses ({url}: {error}); do not \
                         install new files over those of your own CA"
                    )));
                }
                return Ok(None);
            }
        };

        let is_signed = self
            .authority
            .as_ref()
            .is_some_and(|authority| is_signed_by(authority, &presented));
        // Whether the certificate is from a former authority that clients no longer trust.
        let is_dropped = comparison.has(DifferenceKind::DroppedAuthority, &node.config.name());
        let is_known = is_signed
            || is_dropped
            || presented == node.certificate
            || node.former.contains(&presented);
        if !is_known {
            return Err(refused(&format!(
                "{name} at {url} presents another certificate ({}) than this directory has. If it \
                 is your own, renew it with your CA",
                subject(&presented)
            )));
        }
        Ok(Some(presented))
    }
}
