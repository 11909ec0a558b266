//! Unix socket of the KMS provider. Only its owner may open it, because any process that connects can decrypt.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use tokio::net::UnixListener;

use crate::base::os_error;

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

/// A listening Unix socket. Its file is removed on drop.
pub struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

impl Socket {
    /// Listens at `path`, replacing a socket that a previous process left behind. Must be called on a Tokio runtime.
    ///
    /// # Errors
    ///
    /// [`SocketError`] if the path is in use or the socket can't be created.
    pub fn bind(path: &Path) -> Result<Self, SocketError> {
        if let Ok(found) = path.symlink_metadata() {
            if !found.file_type().is_socket() {
                return Err(SocketError::Occupied(path.to_owned()));
            }
            if UnixStream::connect(path).is_ok() {
                return Err(SocketError::InUse(path.to_owned()));
            }
        }
        // Bind under a temporary name, and rename the socket only after its permissions are restricted.
        let mut hidden = path.as_os_str().to_owned();
        hidden.push(format!(".{}", std::process::id()));
        let hidden = PathBuf::from(hidden);
        let failed = |action, path: &Path| {
            let path = path.to_owned();
            move |source| SocketError::Io {
                action,
                path,
                source,
            }
        };
        let listener = UnixListener::bind(&hidden).map_err(failed("listen on", path))?;
        let named = std::fs::set_permissions(&hidden, Permissions::from_mode(0o600))
            .and_then(|()| std::fs::rename(&hidden, path));
        if named.is_err() {
            let _ = std::fs::remove_file(&hidden);
        }
        named.map_err(failed("create", path))?;
        Ok(Self {
            listener,
            path: path.to_owned(),
        })
    }

    pub(super) fn listener(&self) -> &UnixListener {
        &self.listener
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // Ignore the error: the next process replaces a leftover socket.
        let _ = std::fs::remove_file(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_socket_is_owner_only_and_never_replaces_one_in_use() {
        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("kms.sock");
        let socket = Socket::bind(&path).expect("a socket");
        let mode = path.metadata().expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(matches!(Socket::bind(&path), Err(SocketError::InUse(_))));
        drop(socket);
        assert!(!path.exists());

        drop(std::os::unix::net::UnixListener::bind(&path).expect("a socket"));
        assert!(path.exists(), "left by a process that was killed");
        drop(Socket::bind(&path).expect("a socket"));

        std::fs::write(&path, "text").expect("written");
        assert!(matches!(Socket::bind(&path), Err(SocketError::Occupied(_))));
        let nowhere = folder.path().join("none/kms.sock");
        let error = Socket::bind(&nowhere).err().expect("no directory");
        let expected = format!(
            "failed to listen on '{}': no such file or directory",
            nowhere.display()
        );
        assert_eq!(error.to_string(), expected);
    }
}
