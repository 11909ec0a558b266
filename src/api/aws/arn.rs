//! Key IDs and ARNs (Amazon Resource Names) of AWS KMS.

/// Start of every alias in a request or response.
pub(super) const ALIAS_PREFIX: &str = "alias/";

/// Extracts the name of the key or alias from an AWS key ID, which is a key name, an alias, or the ARN of either.
pub(super) fn key_name(id: &str) -> &str {
    let resource = resource_of(id);
    alias_name(id)
        .or(resource.strip_prefix("key/"))
        .unwrap_or(resource)
}

/// Extracts the alias from an AWS key ID, without its prefix. Returns `None` if the ID is not an alias or its ARN.
pub(super) fn alias_name(id: &str) -> Option<&str> {
    resource_of(id).strip_prefix(ALIAS_PREFIX)
}

fn resource_of(id: &str) -> &str {
    match id.starts_with("arn:") {
        true => id.splitn(6, ':').last().unwrap_or_default(),
        false => id,
    }
}

/// The partition, region and account in an ARN. They don't select a key, but clients compare the ARN in a response with the
/// one that they have sent or stored.
#[derive(Clone, Copy)]
pub(super) struct ArnScope<'a> {
    partition: &'a str,
    region: &'a str,
    pub(super) account: &'a str,
}

impl<'a> ArnScope<'a> {
    /// Scope for requests without an ARN.
    const DEFAULT: Self = Self {
        partition: "aws",
        region: "us-east-1",
        account: "000000000000",
    };

    /// Returns the scope of the key ID `id` if it is a valid ARN, and the default scope otherwise.
    pub(super) fn of(id: Option<&'a str>) -> Self {
        id.and_then(Self::parse).unwrap_or(Self::DEFAULT)
    }

    /// Accepts only characters that need no escaping in JSON.
    fn parse(arn: &'a str) -> Option<Self> {
        let is_plain = |part: &&str| {
            part.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let mut parts = arn.strip_prefix("arn:")?.split(':').take_while(is_plain);
        let (partition, _service) = (parts.next()?, parts.next()?);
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
            assert_eq!(ArnScope::of(Some(id)).key("k"), expected, "{id}");
        }
    }
}
