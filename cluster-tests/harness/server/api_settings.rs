//! Configuration sections that enable the AWS KMS API, the transit API and the KV API.

pub(crate) const AWS_KMS_API: &str = "aws_kms:\n  enabled: true\n";

pub(crate) const TRANSIT_API: &str = "transit:\n  enabled: true\n";

pub(crate) const OTHER_APIS: &str = "aws_kms:\n  enabled: true\ntransit:\n  enabled: true\n";

pub(crate) const KV_API: &str = "transit:\n  enabled: true\n  kv_mount: [secret, team/kv]\n";
