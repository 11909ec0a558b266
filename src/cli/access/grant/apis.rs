//! The steps of a grant for clients of Vault transit and AWS KMS.
//!
//! Only a command with `--api` turns an API on. A repeated command without that flag warns if the
//! API is off, because an operator may have turned it off on purpose.

use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_client::ClientError;
use keswick_crypto::signing_secret::secret_of;
use keswick_deployment::grant::aws_file::{self, AWS_FILE};
use keswick_deployment::grant::credentials::Credentials;
use keswick_deployment::grant::other_apis::{Api, ApiSettings, ServedApis, aws_secret};
use keswick_wire::aws_kms::DEFAULT_CLIENTS_KEY;
use keswick_wire::error::KEY_NOT_FOUND;
use tokio::time::{Instant, sleep};

use super::Grant;
use crate::connect::connect_as;
use crate::failure::Failure;
use crate::loaded_directory;
use crate::terminal::output::{print_labeled_error, print_note};
use crate::unchecked::OrReport as _;

/// Time for which a grant waits for the key of the AWS secrets, which the servers create after the
/// API was turned on.
const CLIENTS_KEY_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the APIs that an application needs.
#[derive(Default)]
pub(super) struct Apis {
    pub(super) settings: ApiSettings,
    /// The needed APIs that are off.
    off: Vec<Api>,
    /// Name of the key of the AWS secrets, or `None` if the application needs no secret.
    clients_key: Option<String>,
    /// Why the needed AWS secret was not derived, and what to do before repeating the command.
    secret_problem: Option<String>,
}

