//! Finds the address and the credentials of the store that `--store` names.
//!
//! The store is an object store such as MinIO. `--store` takes a URL, or an alias of MinIO's client
//! `mc`.

use keswick_base::secret::SecretString;
use keswick_http_client::Roots;
use keswick_providers::aws::StaticCredentials;

use crate::error::{CheckError, store_flag_error};
use crate::inspection::StoreAccess;
use crate::mc::{self, Variables, is_complete};

/// Region for signatures, unless a variable or the store names another one.
const DEFAULT_REGION: &str = "us-east-1";

/// The part of a store that is examined.
pub(crate) struct Scope {
    /// Name of the store in the `mc` commands that findings suggest. It is the placeholder `ALIAS`
    /// if the user gave a URL.
    pub(crate) alias: String,
    /// The only bucket, or `None` for all of them.
    pub(crate) bucket: Option<String>,
    /// Start of the objects' names. It is empty for all objects.
    pub(crate) prefix: String,
}

/// Parses `ALIAS`, `s3://` or a URL, each followed by an optional bucket and prefix.
pub(crate) fn parse(
    text: &str,
    variables: Variables<'_>,
) -> Result<(StoreAccess, Scope), CheckError> {
    // Treat an empty variable as unset.
    let variable = |name: &str| variables(name).filter(|value| !value.is_empty());
    let split = |text: &'_ str| {
        let (first, rest) = text.split_once('/').unwrap_or((text, ""));
        (first.to_owned(), rest.to_owned())
    };

    let (access, alias, path) = match text.split_once("://") {
        Some(("s3", path)) => {
            let endpoint = variable("AWS_ENDPOINT_URL_S3")
                .or_else(|| variable("AWS_ENDPOINT_URL"))
                .ok_or_else(|| store_flag_error("an s3:// URL needs AWS_ENDPOINT_URL"))?;
            (
                access_from_aws_variables(endpoint, &variable)?,
                None,
                path.to_owned(),
            )
        }
        Some((scheme @ ("http" | "https"), rest)) => {
            let (host, path) = split(rest);
            (
                access_from_aws_variables(format!("{scheme}://{host}"), &variable)?,
                None,
                path,
            )
        }
        _ => {
            let (alias, path) = split(text);
            (access_from_alias(&alias, &variable)?, Some(alias), path)
        }
    };

    let (bucket, prefix) = split(&path);
    if matches!(&*bucket, "." | "..") || (bucket.is_empty() && !prefix.is_empty()) {
        return Err(store_flag_error("the name of the bucket is invalid"));
    }

    let scope = Scope {
        alias: alias.unwrap_or_else(|| "ALIAS".to_owned()),
        bucket: (!bucket.is_empty()).then_some(bucket),
        prefix,
    };
    Ok((access, scope))
}

fn access_from_aws_variables(
    endpoint: String,
    variable: Variables<'_>,
) -> Result<StoreAccess, CheckError> {
    let secret = |name| SecretString::new(variable(name).unwrap_or_default());
    let credentials = StaticCredentials {
        access_key: secret("AWS_ACCESS_KEY_ID"),
        secret_key: secret("AWS_SECRET_ACCESS_KEY"),
        session_token: secret("AWS_SESSION_TOKEN"),
    };
    // An `@` means that the URL itself contains credentials, which is not supported.
    if endpoint.contains('@') || !is_complete(&credentials) {
        return Err(store_flag_error(
            "a URL takes its credentials from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ));
    }

    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    Ok(StoreAccess {
        endpoint,
        region: region.unwrap_or_else(|| DEFAULT_REGION.to_owned()),
        credentials,
        roots: variable("AWS_CA_BUNDLE").map_or(Roots::System, |file| Roots::Only(file.into())),
    })
}

fn access_from_alias(alias: &str, variable: Variables<'_>) -> Result<StoreAccess, CheckError> {
    let is_name_char = |char: char| char.is_ascii_alphanumeric() || matches!(char, '-' | '_');
    if alias.is_empty() || !alias.chars().all(is_name_char) {
        return Err(store_flag_error(
            "name an alias of mc, or a URL with http://, https:// or s3://",
        ));
    }

    let ((endpoint, credentials), roots) = mc::resolve(alias, variable)?;
    Ok(StoreAccess {
        endpoint,
        region: variable("MC_REGION").unwrap_or_else(|| DEFAULT_REGION.to_owned()),
        credentials,
        roots,
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Returns the endpoint, secret key, bucket and prefix, or the error.
    fn parsed(text: &str, home: &Path) -> String {
        let variables = |name: &str| {
            let value = match name {
                "HOME" => home.to_str()?,
                "MC_HOST_env" => "https://me:p@ss/w%20rd@minio:9000",
                "MC_HOST_bare" => "https://hunter2@minio",
                "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => "aws",
                _ => return None,
            };
            Some(value.to_owned())
        };

        match parse(text, &variables) {
            Ok((access, scope)) => {
                let secret = access.credentials.secret_key.expose();
                format!(
                    "{} {secret} {:?} {}",
                    access.endpoint, scope.bucket, scope.prefix
                )
            }
            Err(failure) => failure.to_string(),
        }
    }

    #[test]
    fn a_store_is_an_alias_or_a_url_and_errors_quote_no_secret() {
        let home = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(home.path().join(".mc")).expect("created");
        let config = r#"{"aliases": {"file": {"url": "http://a", "accessKey": "b", "secretKey": "c"},
            "local": {"url": "http://a", "accessKey": "", "secretKey": ""}}}"#;
        std::fs::write(home.path().join(".mc/config.json"), config).expect("written");

        for (text, expected) in [
            ("env", "https://minio:9000 p@ss/w%20rd None "),
            ("file/b/x y/", "http://a c Some(\"b\") x y/"),
            ("http://host:1/b/", "http://host:1 aws Some(\"b\") "),
            ("other", "'other' is no alias in"),
            ("local", "has no credentials"),
            ("bare", "must have the form"),
            ("s3://b", "needs AWS_ENDPOINT_URL"),
            ("https://me:hunter2@host", "takes its credentials from"),
            ("me:hunter2@host", "name an alias"),
            ("env//x", "the name of the bucket is invalid"),
        ] {
            let found = parsed(text, home.path());
            assert!(
                found.contains(expected) && !found.contains("hunter2"),
                "{text}: {found}"
            );
        }
    }
}
