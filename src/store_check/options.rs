//! The options of a check.

use std::path::Path;

use keswick_client::unchecked::Notice;

/// A kind of encryption rule. Both kinds use the store's default key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RuleKind {
    /// SSE-KMS, whose rule names the key.
    Kms,
    /// SSE-S3, with which the ETag of an object stays its MD5 sum.
    S3,
}

/// The options of a check. They have the names of the flags of `kes diagnose --store`.
pub struct Options<'a> {
    /// Whether to read every version of every object, instead of a sample.
    pub all_objects: bool,
    /// Number of concurrent requests.
    pub parallel: usize,
    /// New file for the objects that have a problem.
    pub out: Option<&'a Path>,
    /// File that keeps the progress of a scan of all objects.
    pub resume: Option<&'a Path>,
    /// Whether to read the content of objects in remote tiers.
    pub read_tiers: bool,
    /// Whether to leave out MinIO's log.
    pub skip_log: bool,
    /// Whether to give an encryption rule to the buckets that have none.
    pub add_rules: bool,
    /// Whether a bucket that may be replicated gets a rule too.
    pub adds_rules_to_replicated: bool,
    /// Kind of these rules. With `None`, the objects of each bucket decide.
    pub rule: Option<RuleKind>,
    /// Receives the messages that can't wait for the result.
    pub notify: fn(Notice),
}

impl Options<'_> {
    /// Returns the options of a check that reads a sample, and changes nothing.
    pub fn sample(notify: fn(Notice)) -> Self {
        Self {
            all_objects: false,
            parallel: 16,
            out: None,
            resume: None,
            read_tiers: false,
            skip_log: false,
            add_rules: false,
            adds_rules_to_replicated: false,
            rule: None,
            notify,
        }
    }
}