impl Grant<'_> {
    /// Queries the APIs that the `credentials` need.
    pub(super) async fn check_apis(&self, credentials: &Credentials) -> Result<Apis, Failure> {
        let needed = credentials.apis_of_servers();
        if needed.is_empty() {
            return Ok(Apis::default());
        }

        let (served, settings) = tokio::join!(
            ServedApis::query(self.client),
            ApiSettings::find(self.client, loaded_directory::find(None)?)
        );
        let served = served.or_report("whether the API of '--api' is on");
        let mut off = needed.clone();
        off.retain(|api| served.as_ref().is_some_and(|served| served.is_off(*api)));

        let is_port_known = settings.node_files.is_some() || credentials.has_endpoints();
        if needed.contains(&Api::Vault) && !off.contains(&Api::Vault) && !is_port_known {
            self.warn_if_vault_has_another_port().await;
        }

        let clients_key = served
            .as_ref()
            .map_or(DEFAULT_CLIENTS_KEY, ServedApis::clients_key);
        Ok(Apis {
            settings,
            off,
            clients_key: needed.contains(&Api::Aws).then(|| clients_key.to_owned()),
            secret_problem: None,
        })
    }

    /// Adds the AWS secret of the `credentials` to `apis`, or why it is missing. The identity must
    /// have its policy already.
    pub(super) async fn add_aws_secret(&self, apis: &mut Apis, credentials: &Credentials) {
        let Some(clients_key) = &apis.clients_key else {
            return;
        };

        if apis.off.contains(&Api::Aws) {
            // With the flag, the report has the steps that turn the API on.
            apis.secret_problem = (!self.has_flag_for(Api::Aws))
                .then(|| "it needs the AWS KMS API. First turn that on".to_owned());
            return;
        }
        match self.derive_secret(credentials, clients_key).await {
            Ok(secret) => apis.settings.aws_secret = Some(secret),
            Err(problem) => apis.secret_problem = Some(problem),
        }
    }

    async fn warn_if_vault_has_another_port(&self) {
        if self
            .client
            .transit_mounts()
            .await
            .is_err_and(|error| error.status() == Some(404))
        {
            let warning = "this port does not serve Vault transit; if that API has its own port, \
                           repeat this command with its URL in '--endpoints'";
            print_labeled_error("WARNING:", warning);
        }
    }

    /// Returns the AWS secret of the `credentials`, or why it is missing and what to do.
    async fn derive_secret(
        &self,
        credentials: &Credentials,
        clients_key: &str,
    ) -> Result<SecretString, String> {
        let failed = |error: ClientError| format!("its request has failed: {error}. Correct that");
        // Only the configured admin is described without a policy name. It can derive the secret
        // even behind a TLS proxy, and before the identity has a policy.
        let user = self.client.describe_self().await.map_err(failed)?;
        let own_client = (!user.admin || !user.policy.is_empty())
            .then(|| connect_as(&self.args.connection, credentials.key.clone()))
            .transpose()
            .map_err(|error| format!("{error}. Correct that"))?;

        let deadline = Instant::now() + CLIENTS_KEY_TIMEOUT;
        loop {
            let result = match &own_client {
                Some(client) => client.own_aws_secret().await.map(|sum| secret_of(&sum)),
                None => aws_secret(self.client, clients_key, &credentials.key.identity()).await,
            };
            match result {
                Err(error) if error.is_api(404, KEY_NOT_FOUND) && Instant::now() < deadline => {
                    sleep(Duration::from_millis(500)).await;
                }
                Ok(secret) if !secret.expose().is_empty() => return Ok(secret),
                Err(error) if own_client.is_none() || error.status() >= Some(500) => {
                    return Err(failed(error));
                }
                _ => {
                    return Err(
                        "the server does not give the identity its own secret. Become the \
                                configured admin, with 'admin.apikey' and 'admin.env'"
                            .to_owned(),
                    );
                }
            }
        }
    }

    fn has_flag_for(&self, api: Api) -> bool {
        self.args.api.iter().any(|name| name == api.name())
    }

    /// Turns the requested APIs on in the cluster's directory, and adds to the `changes`. Returns
    /// what the user must do to turn them on at the servers.
    pub(super) fn turn_on_apis(&self, apis: &Apis, changes: &mut Vec<String>) -> String {
        let mut steps = String::new();
        for &api in &apis.off {
            let title = api.title();
            if !self.has_flag_for(api) {
                let warning = format!("the {title} API is off; '--api {}' turns it on", api.name());
                print_labeled_error("WARNING:", &warning);
                continue;
            }

            let files = apis.settings.node_files.as_ref();
            let step = match files.map(|files| (files.directory.display(), files.turn_on(api))) {
                Some((directory, Ok((has_changed, command)))) => {
                    if has_changed {
                        changes.push(format!("turned on the {title} API in '{directory}'"));
                    }
                    format!("It is now on in '{directory}'. Deploy that with:\n\n    {command}")
                }
                failure => {
                    if let Some((_, Err(error))) = failure {
                        print_note(&format!("this command cannot turn the API on: {error}"));
                    }
                    format!(
                        "Add this to the configuration of each server, and run 'kes reload':\n\n\
                         {}:\n  enabled: true",
                        api.section()
                    )
                }
            };
            steps += &format!(
                "\nThe {title} API is off at the servers.\n{step}\n\n\
                 The servers then admit TLS handshakes without a client certificate. Requests \
                 still need\ncredentials; see connect/other-apis.md.\n"
            );
            if api == Api::Aws {
                steps += &format!("Then repeat this grant, which writes '{AWS_FILE}'.\n");
            }
        }
        steps
    }

    /// Fails if the AWS secret was requested or is needed, but was not derived. `has_secret` says
    /// whether the files have an earlier one.
    pub(super) fn check_aws_secret(&self, apis: &Apis, has_secret: bool) -> Result<(), Failure> {
        match &apis.secret_problem {
            None => Ok(()),
            Some(problem) if has_secret && !self.has_flag_for(Api::Aws) => {
                print_note(&format!(
                    "'{AWS_FILE}' keeps its secret. A new one was not derived: {problem}"
                ));
                Ok(())
            }
            Some(problem) => Err(Failure::Refused(format!(
                "the AWS secret was not written: {problem}, and then repeat this command"
            ))),
        }
    }

    /// Describes the variables of the APIs that have the `urls`.
    pub(super) fn describe_apis(&self, urls: &[(Api, String)]) -> String {
        let mut text = String::new();
        for (api, url) in urls {
            text += &format!("\nA client of {} gets the address {url}.\n", api.title());
            if *api == Api::Aws {
                text += &format!(
                    "Its variables are in '{AWS_FILE}', because they also apply to S3. Load them \
                     only for a program\nthat uses no other service of AWS:\n\n    {}\n",
                    aws_file::load_command(self.directory.join(AWS_FILE))
                );
            }
        }

        if !urls.is_empty() && self.client.endpoints().len() > 1 {
            text += "\nSuch a client fails with its server, unless '--endpoints' names a load \
                     balancer;\nsee deploy/load-balancers.md.\n";
        }
        text
    }
}
