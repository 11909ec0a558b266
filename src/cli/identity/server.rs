//! `kes identity info`, `ls` and `rm`: query and remove the identities that a server knows.

use keswick_application_rights::admins::note_on_remaining_grants;
use keswick_application_rights::assignments::{self, Assignment};
use keswick_base::text::printable::escape_for_display;
use keswick_base::text::quoting::quote;
use keswick_base::text::user_input;
use keswick_client::rights::existing_identity;
use keswick_wire::audit_search::admin_of_policy;
use keswick_wire::identity::SelfDescription;
use keswick_wire::policy::Patterns;
use serde_json::json;

use super::args::IdentityListArgs;
use crate::args::DescribeArgs;
use crate::args::NamesArgs;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, NO_PREFIX, OrFailure};
use crate::listing;
use crate::terminal::output::{Output, Style, print_note, report_change};
use crate::terminal::time;
use crate::unchecked::print_notice;
use crate::unconfirmed::change_each;

const IDENTITY: Style = Style::rgb(0x002e_42d1);
const POLICY: Style = Style::rgb(0x00d1_bd2e);

/// Runs `kes identity info`.
pub(crate) async fn info(args: &DescribeArgs) -> Result<(), Failure> {
    let identity = match args.rest.as_slice() {
        [] => None,
        [identity] => Some(user_input::trim_input(identity)),
        _ => return Err(Failure::usage("kes identity info", "too many arguments")),
    };

    let client = connect::connect(&args.connection)?.client;
    let description = match identity {
        Some(identity) => {
            let response = client
                .describe_identity(identity)
                .await
                .or_failure(NO_PREFIX)?;
            // Convert the response, so that both cases are printed alike. The response lacks the
            // rules of the policy, so `allow` and `deny` stay empty.
            SelfDescription {
                identity: identity.to_owned(),
                admin: response.admin,
                created_at: response.created_at,
                created_by: response.created_by,
                policy: response.policy,
                allow: Patterns::default(),
                deny: Patterns::default(),
            }
        }
        None => client.describe_self().await.or_failure(NO_PREFIX)?,
    };

    let output = Output::detect().with_color(args.color.color);
    if args.json {
        output.print_json(&description, /* may_indent */ true)
    } else {
        output.print(&text(&output, &description))
    }
}

/// Formats an identity description in fixed columns, which scripts may rely on.
fn text(output: &Output, description: &SelfDescription) -> String {
    let row = |label: &str, value: &str| {
        format!(
            "{} {value}\n",
            output.paint(Style::HEADING, &format!("{label:<11}"))
        )
    };

    let mut text = row("Identity", &output.paint(IDENTITY, &description.identity));
    if !description.policy.is_empty() {
        text.push_str(&row("Policy", &output.paint(POLICY, &description.policy)));
    }
    if time::is_known(&description.created_at) {
        text.push_str(&row(
            "Created At",
            &time::format_in_server_zone(&description.created_at),
        ));
    }
    text.push_str(&row(
        "Role",
        if description.admin { "Admin" } else { "User" },
    ));
    if !description.created_by.is_empty() {
        text.push_str(&row("Created By", &description.created_by));
    }

    for (label, patterns) in [("Allow", &description.allow), ("Deny", &description.deny)] {
        if !patterns.is_empty() {
            text.push_str(&format!("\n{}\n", output.paint(Style::HEADING, label)));
            let lines: String = patterns
                .0
                .iter()
                .map(|pattern| format!("{:11} · {}\n", "", escape_for_display(pattern)))
                .collect();
            text.push_str(&lines);
        }
    }

    text
}

