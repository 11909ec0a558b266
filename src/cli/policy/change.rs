//! Commands that change a cluster's policies and assignments: `kes policy create`, `assign` and
//! `rm`.
//!
//! A standalone server reads policies only from its configuration file, and rejects these requests.

use std::fmt;
use std::path::Path;

use keswick_access::authz::pattern::Pattern;
use keswick_access::authz::policy::Policy;
use keswick_api::ineffective_rules;
use keswick_application_rights::default_keys;
use keswick_application_rights::{assignments, overlap};
use keswick_base::identity::Identity;
use keswick_base::os::files::{self, FileError};
use keswick_base::secret::SecretBytes;
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_base::text::{decoding, user_input};
use keswick_client::rights::{existing_identity, existing_policy};
use keswick_client::unchecked::Unchecked;
use keswick_client::{Client, ClientError};
use keswick_wire::message_texts::is_policy_in_use;
use keswick_wire::policy::{Patterns, PolicyResponse};
use keswick_wire::policy_request::{WritePolicyRequest, parse_policy_request};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::args::NamesArgs;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{print_labeled_error, report_change};
use crate::unchecked::OrReport as _;
use crate::unchecked::print_notice;
use crate::unconfirmed::{self, change_each};

/// JSON fields allowed in a policy file: the rules, plus the metadata that `kes policy show` and
/// older clients write.
///
/// Unknown fields are rejected, because ignoring a misspelled `deny` would grant too much access.
const POLICY_FILE_FIELDS: [&str; 6] = ["allow", "deny", "name", "created_at", "created_by", "info"];

/// Error while reading a policy file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PolicyFileError {
    /// The file cannot be read.
    #[error("{0}")]
    File(#[from] FileError),
    /// The file is not a valid JSON object.
    #[error(
        "{0}; a policy is JSON without comments, not YAML or HCL, such as {{\"allow\": \
         [\"/v1/key/decrypt/my-key\"]}}"
    )]
    Json(#[from] serde_json::Error),
    /// The file contains an unknown JSON field.
    #[error("unknown member {}", quote(.0))]
    UnknownMember(String),
    /// `allow` or `deny` occurs twice with different rules.
    #[error("member {} occurs twice, and only the last one would count; combine them", quote(.0))]
    Repeated(String),
    /// A path in `allow` has a value that seems to turn the rule off.
    #[error("{} in 'allow' has the value false, but would be allowed; remove it, or move it to \
             'deny'", quote(.0))]
    AllowedDespiteFalse(String),
    /// A rule in `deny` has a wildcard before its end, and so matches no request.
    #[error("{} in 'deny' would deny nothing, because only a '*' at the end is a wildcard. {}",
            quote(.0), escape_for_display(&Pattern::from(.0.as_str()).deny_advice()))]
    InnerWildcard(String),
    /// `allow` or `deny` has the wrong JSON type.
    #[error("'allow' and 'deny' must be lists of paths, or objects with paths as names")]
    Shape,
}

