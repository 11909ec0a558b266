//! Writes to terminals and pipes, and asks the user.

pub(crate) mod color;
pub(crate) mod output;
pub(crate) mod password;
pub(crate) mod progress;
mod progress_line;
pub(crate) mod question;
pub(crate) mod recovery_key;
pub(crate) mod time;
pub(crate) mod watch;
pub(crate) mod width;
