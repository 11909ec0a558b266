//! Builds the settings of AWS services.

use std::path::PathBuf;
use std::time::Duration;

use keswick_base::limits::METADATA_STARTUP_TIMEOUT;
use keswick_config::cluster::{S3Config, S3Url};
use keswick_config::keystore::AwsConfig;
use keswick_keystore::rest::RestOpenError;
use keswick_providers::aws::{AwsSettings, S3Bucket, StaticCredentials};

use super::env_variable;

/// Region in the signatures for an object store that has no regions.
const REGION_DEFAULT: &str = "us-east-1";

pub(super) fn bucket(url: &S3Url, store: S3Config) -> Result<S3Bucket, RestOpenError> {
    let mut settings = settings(store.access);
    if settings.region.is_empty() {
        REGION_DEFAULT.clone_into(&mut settings.region);
    }
    if !store.ca.is_empty() {
        settings.ca = Some(store.ca.into());
    }

    S3Bucket::new(settings, &url.bucket, &url.folder)
}

pub(super) fn settings(config: AwsConfig) -> AwsSettings {
    let credentials = StaticCredentials {
        access_key: config.access_key,
        secret_key: config.secret_key,
        session_token: config.session_token,
    };

    // Use the same variable as the AWS tools.
    let ca = env_variable("AWS_CA_BUNDLE");

    // The credentials agent of a container or pod may start later than this server.
    let agents = [
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    ];
    let has_agent = agents.iter().any(|name| env_variable(name).is_some());

    AwsSettings {
        endpoint: config.endpoint,
        region: config.region,
        kms_key: config.kms_key,
        credentials: (!credentials.is_empty()).then_some(credentials),
        ca: ca.map(PathBuf::from),
        startup_timeout: if has_agent {
            METADATA_STARTUP_TIMEOUT
        } else {
            Duration::ZERO
        },
    }
}