/// Runs `kes policy create`. An existing policy with the same name is replaced.
pub(crate) async fn create(args: &NamesArgs, force: bool) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes policy create", &args.rest);
    let name = arguments.required("policy name")?;
    let file = arguments.required("policy file")?;
    arguments.finish()?;

    let policy = files::read_input(Path::new(file))
        .map_err(PolicyFileError::from)
        .and_then(|content| parse(&content))
        .map_err(|error| {
            let file = quote(file);
            Failure::Refused(format!("failed to read policy from {file}: {error}"))
        })?;

    let client = connect::connect(&args.connection)?.client;
    let context = format!("failed to create policy {}: ", quote(name));
    let old_policy = look_up(
        existing_policy(&client, name).await,
        "which rules this replaces",
        force,
        &context,
    )?;
    let withdrawn = old_policy
        .as_ref()
        .map(|old| withdrawn_rules(old, &policy))
        .unwrap_or_default();
    if !force && !withdrawn.is_empty() && is_in_use(&client, name).await.or_failure(&context)? {
        return Err(Failure::Refused(format!(
            "{context}clients have this policy, and would lose the rules {}; use '--force' to \
             replace it",
            withdrawn.join(", ")
        )));
    }
    if let Some(key) = old_policy
        .as_ref()
        .and_then(|old| default_keys::unguarded_by(old, &policy))
        && !force
    {
        return Err(Failure::Refused(format!(
            "{context}the object store could create its default key '{key}' again, and then store \
             plain text; keep that 'deny' rule, or use '--force'"
        )));
    }
    overlap::check(
        &client,
        name,
        old_policy.as_ref(),
        &policy,
        force,
        print_notice,
    )
    .await
    .map_err(|problem| Failure::Refused(format!("{context}{problem}")))?;

    client
        .write_policy(name, &policy)
        .await
        .or_failure(&context)?;

    // The policy is stored, and the remaining steps only print warnings.
    let unconfirmed = unconfirmed::warn_of_members(&client).await;
    let mut is_restricted = !withdrawn.is_empty();
    if let Some(old_policy) = &old_policy {
        warn_of_removed_rules(old_policy, &policy);
        is_restricted |= !policy.deny.0.is_subset(&old_policy.deny.0);
    }

    let policy = Policy::new(policy.allow.0, policy.deny.0);
    for rule in ineffective_rules(&policy) {
        print_labeled_error("WARNING:", &rule.to_string());
    }

    let names = client
        .roles_and_admins(name)
        .await
        .or_report("whether an admin has the same name");
    if names.is_some_and(|names| names.admins.contains_key(name)) {
        let warning = format!(
            "{} is also the name of an admin, whom this policy does not restrict",
            quote(name)
        );
        print_labeled_error("WARNING:", &warning);
    }

    let line = format!("Stored policy {}", quote(name));
    report_change(args.json, &line, &json!({ "name": name }))?;
    if is_restricted {
        unconfirmed.result()
    } else {
        Ok(())
    }
}

/// Returns what a change would replace, according to a `lookup` that answers `question`. Fails if
/// the lookup has failed, unless `force` is set or this user can never make the lookup.
fn look_up<T>(
    lookup: Result<Option<T>, Unchecked>,
    question: &str,
    force: bool,
    context: &str,
) -> Result<Option<T>, Failure> {
    match lookup {
        Err(gap) if gap.is_unfinished() && !force => {
            Err(Failure::Refused(format!("{context}{gap}")))
        }
        lookup => Ok(lookup.or_report(question).flatten()),
    }
}

/// Returns the `allow` rules of the `old` policy that no rule of the `new` one includes, in quotes.
fn withdrawn_rules(old: &PolicyResponse, new: &WritePolicyRequest) -> Vec<String> {
    let allowed = Policy::new(new.allow.0.clone(), Vec::<String>::new());
    old.allow
        .0
        .difference(&new.allow.0)
        .filter(|rule| !allowed.allows(rule))
        .map(|rule| quote(rule))
        .collect()
}

/// Returns whether an identity or a login role has the policy `name`. Also returns `true` if the
/// user may not find that out.
async fn is_in_use(client: &Client, name: &str) -> Result<bool, ClientError> {
    let search = async {
        let has_roles = client
            .roles_and_admins(name)
            .await?
            .login_roles
            .contains_key(name);
        Ok::<_, ClientError>(has_roles || !assignments::with_policy(client, name).await?.is_empty())
    };
    match search.await {
        Err(error) if error.status() == Some(403) => Ok(true),
        result => result,
    }
}

/// Warns of the rules of the `replaced` policy that the `new` one lacks. The user may not know of
/// them, because another command, such as `kes access grant`, may have added them.
fn warn_of_removed_rules(replaced: &PolicyResponse, new: &WritePolicyRequest) {
    for (section, old, new) in [
        ("allow", &replaced.allow, &new.allow),
        ("deny", &replaced.deny, &new.deny),
    ] {
        let removed = old
            .0
            .difference(&new.0)
            .map(|rule| quote(rule))
            .collect::<Vec<_>>();
        if !removed.is_empty() {
            let warning = format!("removed from '{section}': {}", removed.join(", "));
            print_labeled_error("WARNING:", &warning);
        }
    }
}

