//! Unix socket of the KMS provider. By default only its owner may open it, because any process that
//! connects can decrypt.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _, chown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use keswick_base::os::os_error;
use tokio::net::{UnixListener, UnixSocket};

/// Maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 1024;

/// Error from creating the socket.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Another process is listening at the path.
    #[error("another process already serves '{}'", .0.display())]
    InUse(PathBuf),
    /// The path exists and is not a socket.
    #[error("'{}' exists and is not a socket", .0.display())]
    Occupied(PathBuf),
    /// A system call failed.
    #[error("failed to {action} '{}': {}", path.display(), os_error::reason(source))]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// Path of the socket.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
}

/// The users other than its owner that may open the socket.
#[derive(Clone, Copy, Default)]
pub struct SocketAccess {
    /// ID of the socket's group. `None` for the group of this process.
    pub group: Option<u32>,
    /// Permission bits. `None` allows the owner, and `group` if it is set.
    pub mode: Option<u32>,
}

/// A listening Unix socket. Its file is removed on drop.
pub struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

impl Socket {
    /// Listens at `path`, replacing a socket that a previous process left behind. Must be called on
    /// a Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`SocketError`] if the path is in use or the socket can't be created.
    pub fn bind(path: &Path, access: SocketAccess) -> Result<Self, SocketError> {
        ensure_replaceable(path)?;

        // Bind under a temporary name, and listen and rename the socket only after its permissions
        // are restricted.
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{}", std::process::id()));
        let temporary = PathBuf::from(temporary);

        let socket = UnixSocket::new_stream().map_err(io_error("listen on", path))?;
        socket
            .bind(&temporary)
            .map_err(io_error("listen on", path))?;

        let listener = restrict_and_listen(socket, access, &temporary, path).inspect_err(|_| {
            // Ignore the error: the caller needs the one that came first.
            let _ = std::fs::remove_file(&temporary);
        })?;

        Ok(Self {
            listener,
            path: path.to_owned(),
        })
    }

    pub(crate) fn listener(&self) -> &UnixListener {
        &self.listener
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // Ignore the error: the next process replaces a leftover socket.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Checks that `path` is free, or is a socket on which no process listens.
fn ensure_replaceable(path: &Path) -> Result<(), SocketError> {
    let Ok(metadata) = path.symlink_metadata() else {
        return Ok(());
    };
    if !metadata.file_type().is_socket() {
        return Err(SocketError::Occupied(path.to_owned()));
    }

    let Err(error) = UnixStream::connect(path) else {
        return Err(SocketError::InUse(path.to_owned()));
    };
    match error.kind() {
        // Only these errors prove that no process listens.
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => Ok(()),
        _ => Err(SocketError::Io {
            action: "check whether another process serves",
            path: path.to_owned(),
            source: error,
        }),
    }
}

/// Applies `access` to `socket`, which is bound to `temporary`. Then listens, and renames the
/// socket to `path`.
fn restrict_and_listen(
    socket: UnixSocket,
    access: SocketAccess,
    temporary: &Path,
    path: &Path,
) -> Result<UnixListener, SocketError> {
    let default_mode = if access.group.is_some() { 0o660 } else { 0o600 };
    let permissions = Permissions::from_mode(access.mode.unwrap_or(default_mode));
    chown(temporary, None, access.group).map_err(io_error("change the group of", path))?;
    std::fs::set_permissions(temporary, permissions).map_err(io_error("create", path))?;

    let listener = socket.listen(BACKLOG).map_err(io_error("create", path))?;
    std::fs::rename(temporary, path).map_err(io_error("create", path))?;
    Ok(listener)
}

/// Returns a function that converts the I/O error of `action` on the socket at `path`.
fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SocketError {
    move |source| SocketError::Io {
        action,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn bind(path: &Path) -> Result<Socket, SocketError> {
        Socket::bind(path, SocketAccess::default())
    }

    #[tokio::test]
    async fn a_group_can_be_allowed_to_open_the_socket() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("kms.sock");
        let group = Some(rustix::process::getegid().as_raw());
        for (mode, expected) in [(None, 0o660), (Some(0o620), 0o620)] {
            let _socket = Socket::bind(&path, SocketAccess { group, mode }).expect("a socket");
            let file = path.metadata().expect("a file");
            assert_eq!((Some(file.gid()), file.mode() & 0o777), (group, expected));
        }
    }

    #[tokio::test]
    async fn the_socket_is_owner_only_and_never_replaces_one_in_use() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("kms.sock");
        let socket = bind(&path).expect("a socket");
        let mode = path.metadata().expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(matches!(bind(&path), Err(SocketError::InUse(_))));
        drop(socket);
        assert!(!path.exists());

        drop(std::os::unix::net::UnixListener::bind(&path).expect("a socket"));
        assert!(path.exists(), "left by a process that was killed");
        drop(bind(&path).expect("a socket"));

        std::fs::write(&path, "text").expect("written");
        assert!(matches!(bind(&path), Err(SocketError::Occupied(_))));
        let nowhere = folder.path().join("none/kms.sock");
        let error = bind(&nowhere).err().expect("no directory");
        let expected = format!(
            "failed to listen on '{}': no such file or directory",
            nowhere.display()
        );
        assert_eq!(error.to_string(), expected);
    }

    #[tokio::test]
    async fn a_socket_that_may_be_in_use_is_not_replaced() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("kms.sock");
        // Even root can't connect a stream to a datagram socket.
        let _other = std::os::unix::net::UnixDatagram::bind(&path).expect("a socket");
        assert!(matches!(bind(&path), Err(SocketError::Io { .. })));
    }
}
