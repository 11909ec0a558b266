//! Explains to the operator why a client can't use a key. The client's response has fewer details.
//!
//! [`explain`] describes a failure when it occurs. A diagnosis later shows a summary of each
//! client's failures, and [`update_summaries`] first marks or drops those that have been resolved
//! since.
//!
//! In a summary, `keys` names the affected keys, and `message` describes the latest failure.
//! `whole_key` names the key of that failure, if it concerned the whole key and not one version.

use std::time::Instant;

use keswick_access::{ClientProblem, KeyPart, Peer, Request};
use keswick_base::clock::Timestamp;
use keswick_base::name::KeyName;
use keswick_base::text::printable::truncate;
use keswick_base::text::redaction::{redact_name, redact_urls};
use keswick_cluster::SecretError;
use keswick_crypto::signing::SignatureError;
use keswick_keys::predefined_keys::parse_key_names;
use keswick_keys::{KeyError, USES};
use keswick_keystore::StoreError;
use keswick_state_machine::VersionStage;
use keswick_wire::diagnosis::{ClientProblemKind, ClientProblemSummary};
use keswick_wire::kv::SECRET_RIGHTS_PATH;
use keswick_wire::message_texts::KV_FAILURE_PREFIX;

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::error_reply::status_and_message;

/// Maximum length of a name in a description.
const NAME_BYTES_MAX: usize = 200;

/// Why a client's request has failed.
pub(crate) struct Problem {
    pub(crate) kind: ClientProblemKind,
    pub(crate) part: KeyPart,
    pub(crate) cause: String,
}

/// Describes why a known client can't use a key or a KV secret. Returns `None` for other requests,
/// for failures of the server, and for errors that are reported elsewhere.
pub(crate) fn explain(api: &Api, request: &Request<'_>, error: &ApiError) -> Option<Problem> {
    // An AWS request that leads to no key is rejected without an authorization.
    if !request.is_authorized() && !api.authorizer.is_known_identity(request.identity()) {
        return None;
    }

    let path = &request.info.path;
    if let Some(rest) = path.strip_prefix(SECRET_RIGHTS_PATH) {
        return explain_secret(rest.split_once('/')?.1, error);
    }

    // Explain only operations that use a key, such as decrypt. Clients call the others, such as
    // describe, to find out whether a key exists, so their failure is no problem.
    let name = USES
        .iter()
        .find_map(|operation| path.strip_prefix(operation.path()))?;
    let name = request.failed_key().unwrap_or(name);

    if let ApiError::Key(error) = error
        && KeyName::parse(name).is_some()
        && let Some((kind, cause)) = explain_key(api, name, error)
    {
        // A sidecar forwards its client's requests to the nodes of a cluster. Only those nodes know
        // the state of the key, so they report these problems.
        let part = part_of(error);
        return (!api.gateway.is_sidecar()).then_some(Problem { kind, part, cause });
    }
    explain_rejection("key", name, error)
}

/// Describes a request for the key or secret `name` with the text of its `error`, if the client has
/// caused that error. `noun` says what the name belongs to.
fn explain_rejection(noun: &str, name: &str, error: &ApiError) -> Option<Problem> {
    let (status, message) = status_and_message(error);
    // The Vault and AWS APIs turn some of these statuses into 400.
    let is_rejection = matches!(status, 400 | 404 | 409 | 413);
    let is_reported_elsewhere = matches!(
        error,
        ApiError::Refused(_) | ApiError::InvalidBody | ApiError::DisabledForAws(_)
    );

    (is_rejection && !is_reported_elsewhere).then(|| Problem {
        kind: ClientProblemKind::InvalidRequest,
        part: KeyPart::Unknown,
        cause: format!(
            "a request for the {noun} '{}' is rejected: {message}",
            truncate(&redact_name(name), NAME_BYTES_MAX)
        ),
    })
}

