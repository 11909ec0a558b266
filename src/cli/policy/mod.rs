//! `kes policy`: shows and manages the policies that define what clients may do.

pub(crate) mod args;
mod change;

use std::io::{self, IsTerminal as _};

use keswick_application_rights::assignments;
use keswick_base::text::printable::escape_for_display;
use keswick_client::Client;
use keswick_wire::policy::{Patterns, PolicyDescription};
use serde::Serialize;

use self::args::PolicyInfoArgs;
use self::args::{PolicyCommand, PolicyShowArgs};
use super::args::ListArgs;
use super::connect;
use super::failure::{Failure, NO_PREFIX, OrFailure};
use super::listing;
use super::terminal::output::{Output, Style, print_note};
use super::terminal::time;
use super::unchecked::OrReport as _;

const ALLOW: Style = Style::rgb(0x0000_a700).bold();
const DENY: Style = Style::rgb(0x00d7_0000).bold();
const CREATED: Style = Style::rgb(0x0000_afaf).bold();
const NAME: Style = Style::rgb(0x002e_42d1);

/// Maximum number of identities that `kes policy info` reads without `--identities`.
const QUICK_IDENTITIES_MAX: usize = 200;

/// Runs `kes policy`.
pub(crate) async fn run(command: &PolicyCommand) -> Result<(), Failure> {
    match command {
        PolicyCommand::Create(args) => change::create(&args.names, args.force).await,
        PolicyCommand::Assign(args) => change::assign(&args.names, args.force).await,
        PolicyCommand::Rm(args) => change::remove(&args.names, !args.force).await,
        PolicyCommand::Info(args) => info(args).await,
        PolicyCommand::Ls(args) => list(args).await,
        PolicyCommand::Show(args) => show(args).await,
    }
}

/// Returns the policy name argument. For compatibility, further arguments are ignored.
fn policy_name<'a>(command: &str, rest: &'a [String]) -> Result<&'a str, Failure> {
    rest.first()
        .map(String::as_str)
        .ok_or_else(|| Failure::usage(command, "no policy name specified"))
}

/// JSON output of `kes policy info`.
#[derive(Serialize)]
struct PolicyInfo<'a> {
    #[serde(flatten)]
    policy: &'a PolicyDescription,
    #[serde(skip_serializing_if = "Option::is_none")]
    identities: Option<&'a [String]>,
}

async fn info(info: &PolicyInfoArgs) -> Result<(), Failure> {
    let args = &info.describe;
    let name = policy_name("kes policy info", &args.rest)?;
    let client = connect::connect(&args.connection)?.client;
    let policy = client.describe_policy(name).await.or_failure(NO_PREFIX)?;

    let output = Output::detect().with_color(args.color.color);
    // Finding the identities takes one request for each. Without `--identities`, try it only for a
    // user at a terminal.
    let identities = if info.identities {
        let identities = assignments::with_policy(&client, name).await;
        Some(identities.or_failure("failed to list identities: ")?)
    } else if io::stdout().is_terminal() && !args.json {
        identities_if_quick(&client, name).await
    } else {
        None
    };

    if args.json {
        let policy = &policy;
        let identities = identities.as_deref();
        return output.print_json(
            &PolicyInfo { policy, identities },
            /* may_indent */ true,
        );
    }

    let row = |label: &str, value: &str| {
        format!(
            "{} {value}\n",
            output.paint(Style::FAINT, &format!("{label:<11}"))
        )
    };

    let mut text = row("Name", &output.paint(NAME, name));
    if time::is_known(&policy.created_at) {
        text.push_str(&row(
            "Date",
            &time::format_in_local_zone(&policy.created_at),
        ));
    }
    if !policy.created_by.is_empty() {
        text.push_str(&row("Created by", &policy.created_by));
    }

    if let Some(identities) = identities {
        let lines = identities
            .iter()
            .map(|identity| escape_for_display(identity))
            .collect::<Vec<_>>();
        if lines.is_empty() {
            text.push_str(&row("Identities", "none"));
        } else {
            text.push_str(&row("Identities", &lines.join(&format!("\n{:12}", ""))));
        }
    }

    output.print(&text)
}

/// Like [`assignments::with_policy`], but gives up after a failed request, or if there are more
/// than [`QUICK_IDENTITIES_MAX`] identities. It then prints the reason, and returns `None`.
async fn identities_if_quick(client: &Client, policy: &str) -> Option<Vec<String>> {
    const QUESTION: &str = "which identities have the policy";

    let names = client
        .list_identities_for(policy)
        .await
        .or_report(QUESTION)?;
    if names.len() > QUICK_IDENTITIES_MAX {
        print_note("'--identities' shows who has the policy, which takes a while");
        return None;
    }
    assignments::select_with_policy(client, &names, policy)
        .await
        .or_report(QUESTION)
}