/// Runs `kes policy assign`.
pub(crate) async fn assign(args: &NamesArgs, force: bool) -> Result<(), Failure> {
    let mut arguments = Arguments::new("kes policy assign", &args.rest);
    let policy = arguments.required("policy name")?;
    let first = arguments.required("identity")?;

    let client = connect::connect(&args.connection)?.client;
    let others = std::iter::from_fn(|| arguments.optional());
    let identities: Vec<_> = std::iter::once(first).chain(others).collect();
    let mut has_replaced = false;
    let result = change_each(&client, &identities, async |identity| {
        let identity = user_input::trim_input(identity);
        let context = format!(
            "failed to assign policy {} to {}: ",
            quote(policy),
            quote(identity)
        );
        let is_key_hash = Identity::from_user_input(identity).is_key_hash();
        let lookup = if is_key_hash {
            existing_identity(&client, identity).await
        } else {
            Ok(None)
        };
        let former = look_up(lookup, "which policy this replaces", force, &context)?;
        // The server itself refuses to give an admin a policy.
        if let Some(former) = former.filter(|former| !former.admin && former.policy != policy) {
            if !force {
                return Err(Failure::Refused(format!(
                    "{context}it has the policy {}; use '--force' to replace that",
                    quote(&former.policy)
                )));
            }
            has_replaced = true;
        }
        client
            .assign_policy(policy, identity)
            .await
            .or_failure(&context)?;

        let line = format!("Assigned policy {} to {}", quote(policy), quote(identity));
        report_change(
            args.json,
            &line,
            &json!({ "identity": identity, "policy": policy }),
        )?;

        if !is_key_hash {
            let warning = format!(
                "no client can have the identity {}, because an identity is 64 hexadecimal digits. \
                 Undo this with 'kes identity rm'; 'kes access grant' gives an application access",
                quote(identity)
            );
            print_labeled_error("WARNING:", &warning);
        }
        Ok(())
    })
    .await;

    match result {
        // A new assignment withdraws nothing, and a member catches up before it denies a request.
        Err(Failure::Unconfirmed) if !has_replaced => Ok(()),
        result => result,
    }
}

/// Runs `kes policy rm`. With `only_unused`, a policy that is still assigned to identities is kept.
pub(crate) async fn remove(args: &NamesArgs, only_unused: bool) -> Result<(), Failure> {
    Arguments::new("kes policy rm", &args.rest).required("policy name")?;
    let client = connect::connect(&args.connection)?.client;

    change_each(&client, &args.rest, async |name| {
        let context = format!("failed to remove policy {}: ", quote(name));
        let result = if only_unused {
            client.delete_unused_policy(name).await
        } else {
            client.delete_policy(name).await
        };
        match result {
            Err(ClientError::Api {
                status: 409,
                message,
                ..
            }) if is_policy_in_use(&message) => {
                let hint = "use '--force' to unassign and delete the policy";
                return Err(Failure::Refused(format!("{context}{message}; {hint}")));
            }
            result => result.or_failure(&context)?,
        }

        let line = format!("Removed policy {}", quote(name));
        report_change(args.json, &line, &json!({ "name": name }))
    })
    .await
}

/// Parses a policy file strictly, because the server would silently ignore the parts that it
/// doesn't recognize.
fn parse(content: &SecretBytes) -> Result<WritePolicyRequest, PolicyFileError> {
    let content = decoding::utf8(content.expose());
    let Members(members) = serde_json::from_slice(&content)?;
    for (index, (name, value)) in members.iter().enumerate() {
        // Ignore the case of field names, as the server does.
        let is_named = |other: &str| other.eq_ignore_ascii_case(name);
        if !POLICY_FILE_FIELDS.into_iter().any(is_named) {
            return Err(PolicyFileError::UnknownMember(name.clone()));
        }

        let differs = |(other, rules): &(String, Value)| is_named(other) && rules != value;
        if (is_named("allow") || is_named("deny")) && members[..index].iter().any(differs) {
            return Err(PolicyFileError::Repeated(name.clone()));
        }

        // In the form `{"PATH": VALUE}`, the server allows every path, whatever its value is.
        let looks_disabled = |value: &Value| *value == false || *value == "false" || *value == 0;
        if is_named("allow")
            && let Some(rules) = value.as_object()
            && let Some((path, _)) = rules.iter().find(|(_, value)| looks_disabled(value))
        {
            return Err(PolicyFileError::AllowedDespiteFalse(path.clone()));
        }
    }

    let mut policy = parse_policy_request(&content).map_err(|_| PolicyFileError::Shape)?;
    // Trim the rules. API paths never start or end with whitespace, so an untrimmed rule would
    // never match.
    for Patterns(patterns) in [&mut policy.allow, &mut policy.deny] {
        *patterns = patterns.iter().map(|rule| rule.trim().to_owned()).collect();
    }

    let is_glob = |rule: &&String| Pattern::from(rule.as_str()).looks_like_glob();
    match policy.deny.0.iter().find(is_glob) {
        Some(rule) => Err(PolicyFileError::InnerWildcard(rule.clone())),
        None => Ok(policy),
    }
}

