//! `kes identity aws`: prints the credentials that an AWS KMS client uses to sign its requests.

use super::args::IdentityAwsArgs;
use super::connect;
use super::failure::{Failure, OrFailure};
use super::identity::identity_of;
use super::output::Output;
use crate::base::identity::Identity;
use crate::crypto::signing_secret::{message_for, secret_of};

/// Runs `kes identity aws`. Prints the environment variables that AWS clients read, in a form that a shell can source.
pub(super) async fn run(args: &IdentityAwsArgs) -> Result<(), Failure> {
    let [identity] = args.rest.as_slice() else {
        let message = match args.rest.is_empty() {
            true => "no identity specified",
            false => "too many arguments",
        };
        return Err(Failure::usage("kes identity aws", message));
    };
    let identity = match Identity::from_user_input(identity) {
        identity if identity.is_key_hash() => identity,
        _ => identity_of(identity)?,
    };
    let client = connect::connect(args.insecure)?.client;
    let message = message_for(identity.as_str());
    let secret = client.hmac(&args.clients_key, message.as_bytes()).await;
    let secret = secret.or_failure("failed to derive the secret access key: ")?;
    Output::detect().print(&format!(
        "AWS_ACCESS_KEY_ID={identity}\nAWS_SECRET_ACCESS_KEY={}\n",
        secret_of(&secret).expose()
    ))
}
