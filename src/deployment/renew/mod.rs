//! `kes cert renew`: renews the certificates of the nodes in a directory of `kes init`, or replaces
//! their [authority](crate::directory::certificates).
//!
//! Clients trust the certificates in `servers.crt`. The command first checks that the running nodes
//! present certificates from this directory, and then performs the step that the flags select.
//!
//! Without a flag, the current authority signs new certificates. Replacing it takes three steps,
//! which are in the module `authority`: `--new-authority` creates the next authority and adds it to
//! `servers.crt`, `--switch` renews the nodes with it, and `--drop-old` removes the former
//! certificates from `servers.crt`. `--cancel` undoes the first step.
//!
//! The certificate of a former authority is *outdated* while it is still in `servers.crt`, and
//! *dropped* once it was removed from there.

mod authority;
mod clocks;
mod node_checks;
mod renewal;

use std::collections::BTreeSet;
use std::path::Path;

use keswick_base::os::files;
use keswick_base::text::quoting::{quote, shell_word};
use keswick_crypto::tls::authority::{Authority, has_keswick_issuer};

use self::clocks::clock_warning;
use self::renewal::Renewal;
use crate::DeploymentError;
use crate::directory::DEFAULT_DIRECTORY;
use crate::directory::certificates::{
    AUTHORITY_FILE, CERTIFICATE_FILE, Certificate, NEXT_AUTHORITY_FILE, names_of, read_authority,
    read_certificates, verifies,
};
use crate::directory::comparison::{Comparison, DifferenceKind};
use crate::directory::deployed::Deployed;
use crate::directory::layout::PlannedNode;
use crate::directory::node_config::NodeConfig;
use crate::directory::refused;
use crate::directory::running_cluster::{RunningCluster, UserCredentials, Verification};
use crate::environment_file::SERVER_CERTIFICATES;
use crate::notice::warn_all;
use keswick_client::unchecked::Notice;

/// What the operator has specified about the renewal.
pub struct Request<'a> {
    /// Directory of `kes init`.
    pub directory: &'a Path,
    /// Names of the nodes to renew. If it is empty, all members are renewed.
    pub nodes: &'a [String],
    /// Names that renewed certificates get besides their former ones.
    pub added_names: &'a [String],
    /// The step to perform.
    pub step: Step,
    /// Whether [`Step::DropOld`] continues although a member is not reached, or not in the
    /// directory.
    pub force: bool,
}

/// The step that the flags select.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The current authority signs new certificates.
    Renew,
    /// Creates the next authority, and adds it to `servers.crt`.
    NewAuthority,
    /// Makes the next authority the current one, and renews the certificates with it.
    Switch,
    /// Removes the outdated certificates from `servers.crt`.
    DropOld,
    /// Deletes the next authority.
    Cancel,
}

/// Performs the step of `args`. Returns the instructions for the user.
pub async fn run(
    args: &Request<'_>,
    user: UserCredentials,
    notify: fn(Notice),
) -> Result<String, DeploymentError> {
    let path = args.directory;
    let all_configs = NodeConfig::read_all(path)?;
    // Don't verify the nodes' certificates: they may have expired, which this command repairs.
    let cluster =
        RunningCluster::of_directory(path, &all_configs, user, Verification::Skipped).await;
    let comparison = Comparison::new(path, &all_configs, cluster);

    let configs = select(args, all_configs, &comparison, notify)?;
    refuse_if_outdated(args, &configs, &comparison)?;
    warn_of_differences(args, &comparison, notify);
    warn_all(notify, clock_warning(&comparison));

    let mut directory = Directory {
        path,
        authority: read_authority(&path.join(AUTHORITY_FILE))?,
        trusted: read_certificates(&path.join(SERVER_CERTIFICATES))?,
        nodes: Vec::new(),
        added_names: args.added_names,
    };
    // If all nodes have moved to the operator's own CA, clients need none of our authorities.
    if args.step == Step::DropOld && directory.uses_other_ca(&configs, &comparison) {
        return directory.drop_trusted(|der| has_keswick_issuer(der));
    }

    // The cancelled authority has signed nothing, so the nodes do not matter.
    if args.step != Step::Cancel {
        for config in configs {
            let mut node = directory.read_node(config)?;
            node.presented = directory.check_running_node(&node, &comparison, notify)?;
            directory.nodes.push(node);
        }
    }

    run_step(args, &directory, &comparison, notify)
}