/// Returns the kind and description of the problem, or `None` if `error` isn't about an unusable
/// key or ciphertext.
fn explain_key(api: &Api, name: &str, error: &KeyError) -> Option<(ClientProblemKind, String)> {
    Some(match error {
        KeyError::Store(_, error) => match **error {
            StoreError::NotFound => explain_missing_key(api, name),
            StoreError::Deleted { .. } => (
                ClientProblemKind::RemovedKey,
                redact_urls(&error.to_string()),
            ),
            _ => return None,
        },
        // The KES API rejects a name with dots as invalid if no current key has it.
        KeyError::InvalidName(_) if latest_removal(api, name).is_some() => {
            explain_missing_key(api, name)
        }
        KeyError::Disabled => (ClientProblemKind::DisabledKey, disabled_key_message(name)),
        KeyError::VersionDisabled(number) => (
            ClientProblemKind::DisabledKey,
            unusable_version_message(api, name, *number),
        ),
        KeyError::Signature(SignatureError::DisabledVersion) => (
            ClientProblemKind::DisabledKey,
            format!(
                "the requested version of key '{name}' is disabled or removed; AWS KMS clients \
                 always need version 1. See 'kes key info {name}'"
            ),
        ),
        KeyError::WrongPurpose(algorithm) => (
            ClientProblemKind::InvalidRequest,
            format!(
                "key '{name}' has the type {algorithm}, which does not support this operation; a \
                 key either encrypts or signs"
            ),
        ),
        KeyError::NotAuthentic => (
            ClientProblemKind::BadCiphertext,
            bad_ciphertext_message(
                api,
                name,
                "it belongs to another key or context, or is damaged",
            ),
        ),
        KeyError::VersionMissing(number) => {
            let cause = format!("it needs version {number}, which the key does not have");
            (
                ClientProblemKind::BadCiphertext,
                bad_ciphertext_message(api, name, &cause),
            )
        }
        _ => return None,
    })
}

/// Describes why the server can't derive the secrets of its AWS KMS clients from their key. Returns
/// `None` if it can, if that API is off, or if the state of the key is unknown.
pub(crate) async fn explain_clients_key(api: &Api) -> Option<String> {
    // An edge server has no keys. Its central server reports this problem.
    if api.gateway.central().is_some() {
        return None;
    }

    let routes = api.routes.load_full();
    let name = KeyName::parse(&routes.aws()?.clients_key)?;
    let error = api.keys().check_clients_key(name).await.err()?;
    explain_key(api, name.as_str(), &error).map(|(_, cause)| cause)
}

/// Returns the predefined keys that the server has refused to create, and that are still missing.
pub(crate) async fn refused_keys(api: &Api) -> Vec<String> {
    let mut missing = Vec::new();
    let refused = api.config.load().refused_keys.load_full();
    for name in parse_key_names(&refused) {
        if !api.keys().exists(name).await.unwrap_or(false) {
            missing.push(name.to_string());
        }
    }
    missing
}

/// Returns the part of the key that `error` is about.
fn part_of(error: &KeyError) -> KeyPart {
    match error.unusable_version() {
        Some(number) => KeyPart::Version(number),
        None if matches!(error, KeyError::Signature(_)) => KeyPart::Unknown,
        None => KeyPart::Whole,
    }
}

/// Describes why a client can't use the KV `secret`. Returns `None` for failures of the server, and
/// for results that a working client expects.
fn explain_secret(secret: &str, error: &ApiError) -> Option<Problem> {
    let (status, message) = status_and_message(error);
    let needs_operator = match error {
        ApiError::Secret(SecretError::Absent | SecretError::CasMismatch) => return None,
        ApiError::Secret(SecretError::Limit(_)) => true,
        // The request is too large, or this server can't store secrets.
        _ => matches!(status, 413 | 501),
    };
    if !needs_operator {
        return explain_rejection("KV secret", secret, error);
    }

    Some(Problem {
        kind: ClientProblemKind::UnservedRequest,
        part: KeyPart::Unknown,
        cause: format!("{KV_FAILURE_PREFIX}{message} (KV secret '{secret:.NAME_BYTES_MAX$}')"),
    })
}