/// The members of a JSON object in their order, including repeated names. The type is its own
/// serde visitor: an empty list collects the members, and is then the result.
struct Members(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(object: D) -> Result<Self, D::Error> {
        object.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<Self, A::Error> {
        while let Some(member) = object.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::Command;
    use crate::policy::args::PolicyCommand;

    async fn usage_error_text(line: &str) -> String {
        let arguments: Vec<_> = line.split(' ').map(Into::into).collect();
        let command = crate::command_line::usage::parse(&arguments).map(|cli| cli.command);
        let result = match command {
            Ok(Some(Command::Policy { command })) => match command {
                PolicyCommand::Create(args) => create(&args.names, args.force).await,
                PolicyCommand::Assign(args) => assign(&args.names, args.force).await,
                PolicyCommand::Rm(args) => remove(&args.names, /* only_unused */ false).await,
                _ => panic!("{line}"),
            },
            _ => panic!("{line}"),
        };
        result.expect_err("a usage error").to_string()
    }

    #[tokio::test]
    async fn arguments_are_checked_before_anything_else() {
        for (command, message) in [
            ("policy create", "no policy name specified"),
            ("policy create -k p", "no policy file specified"),
            ("policy create p f x", "too many arguments"),
            ("policy assign", "no policy name specified"),
            ("policy assign p", "no identity specified"),
            ("policy rm -e x", "no policy name specified"),
        ] {
            let path: Vec<&str> = command.split(' ').take(2).collect();
            let expected = format!("{message}. See 'kes {} --help'", path.join(" "));
            let line = format!("kes {command}");
            assert_eq!(usage_error_text(&line).await, expected, "{line}");
        }
        assert_eq!(
            usage_error_text("kes policy create p nofile").await,
            "failed to read policy from \"nofile\": open nofile: no such file or directory"
        );
    }

    #[test]
    fn a_policy_file_is_read_strictly() {
        let read = |text: &str| {
            let content = SecretBytes::new(text.as_bytes().to_vec());
            parse(&content).map_err(|error| error.to_string())
        };

        let show_output = r#"{"allow":{"/v1/a":{}},"created_at":"t","created_by":"x"}"#;
        let policy = read(show_output).expect("what `kes policy show` prints");
        assert_eq!(policy.allow, ["/v1/a"].into_iter().collect());
        assert!(policy.deny.is_empty());

        let utf16 = "\u{feff}"
            .encode_utf16()
            .chain(show_output.encode_utf16())
            .flat_map(u16::to_le_bytes)
            .collect();
        let utf16 = SecretBytes::new(utf16);
        assert_eq!(
            parse(&utf16).expect("a file of Windows").allow,
            policy.allow
        );

        let older = read(r#"{"Allow":[],"Deny":["/v1/b"]}"#).expect("an older file");
        assert_eq!(older.deny, ["/v1/b"].into_iter().collect());

        let spaced = read(r#"{"deny":[" /v1/key/create/ab* "]}"#).expect("a policy");
        assert_eq!(spaced.deny, ["/v1/key/create/ab*"].into_iter().collect());

        for (text, message) in [
            (
                r#"{"allow":["/v1/a"],"denny":["/v1/b"]}"#,
                "unknown member \"denny\"",
            ),
            (
                r#"{"allow":"/v1/a"}"#,
                "'allow' and 'deny' must be lists of paths, or objects with paths as names",
            ),
            (
                r#"{"deny":["/v1/b"],"allow":["/v1/*"],"Deny":[]}"#,
                "member \"Deny\" occurs twice, and only the last one would count; combine them",
            ),
            (
                r#"{"allow":{"/v1/a":true,"/v1/b":false}}"#,
                "\"/v1/b\" in 'allow' has the value false, but would be allowed; remove it, or \
                 move it to 'deny'",
            ),
        ] {
            assert_eq!(read(text), Err(message.to_owned()), "{text}");
        }

        for (text, cause) in [
            ("", "EOF while parsing a value at line 1 column 0"),
            ("{} x", "trailing characters at line 1 column 4"),
            ("allow:\n- /v1/a", "expected value at line 1 column 1"),
        ] {
            let start = format!("{cause}; a policy is JSON");
            assert!(
                read(text).is_err_and(|error| error.starts_with(&start)),
                "{text}"
            );
        }
    }
}