/// Performs the step that `args` selects. Returns the instructions for the user.
fn run_step(
    args: &Request<'_>,
    directory: &Directory<'_>,
    comparison: &Comparison,
    notify: fn(Notice),
) -> Result<String, DeploymentError> {
    // Whether a new authority was created, and waits for `--switch`.
    let has_next = files::exists(&directory.path.join(NEXT_AUTHORITY_FILE))?;
    match (args.step, &directory.authority) {
        (Step::Cancel, _) => directory.cancel_authority(),
        (Step::NewAuthority, _) => directory.introduce_authority(),
        (Step::Switch, _) if has_next => directory.switch_authority(comparison, notify),
        (Step::DropOld, _) if has_next => Err(refused(
            "the nodes do not use the new authority yet; use '--switch' first",
        )),
        (_, None) => introduce_first_authority(args, directory, has_next),
        (Step::Renew, Some(authority)) => directory.renew(authority, Renewal::Routine, notify),
        (Step::Switch, Some(authority)) => resume_switch(directory, authority, notify),
        (Step::DropOld, Some(authority)) => {
            check_next_authority_not_lost(directory, authority)?;
            directory.drop_old(authority, args.force)
        }
    }
}

/// Gives a directory without an authority its first one. Fails if the directory had an authority
/// whose file was lost, or if a flag needs an authority.
fn introduce_first_authority(
    args: &Request<'_>,
    directory: &Directory<'_>,
    has_next: bool,
) -> Result<String, DeploymentError> {
    let has_lost_authority =
        !has_next && directory.trusted.iter().any(|der| has_keswick_issuer(der));
    if has_lost_authority {
        return Err(refused(&format!(
            "{} is missing; put it back, or replace the authority with '--new-authority'",
            directory.quoted_path(AUTHORITY_FILE)
        )));
    }
    if args.step != Step::Renew || !args.added_names.is_empty() {
        return Err(refused(
            "there is no authority yet; run the command without this flag first",
        ));
    }
    directory.introduce_authority()
}

/// Performs `--switch` when no next authority waits. An earlier `--switch` has made `authority` the
/// current one, but may not have renewed all nodes.
fn resume_switch(
    directory: &Directory<'_>,
    authority: &Authority,
    notify: fn(Notice),
) -> Result<String, DeploymentError> {
    check_next_authority_not_lost(directory, authority)?;
    if !directory.trusts_outdated(authority) {
        return Err(refused(
            "there is no new authority to switch to; begin with '--new-authority'",
        ));
    }
    directory.renew(authority, Renewal::Switch, notify)
}

/// Checks a directory that has no file of a next authority. If clients trust a newer authority than
/// the `current` one, that file was lost.
fn check_next_authority_not_lost(
    directory: &Directory<'_>,
    current: &Authority,
) -> Result<(), DeploymentError> {
    if directory.has_successor(current) {
        return Err(refused(&format!(
            "{} is missing; put it back, or begin again with '--new-authority'",
            directory.quoted_path(NEXT_AUTHORITY_FILE)
        )));
    }
    Ok(())
}

/// Returns the nodes that `args` names. Without names, returns all `configs` except those of remote
/// nodes that are no longer members. A node that is still being installed (`is_new`) is not a
/// member yet, but is included.
fn select(
    args: &Request<'_>,
    mut configs: Vec<NodeConfig>,
    comparison: &Comparison,
    notify: fn(Notice),
) -> Result<Vec<NodeConfig>, DeploymentError> {
    let path = args.directory;
    if !args.nodes.is_empty() {
        let find = |name: &String| {
            NodeConfig::find(path, name)?.ok_or_else(|| {
                refused(&format!("'{}' has no node {}", path.display(), quote(name)))
            })
        };
        return BTreeSet::from_iter(args.nodes)
            .into_iter()
            .map(find)
            .collect();
    }

    let mut deployed = Deployed::read(path)?;
    configs.retain(|node| {
        let name = node.name();
        let is_left_out = comparison.has(DifferenceKind::NotMember, &name)
            && !node.runs_from_this_directory()
            && !deployed.node(&name).is_new;
        if is_left_out {
            notify(Notice::Warning(format!(
                "{name} is not a member, so it is renewed only if you name it"
            )));
        }
        !is_left_out
    });
    Ok(configs)
}