/// Records the `message` about a request that has no route, if its client is known, and logs it
/// unless it is a repetition.
pub(crate) fn report_unrouted(api: &Api, peer: &Peer, kind: ClientProblemKind, message: &str) {
    let Ok(identity) = &peer.identity else {
        return;
    };
    if !api.authorizer.is_known_identity(identity) {
        return;
    }

    let problem = ClientProblem {
        kind,
        identity,
        has_rights: true,
        ip: peer.ip,
        topic: message,
        key: None,
        part: KeyPart::Unknown,
        message,
    };
    if api.client_problems().record(&problem, Instant::now()) {
        tracing::warn!(req.identity = %identity, "{message}");
    }
}

/// Updates the `summaries` whose keys or versions have appeared since the failed requests.
pub(crate) fn update_summaries(api: &Api, summaries: &mut Vec<ClientProblemSummary>) {
    summaries.retain_mut(|summary| {
        drop_usable_keys(api, summary);
        update_removed_key(api, summary);
        update_disabled_key(api, summary);
        update_version(api, summary);
        if summary.kind == ClientProblemKind::MissingKey {
            retain_missing_keys(api, summary)
        } else {
            true
        }
    });
}

/// Drops the keys that are usable again from a `summary` of several removed or disabled keys. If
/// all are usable, one stays, so that the summary is marked as resolved like that of a single key.
fn drop_usable_keys(api: &Api, summary: &mut ClientProblemSummary) {
    use ClientProblemKind::{DisabledKey, RemovedKey};

    let (Some(cluster), Some(latest)) = (&api.cluster, summary.whole_key.clone()) else {
        return;
    };
    let kind = summary.kind;
    let is_usable = |name: &str| match kind {
        RemovedKey => cluster.has_key(name) && cluster.latest_removal(name).is_none(),
        DisabledKey => cluster.has_enabled_key(name),
        _ => false,
    };
    summary.keys.retain(|name| !is_usable(name));

    // The message is about the key of the latest failure. If that key is usable, name another one.
    match summary.keys.first() {
        None => _ = summary.keys.insert(latest),
        Some(name) if is_usable(&latest) => {
            summary.message = explain_unusable_key(api, name).1;
            summary.whole_key = Some(name.clone());
        }
        Some(_) => {}
    }
}

/// Drops the keys that exist now from `summary`. They were no real problem, because MinIO tries to
/// use its key before it creates the key. Returns whether the summary is still needed.
fn retain_missing_keys(api: &Api, summary: &mut ClientProblemSummary) -> bool {
    let exists = |name: &String| {
        api.cluster
            .as_ref()
            .is_some_and(|cluster| cluster.has_key(name))
            || KeyName::parse(name).is_some_and(|name| api.cache.contains(name))
    };
    let created = summary.keys.extract_if(.., exists).collect::<Vec<_>>();

    // The message is about the key of the latest failure. If that key exists now, name another one.
    let is_message_outdated = summary
        .whole_key
        .as_ref()
        .is_some_and(|name| created.contains(name));
    if is_message_outdated {
        let Some(name) = summary.keys.first() else {
            return false;
        };
        summary.message = missing_key_message(name);
    }

    true
}

/// Marks a problem with one disabled key as resolved if that key is enabled now.
fn update_disabled_key(api: &Api, summary: &mut ClientProblemSummary) {
    if let Some(cluster) = &api.cluster
        && summary.keys.len() == 1
        && let Some(name) = summary.keys.first()
        && summary.kind == ClientProblemKind::DisabledKey
        && summary.whole_key.as_ref() == Some(name)
        && cluster.has_enabled_key(name)
    {
        summary.is_resolved = true;
        summary.message =
            format!("key '{name}' was requested while it was disabled, and is enabled now");
    }
}

/// Marks a problem with a version of one key as resolved if that version is usable now.
fn update_version(api: &Api, summary: &mut ClientProblemSummary) {
    if let Some(cluster) = &api.cluster
        && let Some(number) = summary.version
        && summary.keys.len() == 1
        && let Some(name) = summary.keys.first()
        && cluster.has_usable_version(name, number)
    {
        // A version that was created after the failure is not the missing version, although it has
        // the same number. A rotation reuses the number of a lost version, but with a new secret.
        let is_number_reused = summary.kind == ClientProblemKind::BadCiphertext
            && cluster.version_created_at(name, number) > summary.occurred_at;

        summary.is_resolved = !is_number_reused;
        summary.message = if is_number_reused {
            format!(
                "a ciphertext needed version {number} of key '{name}', which was missing; the \
                 present version {number} was created later, and does not replace it"
            )
        } else {
            format!(
                "version {number} of key '{name}' was requested while it was missing or disabled, \
                 and is usable now"
            )
        };
    }
}

