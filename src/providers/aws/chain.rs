//! Looks up AWS credentials in the usual order: environment, profile files, web identity, container
//! metadata and instance metadata. Variables and files are read as the SDK for Go reads them.

use std::error::Error as _;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use aws_config::Region;
use aws_config::ecs::EcsCredentialsProvider;
use aws_config::environment::EnvironmentVariableCredentialsProvider;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::meta::credentials::CredentialsProviderChain;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_config::web_identity_token::WebIdentityTokenCredentialsProvider;
use aws_credential_types::Credentials;
use aws_credential_types::provider::ProvideCredentials as _;
use aws_credential_types::provider::error::CredentialsError;
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use keswick_base::os::system;
use keswick_base::text::decoding;
use keswick_http_client::{Cause, RemoteError};
use tokio::sync::oneshot;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::sdk_http::CredentialsHttp;

/// Time limit of a lookup. The SDK for Go has the same limit for a `credential_process`.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Time to wait for the exit status of a killed `credential_process`.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

const ORIGIN: &str = "AWS credentials provider chain";

/// Receives the result of a lookup. It is closed without one if the lookup could not be started.
pub(super) type Lookup = oneshot::Receiver<Result<Credentials, RemoteError>>;

/// Starts a lookup on a thread of its own. It ends within [`LOOKUP_TIMEOUT`], even if its result is
/// not awaited.
pub(super) fn start(region: &str) -> Lookup {
    let region = Region::new(region.to_owned());
    let (sender, lookup) = oneshot::channel();
    let work = move || {
        if let Ok(runtime) = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
        {
            let result = runtime.block_on(run_with_timeout(LOOKUP_TIMEOUT, look_up(region)));
            drop(sender.send(result));
        }
    };

    // Ignore the error: it drops the sender, which the receiver reports.
    let _ = std::thread::Builder::new()
        .name("aws-credentials".to_owned())
        .spawn(work);
    lookup
}

/// Awaits `lookup`. After the time `limit`, kills the processes that the current thread has
/// started, because the SDK would leave them running.
async fn run_with_timeout<T>(
    limit: Duration,
    lookup: impl Future<Output = Result<T, RemoteError>>,
) -> Result<T, RemoteError> {
    let mut lookup = pin!(lookup);
    if let Ok(result) = timeout(limit, &mut lookup).await {
        return result;
    }

    if !system::kill_children_of_thread() {
        tracing::warn!(
            "the lookup of AWS credentials timed out; if a `credential_process` hangs, stop it by \
             hand"
        );
    }
    // Let the SDK collect the exit status of the killed process.
    drop(timeout(EXIT_TIMEOUT, lookup).await);

    Err(RemoteError::TimedOut {
        origin: ORIGIN.to_owned(),
        limit,
    })
}

/// Builds a new chain, because the providers cache what they have read, and returns its
/// credentials.
async fn look_up(region: Region) -> Result<Credentials, RemoteError> {
    let http = CredentialsHttp::default();
    // The SDK rejects the FIPS and dual-stack flags together with an explicit endpoint.
    let has_endpoint = variable("AWS_ENDPOINT_URL")
        .or(variable("AWS_ENDPOINT_URL_STS"))
        .is_some();
    let endpoint_flag = |name| {
        let is_requested = variable(name)?.eq_ignore_ascii_case("true");
        Some(is_requested && !has_endpoint)
    };
    let config = ProviderConfig::default()
        .with_http_client(http.clone())
        .with_region(Some(region))
        .with_use_fips(endpoint_flag("AWS_USE_FIPS_ENDPOINT"))
        .with_use_dual_stack(endpoint_flag("AWS_USE_DUALSTACK_ENDPOINT"));

    let files = EnvConfigFiles::builder()
        .with_contents(
            EnvConfigFileKind::Config,
            profile_file("AWS_CONFIG_FILE", "config"),
        )
        .with_contents(
            EnvConfigFileKind::Credentials,
            profile_file("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
        );
    let profile = ProfileFileCredentialsProvider::builder()
        .configure(&config)
        .profile_files(files.build())
        .profile_name(variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned()));

    let chain = CredentialsProviderChain::first_try(
        "Environment",
        EnvironmentVariableCredentialsProvider::new(),
    )
    .or_else("Profile", profile.build())
    .or_else(
        "WebIdentityToken",
        WebIdentityTokenCredentialsProvider::builder()
            .configure(&config)
            .build(),
    )
    .or_else(
        "EcsContainer",
        EcsCredentialsProvider::builder().configure(&config).build(),
    )
    .or_else(
        "Ec2InstanceMetadata",
        ImdsCredentialsProvider::builder()
            .configure(&config)
            .build(),
    );

    chain
        .provide_credentials()
        .await
        .map_err(|error| lookup_error(&error, http.last_result.load().as_deref()))
}

