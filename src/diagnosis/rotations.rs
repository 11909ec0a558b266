//! Names the next step of an unfinished rotation of the root key or the join secret.
//!
//! Each member loads a list of root keys and a list of join secrets. A rotation has these steps,
//! each on all members: add the new secret as the second one, put it first, and remove the former
//! one. Before that removal, a rotation of the root key also makes the new key the *active root
//! key*, which encrypts the data. The lists that the members report show which step is next.
//!
//! Here, "secret" means a root key or a join secret. The reports have only the IDs of the secrets.

use keswick_wire::diagnosis::{
    ConfiguredSecrets, LoadedSecrets, ROOT_KEY_AS_JOIN_SECRET, SecretFacts,
};

use crate::finding::Finding;
use crate::finding::Severity::{Note, Warning};
use crate::observations::Observations;

/// Code of the findings about the root key.
const ROOT_KEY: &str = "root_key_rotation";
/// Code of the findings about the join secret.
const JOIN_SECRET: &str = "join_secret_rotation";

/// The secrets of one member.
struct Member<'a> {
    name: &'a str,
    /// What the running member has loaded.
    facts: &'a SecretFacts,
    /// What the member's files have, if that is known.
    files: Option<&'a ConfiguredSecrets>,
}

/// The secrets of one kind, with the name of each member that reports them.
struct SecretLists<'a>(Vec<(&'a str, &'a LoadedSecrets)>);

impl<'a> SecretLists<'a> {
    /// Returns the first secret of each member.
    fn first_secrets(&self) -> impl Iterator<Item = &'a String> {
        self.0.iter().filter_map(|(_, list)| list.loaded.first())
    }

    /// Returns any loaded secret except `id`.
    fn other_than(&self, id: &String) -> Option<&'a String> {
        self.0
            .iter()
            .flat_map(|(_, list)| &list.loaded)
            .find(|other| *other != id)
    }

    /// Returns whether a member knows that a rotation has replaced the secret `id`.
    fn is_former(&self, id: &String) -> bool {
        self.0.iter().any(|(_, list)| list.former.contains(id))
    }

    /// Returns the names of the members whose secrets meet the `condition`.
    fn members(&self, condition: impl Fn(&[String]) -> bool) -> Vec<&'a str> {
        self.0
            .iter()
            .filter(|(_, list)| condition(&list.loaded))
            .map(|(name, _)| *name)
            .collect()
    }

    /// Returns whether all members have loaded the secret `id`.
    fn is_everywhere(&self, id: &String) -> bool {
        self.0.iter().all(|(_, list)| list.loaded.contains(id))
    }
}

pub(crate) fn findings(observations: &Observations<'_>) -> Vec<Finding> {
    let members = observations
        .members()
        .filter_map(|(name, facts)| {
            Some(Member {
                name,
                facts: facts.secrets.as_ref()?,
                files: observations.nodes[name].config.secrets.as_ref(),
            })
        })
        .collect::<Vec<_>>();
    // Check whether every member has reported its secrets.
    let is_complete =
        members.len() == observations.nodes.len() && observations.silent_members().is_empty();

    // For each kind of secret, report only the first problem that applies.
    let root_key = not_loaded(&members, ROOT_KEY, "root_key", |files, facts| {
        files.root_keys != facts.root_keys.loaded
    })
    .or_else(|| unfinished_encryption(&members))
    .or_else(|| next_root_key_step(&members, is_complete));
    let join_secret = not_loaded(&members, JOIN_SECRET, "join_secret", |files, facts| {
        files.join_secrets != facts.join_secrets.loaded
    })
    .or_else(|| next_join_secret_step(&members, is_complete));

    let mut findings = root_key.into_iter().chain(join_secret).collect::<Vec<_>>();
    for finding in &mut findings {
        if !is_complete {
            finding.facts =
                "not all members report their secrets, and each step must be done on all of them"
                    .to_owned();
        }
    }
    findings
}

