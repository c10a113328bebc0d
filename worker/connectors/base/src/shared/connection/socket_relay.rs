//! Hands an established connection to a driver that can only open its own sockets. The driver connects to a private
//! Unix socket, and a task copies bytes between that socket and the server.
//!
//! The socket file is accessible to this user only and exists only until the driver has connected.

use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;

use common::base::error_code::{Code, ErrorClass, Failure};
use futures::FutureExt;
use futures::future::BoxFuture;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixListener;
use tokio_util::task::AbortOnDropHandle;

use super::buffered_socket::BufferedSocket;
use crate::api::error::Error;

/// Socket directories to use if `TMPDIR` is read-only, as in some containers, or too long for a
/// socket address.
const FALLBACK_DIRECTORIES: [&str; 2] = ["/tmp", "/dev/shm"];

/// A socket that accepts one driver connection.
pub struct LocalSocket {
    directory: TempDir,
    listener: UnixListener,
}

impl LocalSocket {
    /// Creates the socket `file_name` in a new private directory.
    pub fn bind(file_name: &str) -> io::Result<LocalSocket> {
        let bind_in = |parent: &Path| {
            let directory = tempfile::Builder::new()
                .prefix("sterna-")
                .permissions(Permissions::from_mode(0o700))
                .tempdir_in(parent)?;
            let listener = UnixListener::bind(directory.path().join(file_name))?;
            io::Result::Ok(LocalSocket {
                directory,
                listener,
            })
        };
        bind_in(&std::env::temp_dir()).or_else(|cause| {
            let mut fallbacks = FALLBACK_DIRECTORIES.iter();
            let socket = fallbacks.find_map(|parent| bind_in(Path::new(parent)).ok());
            socket.ok_or_else(|| {
                let what = format!("cannot create a local socket for the connection: {cause}");
                let fix =
                    "set TMPDIR to a writable directory, and check the open file limit (ulimit -n)";
                io::Error::other(Error {
                    class: ErrorClass::Transient,
                    failure: Failure::new(Code::Unreachable, what).fix(fix),
                })
            })
        })
    }

    /// The directory that holds the socket file.
    pub fn directory(&self) -> PathBuf {
        self.directory.path().to_owned()
    }

    /// Waits for the driver, then removes the socket file.
    pub async fn accept(self) -> io::Result<BufferedSocket> {
        Ok(BufferedSocket::from_unix(self.listener.accept().await?.0))
    }
}

/// Owns a running [`forward`]. Dropping it closes the server connection immediately, which releases the session's
/// locks even if the runtime is too busy to cancel the task.
pub struct Relay {
    forwarding: Arc<Mutex<Option<BoxFuture<'static, ()>>>>,
    _task: AbortOnDropHandle<()>,
}

impl Relay {
    pub fn start(driver: BufferedSocket, server: BufferedSocket) -> Relay {
        Relay::run(forward(driver, server))
    }

    /// Starts a relay with a replacement for [`forward`].
    pub fn run(forwarding: impl Future<Output = ()> + Send + 'static) -> Relay {
        let forwarding = Arc::new(Mutex::new(Some(forwarding.boxed())));
        let shared = Arc::clone(&forwarding);
        let task = tokio::spawn(std::future::poll_fn(move |context| {
            let mut future = shared.lock().unwrap_or_else(PoisonError::into_inner);
            future
                .as_mut()
                .map_or(Poll::Ready(()), |future| future.poll_unpin(context))
        }));
        Relay {
            forwarding,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        *self
            .forwarding
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// Copies bytes in both directions until either side closes its connection, then closes the other one.
pub async fn forward(driver: BufferedSocket, server: BufferedSocket) {
    let (driver, requests) = driver.into_parts();
    let (server, responses) = server.into_parts();
    let (mut from_driver, mut to_driver) = tokio::io::split(driver);
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let upstream = async {
        if copy(&mut from_driver, &mut to_server, requests)
            .await
            .is_err()
        {
            // The server may have sent an error before it disconnected. Let the driver finish writing and read it.
            tokio::io::copy(&mut from_driver, &mut tokio::io::sink()).await?;
        }
        Ok(())
    };
    let result = tokio::select! {
        result = upstream => result,
        result = copy(&mut from_server, &mut to_driver, responses) => result,
    };
    if let Err(error) = result {
        tracing::debug!(%error, "database connection closed");
    }
}

/// Sends what `buffer` holds, then everything from `reader`. The buffer's capacity bounds each transfer.
async fn copy(
    reader: &mut (impl AsyncRead + Unpin),
    writer: &mut (impl AsyncWrite + Unpin),
    mut buffer: bytes::BytesMut,
) -> io::Result<()> {
    loop {
        writer.write_all(&buffer).await?;
        writer.flush().await?;
        buffer.clear();
        if reader.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
    }
}
