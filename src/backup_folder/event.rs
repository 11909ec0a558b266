//! What happens in the folder while it is filled or pruned.

/// Something that the user should learn at once, even if the operation fails later.
pub enum Event {
    /// The folder has a new file with this name.
    Added(String),
    /// The file with this name was pruned.
    Deleted(String),
    /// The job starts to wait, because the backup is not complete for this reason.
    Waiting(String),
    /// A problem that doesn't end the operation.
    Warning(String),
}

/// Receives each [`Event`] when it occurs.
pub type Report<'a> = &'a dyn Fn(Event);
