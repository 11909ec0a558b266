//! The state that results from applying the log. Start with [`applied`].

pub(crate) mod applied;
pub(crate) mod checksum;
pub(crate) mod table;
pub(crate) mod writer;
