//! `kes identity aws`: prints the credentials that an AWS KMS client uses to sign its requests, or
//! replaces the secrets of all clients.
//!
//! A client's access key ID is its identity. Its secret access key is derived from that identity
//! and the [clients key](keswick_crypto::signing_secret).

use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_client::Client;
use keswick_deployment::grant::other_apis::{Api, ServedApis, aws_secret};
use keswick_wire::aws_kms::DEFAULT_CLIENTS_KEY;
use keswick_wire::aws_secrets::AwsSecretsRequest;

use super::args::IdentityAwsArgs;
use super::identity_of;
use crate::connect;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{Output, print_labeled_error, print_stderr};
use crate::terminal::time;

/// Time for which replaced secrets still work by default.
const KEEP_OLD_SECONDS: u32 = 24 * 3600;

/// Runs `kes identity aws`. Prints the environment variables that AWS clients read, in a form that
/// a shell can source.
pub(crate) async fn run(args: &IdentityAwsArgs) -> Result<(), Failure> {
    if args.replace || args.keep_old.is_some() {
        return change_secrets(args).await;
    }

    let [identity] = args.rest.as_slice() else {
        let message = if args.rest.is_empty() {
            "no identity specified"
        } else {
            "too many arguments"
        };
        return Err(Failure::usage("kes identity aws", message));
    };
    // The argument is an identity in hex, or else an API key or a file from which the identity is
    // computed.
    let identity = match Identity::from_user_input(identity) {
        identity if identity.is_key_hash() => identity,
        _ => identity_of(identity)?,
    };

    let client = connect::connect(&args.connection)?.client;
    let clients_key = args.clients_key.as_deref().unwrap_or(DEFAULT_CLIENTS_KEY);
    let secret = aws_secret(&client, clients_key, &identity)
        .await
        .or_failure("failed to derive the secret access key: ");
    let secret = mention_if_api_is_off(&client, args, secret).await?;

    if args.json {
        let fields = [
            ("access_key_id", identity.as_str()),
            ("secret_access_key", secret.expose()),
        ];
        return Output::detect().print_fields(&fields);
    }
    Output::detect().print(&format!(
        "AWS_ACCESS_KEY_ID={identity}\nAWS_SECRET_ACCESS_KEY={}\n",
        secret.expose()
    ))
}

/// Returns `result`. If the AWS KMS API is off, says so in its failure, or else in a warning.
async fn mention_if_api_is_off<T>(
    client: &Client,
    args: &IdentityAwsArgs,
    result: Result<T, Failure>,
) -> Result<T, Failure> {
    const OFF: &str = "the AWS KMS API is off; 'kes access grant NAME --api aws' turns it on";

    // With '--clients-key', the secrets may be those of an edge server, which has its own API.
    // Ignore the error of the query: the command itself doesn't depend on the API.
    let is_off = args.clients_key.is_none()
        && ServedApis::query(client)
            .await
            .is_ok_and(|served| served.is_off(Api::Aws));
    if !is_off {
        return result;
    }
    result
        .inspect(|_| print_labeled_error("WARNING:", OFF))
        .map_err(|failure| failure.explained(|failure| format!("{failure}: {OFF}")))
}

/// Replaces the secrets of all clients (`--replace`), or sets for how long the old secrets still
/// work (`--keep-old`), or both.
async fn change_secrets(args: &IdentityAwsArgs) -> Result<(), Failure> {
    let usage = |message| Failure::usage("kes identity aws", message);
    if !args.rest.is_empty() {
        return Err(usage(
            "--replace and --keep-old concern all clients, and take no identity",
        ));
    }

    let clients_key = args
        .clients_key
        .as_deref()
        .map(|name| {
            KeyName::parse(name).ok_or_else(|| usage("--clients-key is not a valid key name"))
        })
        .transpose()?;
    // This is `None` if the duration is negative or doesn't fit into a `u32`.
    let seconds = args.keep_old.map_or(Some(KEEP_OLD_SECONDS), |time| {
        u32::try_from(time.to_std()?.as_secs()).ok()
    });
    let request = AwsSecretsRequest {
        replace: args.replace,
        keep_old_seconds: seconds.ok_or_else(|| usage("--keep-old is negative or too long"))?,
    };

    let client = connect::connect(&args.connection)?.client;
    let response = client
        .change_aws_secrets(&request, clients_key)
        .await
        .or_failure("failed to change the AWS secrets: ");
    let response = mention_if_api_is_off(&client, args, response).await?;
    print_stderr(
        "Note: an edge server follows only with the same 'aws_kms.clients_key' and release 0.4.0 \
         or newer; see reference/edge-servers.md\n",
    );

    if args.json {
        return Output::detect().print_json(&response, true);
    }

    let replacement_line = if args.replace {
        "All clients have new secrets; 'kes identity aws IDENTITY' prints them\n"
    } else {
        ""
    };
    let until = time::format_in_server_zone(&response.old_secrets_until);
    Output::detect().print(&match request.keep_old_seconds {
        0 => format!("{replacement_line}The old secrets no longer work\n"),
        _ => format!("{replacement_line}The old secrets work until {until}\n"),
    })
}
