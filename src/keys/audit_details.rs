//! Adds the details of a key change, such as the edited attributes, to its audit record.

use keswick_access::Request;
use keswick_access::audit::Detail;
use keswick_keystore::command::{AliasChange, Change, Deleted, PurgePrecondition, RestoreMode};
use keswick_state_machine::KeyEdit;

/// Adds what the path of `request` doesn't show about `change` to its audit record.
pub(crate) fn add_details(request: &Request<'_>, change: &Change) {
    let add = |name, text: &str| request.add_detail(name, Detail::text(text));

    match change {
        Change::Edit(edit) | Change::CreateWith(_, edit) => add_edit(request, edit),
        Change::CreateSigning { key_type, edit, .. } => {
            add("key_type", key_type.as_str());
            add_edit(request, edit);
        }
        Change::Import(_, edit) => {
            add("origin", "Vault");
            add_edit(request, edit);
        }
        Change::Alias(_, AliasChange::Create) => add("edit", "alias created"),
        Change::Alias(_, AliasChange::Delete) => add("edit", "alias deleted"),
        Change::Alias(_, AliasChange::MoveFrom(former)) => {
            add("edit", "alias moved");
            add("former_key", former);
        }
        Change::Schedule(hours) => add("every_hours", &hours.to_string()),
        Change::Restore(deleted, mode) => {
            add_removed_id(request, *deleted);
            match mode {
                RestoreMode::OriginalName | RestoreMode::As(_) => {}
                RestoreMode::Disabled => add("effect", "disabled"),
                // The removed key is merged into the current key of the same name. With
                // `gives_hmac`, HMACs are computed with the removed key from then on.
                RestoreMode::AddToKey { gives_hmac: false } => add("effect", "added"),
                RestoreMode::AddToKey { gives_hmac: true } => add("effect", "added-with-hmac"),
            }
        }
        Change::Purge(deleted, precondition) => {
            add_removed_id(request, *deleted);
            if *precondition == PurgePrecondition::Skipped {
                add("forced", "true");
            }
        }
        // The request handlers add the version number themselves, so that it also appears in the
        // record of an invalid request, which never gets here.
        Change::Disable(_) | Change::Enable(_) | Change::Remove(_) => {}
        Change::Create(..) | Change::Rotate(_) | Change::Delete | Change::DeleteRestorably => {}
    }
}

/// Adds the ID of the removed key or KV secret that `deleted` names to the audit record. Adds
/// nothing for a removed version of the current key, which has only a number.
pub fn add_removed_id(request: &Request<'_>, deleted: Deleted) {
    if let Deleted::Key(id) | Deleted::AddedVersion(id, _) = deleted {
        request.add_detail("removed_id", Detail::Text(format!("{id:032x}")));
    }
}

/// Adds the attributes that `edit` changes. Omits the description and the values of tags, which are
/// free text that may be confidential.
fn add_edit(request: &Request<'_>, edit: &KeyEdit) {
    let add = |name, text: &str| request.add_detail(name, Detail::text(text));

    match edit.is_protected {
        Some(true) => add("edit", "deletion not allowed"),
        Some(false) => add("edit", "deletion allowed"),
        None => {}
    }
    if let Some(hours) = edit.rotate_every {
        add("every_hours", &hours.to_string());
    }
    match edit.description.as_deref() {
        Some("") => add("description", "removed"),
        Some(_) => add("description", "set"),
        None => {}
    }

    let tags = edit.tags.keys().cloned().collect::<Vec<_>>();
    let removed_tags = edit.removed_tags.clone();
    for (name, tags) in [("tags", tags), ("removed_tags", removed_tags)] {
        if !tags.is_empty() {
            request.add_detail(name, Detail::List(tags));
        }
    }
}
