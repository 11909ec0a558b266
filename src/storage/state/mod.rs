//! The state that results from applying the log. Start with [`store`].

pub(crate) mod applied;
pub(crate) mod change_recorder;
pub(crate) mod checksum;
pub(crate) mod store;
pub(crate) mod table;
pub(crate) mod writer;
