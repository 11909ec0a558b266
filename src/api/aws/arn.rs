//! Key IDs and ARNs (Amazon Resource Names) of AWS KMS.

use std::sync::Once;

use crate::context::Api;
use crate::settings::AwsSettings;

/// Start of every alias in a request or response.
pub(super) const ALIAS_PREFIX: &str = "alias/";

/// Extracts the name of the key or alias from an AWS key ID, which is a key name, an alias, or the
/// ARN of either.
pub(super) fn key_name(id: &str) -> &str {
    let resource = resource_of(id);
    alias_name(id)
        .or(resource.strip_prefix("key/"))
        .unwrap_or(resource)
}

/// Extracts the alias from an AWS key ID, without its prefix. Returns `None` if the ID is not an
/// alias or its ARN.
pub(super) fn alias_name(id: &str) -> Option<&str> {
    resource_of(id).strip_prefix(ALIAS_PREFIX)
}

/// Returns the last part of an ARN, such as `key/NAME`, or all of `id` if it is not an ARN.
fn resource_of(id: &str) -> &str {
    if id.starts_with("arn:") {
        id.splitn(6, ':').last().unwrap_or_default()
    } else {
        id
    }
}

/// Returns the ARN of the key `name` for the response to a request with the key ID `id`.
pub(super) fn key_arn(api: &Api, id: Option<&str>, name: &str) -> String {
    ArnScope::of(id, api.routes.load().aws_settings()).key(name)
}

/// Returns the ARN like [`key_arn`] for a response with a new ciphertext. Warns once if `Decrypt`
/// without a key ID would return another ARN, because a ciphertext doesn't record the region and
/// the account.
pub(super) fn encrypting_key_arn(api: &Api, id: Option<&str>, name: &str) -> String {
    static WARNING: Once = Once::new();

    let routes = api.routes.load();
    let used = ArnScope::of(id, routes.aws_settings());
    let configured = ArnScope::of(None, routes.aws_settings());
    if used != configured {
        WARNING.call_once(|| {
            tracing::warn!(
                "a client encrypts with '{}', but Decrypt without a KeyId returns '{}'. A client \
                 that compares both, such as SeaweedFS, cannot read this data until you set \
                 'aws_kms.region' and 'aws_kms.account'; see 'ARNs' in connect/aws-kms.md",
                used.key(name),
                configured.key(name)
            );
        });
    }

    used.key(name)
}

/// The partition, region and account in an ARN. They don't select a key, but clients compare the
/// ARN in a response with the one that they have sent or stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ArnScope<'a> {
    partition: &'a str,
    region: &'a str,
    pub(super) account: &'a str,
}

impl<'a> ArnScope<'a> {
    /// Returns the scope of the key ID `id` if it is a valid ARN, and the scope of `settings`
    /// otherwise.
    pub(super) fn of(id: Option<&'a str>, settings: &'a AwsSettings) -> Self {
        id.and_then(Self::parse).unwrap_or_else(|| {
            let region = settings.region.as_deref().unwrap_or("us-east-1");
            Self {
                partition: match region {
                    _ if region.starts_with("cn-") => "aws-cn",
                    _ if region.starts_with("us-gov-") => "aws-us-gov",
                    _ => "aws",
                },
                region,
                account: settings.account.as_deref().unwrap_or("000000000000"),
            }
        })
    }

    /// Parses the scope of an ARN. Accepts only characters that need no escaping in JSON.
    fn parse(arn: &'a str) -> Option<Self> {
        let is_plain = |part: &&str| {
            part.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };

        let mut parts = arn.strip_prefix("arn:")?.split(':').take_while(is_plain);
        let partition = parts.next()?;
        let _service = parts.next()?;
        Some(Self {
            partition,
            region: parts.next()?,
            account: parts.next()?,
        })
    }

    /// Returns the ARN of the key `name`.
    pub(super) fn key(self, name: &str) -> String {
        self.resource("key", name)
    }

    /// Returns the ARN of the alias `alias/NAME`.
    pub(super) fn alias(self, name: &str) -> String {
        self.resource("alias", name)
    }

    /// Returns the ARN that stands for the whole account in a key policy.
    pub(super) fn account_root(self) -> String {
        format!("arn:{}:iam::{}:root", self.partition, self.account)
    }

    fn resource(self, kind: &str, name: &str) -> String {
        let Self {
            partition,
            region,
            account,
        } = self;
        format!("arn:{partition}:kms:{region}:{account}:{kind}/{name}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT_ARN: &str = "arn:aws:kms:us-east-1:000000000000:key/k";

    #[test]
    fn key_names_are_extracted_from_aliases_and_arns() {
        for id in [
            "k",
            "alias/k",
            "key/k",
            DEFAULT_ARN,
            "arn:aws:kms:eu-west-1:1:alias/k",
        ] {
            assert_eq!(key_name(id), "k", "{id}");
        }
    }

    #[test]
    fn a_response_has_the_scope_of_a_valid_arn_in_the_request() {
        for (id, expected) in [
            (
                "arn:aws-cn:kms:cn-north-1:12:key/k",
                "arn:aws-cn:kms:cn-north-1:12:key/k",
            ),
            (
                "arn:aws:kms:eu-west-1:1:alias/k",
                "arn:aws:kms:eu-west-1:1:key/k",
            ),
            ("alias/k", DEFAULT_ARN),
            ("arn:aws:kms:a\"b:1:key/k", DEFAULT_ARN),
            ("arn:aws:kms", DEFAULT_ARN),
        ] {
            let settings = AwsSettings::default();
            assert_eq!(ArnScope::of(Some(id), &settings).key("k"), expected, "{id}");
        }
    }

    #[test]
    fn the_settings_supply_the_scope_of_a_request_without_an_arn() {
        let settings = AwsSettings {
            region: Some("cn-north-1".to_owned()),
            account: Some("012".to_owned()),
            ..AwsSettings::default()
        };
        let arn = |id| ArnScope::of(id, &settings).key("k");
        assert_eq!(arn(None), "arn:aws-cn:kms:cn-north-1:012:key/k");
        assert_eq!(arn(Some(DEFAULT_ARN)), DEFAULT_ARN);
    }
}