/// Runs `kes policy ls`. The header and the error message deliberately say "keys" rather than
/// "policies", as in MinIO KES.
async fn list(args: &ListArgs) -> Result<(), Failure> {
    let pattern = listing::pattern("kes policy ls", &args.rest)?.unwrap_or("*");
    let client = connect::connect(&args.connection)?.client;
    let names = listing::fetch("failed to list keys: ", client.list_policies(pattern)).await?;
    listing::print("Key", names, args)
}

/// JSON output of `kes policy show`.
#[derive(Serialize)]
struct PolicyRules {
    #[serde(skip_serializing_if = "Patterns::is_empty")]
    allow: Patterns,
    #[serde(skip_serializing_if = "Patterns::is_empty")]
    deny: Patterns,
    created_at: String,
    created_by: String,
}

async fn show(args: &PolicyShowArgs) -> Result<(), Failure> {
    let name = policy_name("kes policy show", &args.rest)?;
    let client = connect::connect(&args.connection)?.client;
    let context = format!("failed to show policy '{name}': ");
    let policy = client.get_policy(name).await.or_failure(&context)?;
    let rules = PolicyRules {
        allow: policy.allow,
        deny: policy.deny,
        created_at: policy.created_at,
        created_by: policy.created_by,
    };

    let output = Output::detect();
    if args.json || !output.terminal {
        output.print_json(&rules, /* may_indent */ true)
    } else {
        output.print(&rules_text(&output, &rules))
    }
}

/// Formats the sorted rules of a policy for a terminal.
fn rules_text(output: &Output, rules: &PolicyRules) -> String {
    let mut text = String::new();
    for (heading, style, patterns) in [
        ("Allow:", ALLOW, &rules.allow),
        ("Deny:", DENY, &rules.deny),
    ] {
        if !patterns.is_empty() {
            text.push_str(&format!("{}\n", output.paint(style, heading)));
            let lines: String = patterns
                .0
                .iter()
                .map(|pattern| format!("  · {}\n", escape_for_display(pattern)))
                .collect();
            text.push_str(&format!("{lines}\n"));
        }
    }

    let created_by = match rules.created_by.as_str() {
        "" => "<unknown>",
        creator => creator,
    };
    text.push_str(&format!(
        "\n{} {}\n{} {}\n",
        output.paint(CREATED, "Created at:"),
        time::format_in_local_zone(&rules.created_at),
        output.paint(CREATED, "Created by:"),
        created_by,
    ));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::output::{ColorSupport, json};

    fn rules(allow: &[&str], deny: &[&str]) -> PolicyRules {
        PolicyRules {
            allow: allow.iter().copied().collect(),
            deny: deny.iter().copied().collect(),
            created_at: "2026-11-22T01:08:16.696331658Z".to_owned(),
            created_by: String::new(),
        }
    }

    #[test]
    fn rules_are_objects_sorted_and_left_out_if_empty() {
        let rules = rules(&["/v1/status", "/v1/key/*"], &[]);
        let text = json(&rules, /* indent */ false).expect("JSON");
        assert_eq!(
            text,
            "{\"allow\":{\"/v1/key/*\":{},\"/v1/status\":{}},\"created_at\":\"2026-11-22T01:08:16.696331658Z\",\"created_by\":\"\"}"
        );
    }

    #[test]
    fn terminal_output_has_headings_and_two_empty_lines() {
        let output = Output {
            terminal: true,
            palette: ColorSupport::None,
            width: None,
        };
        let text = rules_text(&output, &rules(&["/b", "/a"], &["/c"]));
        assert!(
            text.starts_with("Allow:\n  · /a\n  · /b\n\nDeny:\n  · /c\n\n\nCreated at: "),
            "{text}"
        );
        assert!(text.ends_with("\nCreated by: <unknown>\n"));
        // Printed unescaped, this escape sequence would hide the line above.
        let text = rules_text(&output, &rules(&["/v1/key/*", "/v1/status\u{1b}[1A"], &[]));
        let expected = "Allow:\n  · /v1/key/*\n  · /v1/status\\u{1b}[1A\n";
        assert!(text.starts_with(expected), "{text}");
    }
}