/// Runs `kes identity ls`.
pub(crate) async fn list(args: &IdentityListArgs) -> Result<(), Failure> {
    const CONTEXT: &str = "failed to list identities: ";

    let list = &args.list;
    let pattern = listing::pattern("kes identity ls", &list.rest)?.unwrap_or_default();
    let client = connect::connect(&list.connection)?.client;
    let names = listing::fetch(CONTEXT, client.list_identities(pattern)).await?;
    if !args.long {
        return listing::print("Identity", names, list);
    }

    let entries = assignments::describe(&client, &names)
        .await
        .or_failure(CONTEXT)?;
    let output = Output::detect().with_color(list.color.color);
    if list.json {
        output.print_json(&entries, /* may_indent */ false)
    } else {
        output.print(&table(&output, &entries))
    }
}

/// Formats a table of identities and their policies.
fn table(output: &Output, assignments: &[Assignment]) -> String {
    const HEADER: [&str; 2] = ["Identity", "Policy"];

    let rows = assignments
        .iter()
        .map(|assignment| {
            let policy = match assignment.description.policy.as_str() {
                "" if assignment.description.admin => "(admin)",
                policy => policy,
            };
            [assignment.identity.as_str(), policy].map(|cell| escape_for_display(cell).into_owned())
        })
        .collect::<Vec<_>>();

    let line = |[identity, policy]: [&str; 2]| format!("{identity:<64}  {policy}");
    let mut table = output.paint(Style::UNDERLINE, &line(HEADER)) + "\n";
    table.extend(
        rows.iter()
            .map(|[identity, policy]| line([identity, policy]) + "\n"),
    );
    // If the table is too wide for the terminal, print each row as a record instead.
    output.fit_table(table, HEADER, &rows)
}

/// Runs `kes identity rm`.
pub(crate) async fn remove(args: &NamesArgs) -> Result<(), Failure> {
    Arguments::new("kes identity rm", &args.rest).required("identity")?;
    let client = connect::connect(&args.connection)?.client;

    change_each(&client, &args.rest, async |identity| {
        let identity = user_input::trim_input(identity);
        let context = format!("failed to remove identity {}: ", quote(identity));
        // Describe the identity while it still exists, to learn whether it is an admin. The access
        // that an admin has granted outlasts the admin, which deserves a note.
        let former = existing_identity(&client, identity).await;
        client
            .delete_identity(identity)
            .await
            .or_failure(&context)?;

        match former {
            Ok(Some(former)) => {
                if let Some(name) = admin_of_policy(&former.policy) {
                    print_note(&note_on_remaining_grants(name));
                }
            }
            // The lookup has failed or timed out, as opposed to being denied.
            Err(unchecked) if unchecked.is_unfinished() => {
                print_notice(unchecked.notice("whether the identity was an admin"));
            }
            // Either the identity had no access, or the user may not describe identities. Such a
            // user is not an admin, and so can't have removed one.
            _ => {}
        }

        let line = format!("Removed identity {}", quote(identity));
        report_change(args.json, &line, &json!({ "identity": identity }))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::output::ColorSupport;

    fn description(admin: bool) -> SelfDescription {
        SelfDescription {
            identity: "47de".to_owned(),
            admin,
            policy: if admin {
                String::new()
            } else {
                "my-app".to_owned()
            },
            created_at: "0001-01-01T00:00:00Z".to_owned(),
            created_by: if admin {
                String::new()
            } else {
                "fd11".to_owned()
            },
            allow: Patterns::default(),
            deny: Patterns::default(),
        }
    }

    #[test]
    fn rows_without_a_value_are_left_out() {
        let output = Output {
            terminal: false,
            palette: ColorSupport::None,
            width: None,
        };
        assert_eq!(
            text(&output, &description(true)),
            "Identity    47de\nRole        Admin\n"
        );
        let expected = "Identity    47de\nPolicy      my-app\nRole        User\nCreated By  fd11\n";
        assert_eq!(text(&output, &description(false)), expected);
        let mut with_rules = description(false);
        with_rules.allow = ["/v1/status"].into_iter().collect();
        let expected = format!("{expected}\nAllow\n            · /v1/status\n");
        assert_eq!(text(&output, &with_rules), expected);
    }
}
