//! The reasons why a [merge](keswick_state_machine::MergedKey) leaves something out, each with its
//! remedy.

/// Reason why a merge skips all or part of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum MergeConflict {
    /// The cluster has different key material under the same name.
    #[error(
        "the cluster keeps its own keys under the conflicting names, and cannot decrypt what was \
         encrypted with those of the snapshot; keep the snapshot, and see 'Two keys with one name' \
         in operate/merge.md"
    )]
    OtherKey,
    /// The cluster has deleted the snapshot's key for good, and has used its name again.
    #[error(
        "the cluster has deleted a key of the snapshot for good, and has used its name again. No \
         merge brings that key back, so do not remove the new one; see 'A merge reports other \
         conflicts' in operate/merge.md"
    )]
    PurgedKey,
    /// The cluster has another KV secret under the same path, or other values under one version.
    #[error(
        "the cluster keeps its own KV secrets under the conflicting paths, and clients cannot read \
         the other values of the snapshot; keep the snapshot, and see 'Two secrets with one path' \
         in connect/kv.md"
    )]
    OtherSecret,
    /// Both sides have rotated a signing key, and have different key pairs under one number.
    #[error(
        "a signing key has other versions in the snapshot under the same numbers. After the merge \
         they verify, but neither sign nor have their public keys listed; keep the snapshot until \
         all verifiers have the cluster's public keys"
    )]
    OtherSigningVersion,
    /// The key is active in the snapshot, but the cluster has removed it and reused its name for
    /// another key.
    #[error(
        "a key that is in use in the snapshot is a removed key in the cluster, and another key has \
         its name; add it with 'kes key restore --add NAME' before it expires; restore a signing \
         key with '--as' instead"
    )]
    NotAdded,
    /// The merge would exceed the limit on removed keys per name, or on the number of older keys
    /// that one key can include.
    #[error(
        "a name has as many removed keys, or a key as many added keys, as the cluster can store; \
         keep the snapshot"
    )]
    TooMany,
    /// An alias of the snapshot's key refers to another key in the cluster.
    #[error(
        "an alias of a key was left out, because it refers to another key in the cluster; move it \
         with the AWS KMS operation UpdateAlias or, if it is the name of that key, create another \
         alias"
    )]
    AliasTaken,
    /// The attributes would exceed the size limit of the cluster.
    #[error(
        "the cluster has no space for the description, tags, aliases and deletion protection of a \
         key"
    )]
    TooManyAttributes,
    /// The snapshot's key records a replacement of the credentials of AWS KMS clients, and that
    /// replacement doesn't continue the cluster's own sequence of replacements.
    #[error(
        "records of 'kes identity aws --replace' were left out, because the cluster has other AWS \
         secrets than the snapshot; the secrets of the cluster stay valid, and no action is needed"
    )]
    OtherAwsSecrets,
}