/// Updates a problem with one removed key if the cluster has a key of that name again.
fn update_removed_key(api: &Api, summary: &mut ClientProblemSummary) {
    let (Some(cluster), Some(name)) = (&api.cluster, summary.keys.first()) else {
        return;
    };
    if summary.kind != ClientProblemKind::RemovedKey
        || summary.keys.len() > 1
        || !cluster.has_key(name)
    {
        return;
    }

    // If the removed key can still be restored, the current key is a different one of the same
    // name, which can't decrypt the old data.
    let has_removed_key = cluster.latest_removal(name).is_some();
    summary.is_resolved = !has_removed_key;
    summary.message = if summary.is_resolved {
        format!("key '{name}' was requested while it was removed, and exists again")
    } else {
        format!(
            "key '{name}' exists again, and so does a removed key of that name; if old data is \
             unreadable, see 'kes key restore --add {name}'; for a signing key, see 'Limits' in \
             use/signing.md"
        )
    };
}

/// Returns when the key `name` was removed and for how many more hours it can be restored, or
/// `None` if it can't be.
fn latest_removal(api: &Api, name: &str) -> Option<(Timestamp, u64)> {
    let (at, hours) = api.cluster.as_ref()?.latest_removal(name)?;
    Some((Timestamp::from_seconds(at.seconds), hours))
}

fn disabled_key_message(name: &str) -> String {
    format!("key '{name}' is disabled; 'kes key enable {name}' enables it")
}

fn missing_key_message(name: &str) -> String {
    format!("key '{name}' does not exist")
}

/// Explains why the key `name` gives no data keys, if only that fact is known.
pub(super) fn explain_unusable_key(api: &Api, name: &str) -> (ClientProblemKind, String) {
    match &api.cluster {
        Some(cluster) if cluster.has_enabled_key(name) => (
            ClientProblemKind::Other,
            format!("key '{name}' cannot generate data keys"),
        ),
        Some(cluster) if cluster.has_key(name) => {
            (ClientProblemKind::DisabledKey, disabled_key_message(name))
        }
        _ => explain_missing_key(api, name),
    }
}

fn explain_missing_key(api: &Api, name: &str) -> (ClientProblemKind, String) {
    let Some((at, hours)) = latest_removal(api, name) else {
        return (ClientProblemKind::MissingKey, missing_key_message(name));
    };

    let text = format!(
        "key '{name}' was removed at {at}; 'kes key restore {name}' brings it back within {hours} \
         hours"
    );
    (ClientProblemKind::RemovedKey, text)
}

fn bad_ciphertext_message(api: &Api, name: &str, usual_cause: &str) -> String {
    let cause = match latest_removal(api, name) {
        Some((at, _)) => &format!(
            "it may belong to the key of this name that was removed at {at}; see 'kes key restore \
             --add {name}'"
        ),
        None if api.gateway.central().is_some() => "the log of the central server has the cause",
        None => usual_cause,
    };
    format!("key '{name}' cannot decrypt a ciphertext: {cause}")
}

fn unusable_version_message(api: &Api, name: &str, number: u32) -> String {
    let cluster = api.cluster.as_ref();
    let state = match cluster.and_then(|cluster| cluster.version_stage(name, number)) {
        Some(VersionStage::Disabled) => {
            format!("disabled; 'kes key version enable {name} {number}' enables it")
        }
        Some(VersionStage::Removed { .. }) => {
            format!("removed; 'kes key version restore {name} {number}' brings it back")
        }
        Some(VersionStage::Erased) => "erased; only an earlier snapshot has it".to_owned(),
        _ => format!("disabled or removed; see 'kes key info {name}' and 'kes key ls --deleted'"),
    };
    format!("the ciphertext needs version {number} of the key, which is {state}")
}
