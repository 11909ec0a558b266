//! `kes access ls`: lists the applications, or who can use one key or secret.

use futures_util::future::select_ok;
use keswick_application_rights::applications;
use keswick_application_rights::users::{ALIAS_PREFIX, Report, Target};
use keswick_base::text::quoting::quote;
use keswick_client::Client;

use super::args::AccessListArgs;
use crate::args::positional::Arguments;
use crate::connect;
use crate::failure::{Failure, OrFailure as _};
use crate::terminal::output::{Output, print_note};

/// Runs `kes access ls`.
pub(super) async fn run(args: &AccessListArgs) -> Result<(), Failure> {
    Arguments::new("kes access ls", &args.rest).finish()?;
    let client = connect::connect(&args.connection)?.client;
    // With '--key' or '--kv', list only the clients that can use that key or KV secret.
    if let Some(target) = args.key.as_ref().or(args.kv.as_ref()) {
        return list_users(&client, target.clone(), args.json).await;
    }

    let applications = applications::list(&client)
        .await
        .or_failure("failed to list the applications: ")?;

    let output = Output::detect();
    if args.json {
        return output.print_json(&applications, true);
    }

    let rows = applications.iter().map(|application| {
        let keys = match application.preset {
            // An empty cell would suggest that the policy allows no key.
            Some("custom") => "(see policy)".to_owned(),
            _ => [&application.keys[..], &application.kv].concat().join(","),
        };
        [
            application.name.clone(),
            application.preset.unwrap_or("(no policy)").to_owned(),
            keys,
            application.identities.len().to_string(),
            application.login_roles.join(","),
        ]
    });
    let header = ["Application", "Preset", "Keys", "Identities", "Login roles"];
    output.print(&output.table(header, rows))
}

/// Prints who can use `target`.
async fn list_users(client: &Client, target: Target, json: bool) -> Result<(), Failure> {
    let context = "failed to list the applications: ";
    let servers = client.servers();
    let listings = servers
        .iter()
        .map(|server| Box::pin(async move { Ok((server, server.roles_and_admins("").await?)) }));
    // Use the first server that responds.
    let ((server, list), _) = select_ok(listings).await.or_failure(context)?;

    let target = resolve_alias(server, target).await?;
    let report = Report::new(server, target, list)
        .await
        .or_failure(context)?;

    let output = Output::detect();
    if json {
        return output.print_json(&report, true);
    }
    output.print(&users_table(&report, &output))?;
    for note in &report.notes {
        print_note(note);
    }
    Ok(())
}

/// Replaces an alias with its key. Policies see only the name of the key.
async fn resolve_alias(server: &Client, target: Target) -> Result<Target, Failure> {
    let Target::Key(name) = &target else {
        return Ok(target);
    };
    let Some(alias) = name.strip_prefix(ALIAS_PREFIX) else {
        return Ok(target);
    };

    let context = format!("failed to resolve {}: ", quote(name));
    server
        .resolve_alias(alias)
        .await
        .or_failure(&context)?
        .map(Target::Key)
        .ok_or_else(|| Failure::Refused(format!("{context}it refers to no key")))
}

/// Formats one row for each identity and login role.
fn users_table(report: &Report, output: &Output) -> String {
    let rows = report.users.iter().flat_map(|user| {
        let operations = if user.admin {
            "all".to_owned()
        } else {
            user.operations.join(",")
        };
        let mut clients = [&user.identities[..], &user.login_roles].concat();
        // A policy without clients still gets a row.
        if clients.is_empty() {
            clients.push(String::new());
        }
        clients
            .into_iter()
            .map(move |client| [user.name.clone(), client, operations.clone()])
    });

    let target = match &report.target {
        Target::Key(name) => format!("key {}", quote(name)),
        Target::Kv(path) => format!("secret {}", quote(path)),
    };
    format!(
        "Access to the {target}, with the configuration of {}:\n\n{}",
        quote(&report.node),
        output.table(["Application", "Client", "Operations"], rows)
    )
}