/// Returns the value of an environment variable, or `None` if it is missing or empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the text of the file that the variable `path_variable` names, or else of `~/.aws/NAME`,
/// without a byte-order mark. A file that can't be read counts as empty, as it does in the SDK.
fn profile_file(path_variable: &str, name: &str) -> String {
    let path = variable(path_variable).unwrap_or_else(|| format!("~/.aws/{name}"));
    let path = match (path.strip_prefix("~/"), variable(system::HOME_VARIABLE)) {
        (Some(relative_path), Some(home)) => PathBuf::from(home).join(relative_path),
        _ => PathBuf::from(path),
    };

    let content = Zeroizing::new(std::fs::read(path).unwrap_or_default());
    String::from_utf8_lossy(&decoding::utf8(&content)).into_owned()
}

/// Converts the `error` of a lookup, with its chain of causes. `last_result` is the status or
/// error of its last HTTP request.
fn lookup_error(
    error: &CredentialsError,
    last_result: Option<&Result<u16, RemoteError>>,
) -> RemoteError {
    let mut reason = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        reason = format!("{reason}: {cause}");
        source = cause.source();
    }

    let is_tls_mismatch = matches!(last_result, Some(Err(cause)) if cause.is_tls_mismatch());
    if is_tls_mismatch {
        reason.push_str(" (AWS_CA_BUNDLE is not used to look up credentials; set SSL_CERT_FILE)");
    }

    let origin = ORIGIN.to_owned();
    match (error, last_result) {
        // The instance metadata service is the last source. It may be unreachable while the machine
        // starts.
        (CredentialsError::CredentialsNotLoaded(_), Some(Err(cause))) if cause.is_transient() => {
            RemoteError::Connect {
                origin,
                reason: Cause {
                    text: format!(
                        "no AWS credentials are set, and the instance metadata service is \
                         unreachable: {cause}"
                    ),
                    is_tls_mismatch,
                },
            }
        }
        (
            CredentialsError::CredentialsNotLoaded(_) | CredentialsError::InvalidConfiguration(_),
            _,
        ) => RemoteError::Unusable(format!("no AWS credentials: {reason}")),
        (_, Some(Ok(status @ 400..))) => {
            // STS reports these temporary errors with status 400. Report them as 429, which counts
            // as an outage instead of a denial.
            let is_temporary =
                reason.contains("Throttling") || reason.contains("IDPCommunicationError");
            RemoteError::Refused {
                what: "failed to get AWS credentials".to_owned(),
                status: if is_temporary { 429 } else { *status },
                message: reason,
            }
        }
        _ => RemoteError::Connect {
            origin,
            reason: Cause {
                text: reason,
                is_tls_mismatch,
            },
        },
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use rustix::process::Signal;

    use super::*;

    #[test]
    fn an_unknown_issuer_error_suggests_ssl_cert_file() {
        let text = |is_tls_mismatch| {
            let reason = Cause {
                text: String::new(),
                is_tls_mismatch,
            };
            let last_result = Err(RemoteError::Connect {
                origin: String::new(),
                reason,
            });
            lookup_error(
                &CredentialsError::provider_error("failed"),
                Some(&last_result),
            )
            .to_string()
        };
        assert!(text(true).contains("set SSL_CERT_FILE"));
        assert!(!text(false).contains("SSL_CERT_FILE"));
    }

    #[test]
    fn throttling_and_server_errors_are_outages_but_a_denial_is_not() {
        let is_outage = |reason: &str, status| {
            lookup_error(&CredentialsError::provider_error(reason), Some(&Ok(status))).is_outage()
        };
        assert!(!is_outage("AccessDenied", 403));
        assert!(is_outage("Throttling", 400) && is_outage("InternalFailure", 500));
    }

    #[test]
    fn a_process_that_hangs_is_killed_and_those_of_other_threads_are_not() {
        let sleep = || Command::new("sleep").arg("60").spawn().expect("a process");
        let mut other = sleep();

        // This thread stands for a lookup whose `credential_process` hangs.
        let lookup = std::thread::spawn(move || {
            let mut hanging = sleep();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            let endless_lookup = std::future::pending::<Result<(), _>>();
            let result = runtime.block_on(run_with_timeout(Duration::ZERO, endless_lookup));
            (result, hanging.wait().expect("a status"))
        });
        let (result, exit_status) = lookup.join().expect("a result");
        assert!(result.is_err());
        assert_eq!(exit_status.signal(), Some(Signal::KILL.as_raw()));

        assert!(other.try_wait().expect("a process").is_none());
        other.kill().and_then(|()| other.wait()).expect("killed");
    }
}