/// Fails if the directory is outdated in a way that the selected step would spread to nodes or
/// clients.
fn refuse_if_outdated(
    args: &Request<'_>,
    nodes: &[NodeConfig],
    comparison: &Comparison,
) -> Result<(), DeploymentError> {
    // Whether the running node presents a name that its renewed certificate would lack.
    let loses_name = |node: &NodeConfig| {
        let names_in_directory = read_certificates(&node.directory.join(CERTIFICATE_FILE))
            .map(|chain| names_of(&chain[0]))
            .unwrap_or_default();
        let Some(Ok(presented_chain)) = comparison.presented.get(&node.name()) else {
            return false;
        };
        names_of(&presented_chain[0])
            .iter()
            .any(|name| !names_in_directory.contains(name) && !args.added_names.contains(name))
    };

    let is_unforced_drop = args.step == Step::DropOld && !args.force;
    let are_members_unknown = comparison.cluster.is_err();
    let would_spread = |difference: DifferenceKind, affected_node: &str| match difference {
        // The cluster's authority was replaced, but not in this copy of the directory.
        DifferenceKind::Authority => true,
        DifferenceKind::ServedName => nodes
            .iter()
            .any(|node| node.name() == affected_node && loses_name(node)),
        // The directory lacks a member, or marks it as removed. That member may still use a
        // certificate that `--drop-old` would make clients reject.
        DifferenceKind::MissingMember | DifferenceKind::MarkedMember => is_unforced_drop,
        // A cluster with another admin may refuse to list its members, so a member that the
        // directory lacks would go unnoticed.
        DifferenceKind::Admin => is_unforced_drop && are_members_unknown,
        _ => false,
    };
    comparison.refuse(would_spread)
}

/// Warns of members that the renewal may miss.
fn warn_of_differences(args: &Request<'_>, comparison: &Comparison, notify: fn(Notice)) {
    warn_all(
        notify,
        comparison.warnings(&[DifferenceKind::MissingMember, DifferenceKind::MarkedMember]),
    );
    if args.step == Step::DropOld {
        warn_all(notify, comparison.warning_if_incomplete());
    }
    if comparison.cluster.is_err() && args.nodes.is_empty() {
        for name in NodeConfig::read_removed(args.directory)
            .iter()
            .map(NodeConfig::name)
        {
            notify(Notice::Note(format!(
                "{name} is marked as removed; if it is a member again, run 'kes cluster add \
                 --files-only {name}', and repeat this command"
            )));
        }
    }
}

/// A node whose certificate this command may replace.
struct Node {
    config: NodeConfig,
    /// The node's name, host and ports.
    planned: PlannedNode,
    /// The certificate in the node's directory.
    certificate: Certificate,
    /// The certificates that earlier renewals have replaced.
    former: Vec<Certificate>,
    /// Whether the node reads the files in its directory, so that nothing has to be copied.
    reads_files_in_place: bool,
    /// The certificate of the running node, or `None` if the node was not reached.
    presented: Option<Certificate>,
}

/// A directory of `kes init`, with the selected nodes.
struct Directory<'a> {
    path: &'a Path,
    authority: Option<Authority>,
    /// The certificates in `servers.crt`, which clients trust.
    trusted: Vec<Certificate>,
    nodes: Vec<Node>,
    /// Names that renewed certificates get besides their former ones.
    added_names: &'a [String],
}

impl Directory<'_> {
    /// Returns whether clients accept `chain`, for any of its names.
    fn is_trusted(&self, chain: &[Certificate]) -> bool {
        verifies(&self.trusted, chain, /* host */ None)
    }

    /// Returns this command with `flag`.
    fn command(&self, flag: &str) -> String {
        if self.path == Path::new(DEFAULT_DIRECTORY) {
            format!("kes cert renew {flag}")
        } else {
            format!(
                "kes cert renew --directory {} {flag}",
                shell_word(&self.path.to_string_lossy())
            )
        }
    }

    /// Returns the path of the entry `name`, quoted for a shell.
    fn quoted_path(&self, name: &str) -> String {
        shell_word(&self.path.join(name).to_string_lossy())
    }
}