/// Reports the members whose files differ from what they have loaded. `setting` names the kind of
/// secret in the message, and `differs` compares the secrets of that kind.
fn not_loaded(
    members: &[Member<'_>],
    code: &'static str,
    setting: &str,
    differs: fn(&ConfiguredSecrets, &SecretFacts) -> bool,
) -> Option<Finding> {
    let outdated_members = members.iter().filter(|member| {
        member
            .files
            .is_some_and(|files| differs(files, member.facts))
    });

    let message =
        format!("needs a reload: `cluster.{setting}` differs from what the node has loaded");
    let action = "run 'kes reload', which names any obstacle; see operate/root-key.md";
    let finding =
        Finding::new(Warning, code, message, action).on(outdated_members.map(|member| member.name));
    (!finding.nodes.is_empty()).then_some(finding)
}

/// Reports that the data is being encrypted with a new root key, or that this was interrupted.
fn unfinished_encryption(members: &[Member<'_>]) -> Option<Finding> {
    if let Some(member) = members.iter().find(|member| member.facts.runs_rotation) {
        return Some(
            Finding::new(
                Note,
                ROOT_KEY,
                "is rotating the root key",
                "wait, and keep both keys in the files",
            )
            .on([member.name]),
        );
    }

    let id = &members
        .iter()
        .find(|member| member.facts.rotation_is_unfinished)?
        .facts
        .active_root_key;

    let message = format!(
        "the rotation to root key {id} was interrupted, so the data and new snapshots need the \
         former key too"
    );
    let action = "with that key first in all files, repeat 'kes cluster root-key rotate --save \
                  FILE'; see step 4 of 'Rotate the root key' in operate/root-key.md";
    Some(Finding::new(Warning, ROOT_KEY, message, action))
}

/// Reports root keys besides the active one. `is_complete` says whether all members are among the
/// `members`.
fn next_root_key_step(members: &[Member<'_>], is_complete: bool) -> Option<Finding> {
    let active = &members.first()?.facts.active_root_key;
    // Give no advice while a member lags behind, which other findings report.
    if members
        .iter()
        .any(|member| member.facts.active_root_key != *active)
    {
        return None;
    }

    let lists = SecretLists(
        members
            .iter()
            .map(|member| (member.name, &member.facts.root_keys))
            .collect(),
    );
    if let Some(first) = lists.first_secrets().find(|first| *first != active) {
        return Some(inactive_first_key(&lists, first, active));
    }

    // All members have the active key first. Any other key is either a new one that is not in use
    // yet, or a former one.
    let other = lists.other_than(active)?;
    let finding = if lists.is_former(other) {
        former_key(members, is_complete, other, active)
    } else {
        unused_key(&lists, other, active)
    };
    Some(finding.on(lists.members(|loaded| loaded.contains(other))))
}

/// Reports the root key `unused`, which is loaded, but is neither the `active` nor a former one.
fn unused_key(lists: &SecretLists<'_>, unused: &String, active: &str) -> Finding {
    let action = if lists.is_everywhere(unused) {
        "if that key is the newer one, put it first on all nodes, and reload; otherwise keep a \
         copy of its line for older snapshots, and remove it; see step 3 of 'Rotate the root key' \
         in operate/root-key.md"
    } else {
        "if that key is the newer one, add it on the other nodes too, and reload; otherwise keep a \
         copy of its line for older snapshots, and remove it; see step 2 of 'Rotate the root key' \
         in operate/root-key.md"
    };

    let message = format!(
        "a rotation of the root key is unfinished: it has loaded the unused root key {unused} \
         besides the active one, {active}"
    );
    Finding::new(Note, ROOT_KEY, message, action)
}

/// Reports the root key `former`, which is still loaded although `active` has replaced it.
fn former_key(members: &[Member<'_>], is_complete: bool, former: &str, active: &str) -> Finding {
    let message = format!(
        "a rotation of the root key is unfinished: it has loaded the former root key {former} \
         besides the active one, {active}"
    );

    let may_be_needed = !is_complete || members.iter().any(|member| member.facts.has_old_records);
    if may_be_needed {
        let action = "wait until 'kes cluster status' names no members with older records; see \
                      step 5 of 'Rotate the root key' in operate/root-key.md";
        return Finding::new(Note, ROOT_KEY, message, action);
    }

    // Without a join secret, nodes authenticate each other with the root key. A holder of the
    // former key can then still pose as a node.
    let authenticates_nodes = members
        .iter()
        .flat_map(|member| &member.facts.join_secrets.loaded)
        .any(|id| id == ROOT_KEY_AS_JOIN_SECRET);
    let severity = if authenticates_nodes { Warning } else { Note };
    let action = "keep a copy of its line for older snapshots, leave only the first key in the \
                  files, and reload; see step 6 of 'Rotate the root key' in operate/root-key.md";
    Finding::new(severity, ROOT_KEY, message, action)
}

/// Reports that members list the root key `first` before the `active` one.
///
/// Unless `first` is known as a former key, it may be newer or older than the active one, as after
/// a restore. The advice then names the step for either case.
fn inactive_first_key(lists: &SecretLists<'_>, first: &String, active: &str) -> Finding {
    let action = if lists.is_former(first) {
        "a rotation has replaced the first key: put the active key first, and reload"
    } else if lists.first_secrets().all(|other| other == first) {
        "if the first key is the newer one, run 'kes cluster root-key rotate --save FILE'; \
         otherwise put the active key first, and reload"
    } else {
        "if the first key is the newer one, put it first on the other nodes too, reload, and run \
         'kes cluster root-key rotate --save FILE'; otherwise put the active key first, and reload"
    };

    let message = format!(
        "a rotation of the root key is unfinished: the first root key is {first}, but the data and \
         new snapshots are encrypted with root key {active}"
    );
    Finding::new(Warning, ROOT_KEY, message, action)
        .on(lists.members(|loaded| loaded.first() == Some(first)))
}

/// Reports members that disagree on the first join secret, or that accept a second one.
fn next_join_secret_step(members: &[Member<'_>], is_complete: bool) -> Option<Finding> {
    let lists = SecretLists(
        members
            .iter()
            .map(|member| (member.name, &member.facts.join_secrets))
            .collect(),
    );
    // Choose the secret that all members should have first: preferably one that is not former.
    let first = lists
        .first_secrets()
        .find(|first| !lists.is_former(first))
        .or_else(|| lists.first_secrets().next())?;

    let differing = lists.members(|loaded| loaded.first() != Some(first));
    if !differing.is_empty() {
        let message = format!(
            "a change of the join secret is unfinished: it has another first join secret than {}",
            lists
                .members(|loaded| loaded.first() == Some(first))
                .join(", ")
        );
        let action = "on all nodes, write the new secret above the former one, and reload; see \
                      step 3 of 'Join secrets' in operate/root-key.md";
        return Some(Finding::new(Warning, JOIN_SECRET, message, action).on(differing));
    }

    let other = lists.other_than(first)?;
    let action = if !is_complete {
        "keep both lines until all members run and have them; see 'Join secrets' in \
         operate/root-key.md"
    } else if lists.is_former(other) {
        "check that the first line is the new secret, leave only that line in the files, and \
         reload; see step 4 of 'Join secrets' in operate/root-key.md"
    } else if lists.is_everywhere(other) {
        "if the second line is the newer one, swap the lines on all nodes, otherwise remove it; \
         then reload; see step 3 of 'Join secrets' in operate/root-key.md"
    } else {
        "if the second line is the newer one, add it on the other nodes too, otherwise remove it; \
         then reload; see step 2 of 'Join secrets' in operate/root-key.md"
    };

    Some(
        Finding::new(
            Warning,
            JOIN_SECRET,
            "a change of the join secret is unfinished: it accepts a second join secret",
            action,
        )
        .on(lists.members(|loaded| loaded.contains(other))),
    )
}
