//! A buffered socket from which bulk readers parse rows in place, without a copy or allocation per
//! row. The connectors implement the protocols.
//!
//! Drivers allocate a value per cell or a message per row, which used half of a worker's CPU time.

use std::io::{Error, ErrorKind, Result};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use common::base::limits;
use futures::FutureExt;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::lazy_timeout::with_lazy_timeout;
use crate::shared::read::large_row_memory_budget::MemoryReservation;
use crate::shared::tls::TlsConfig;

/// Idle time before a TCP keepalive probe. NAT gateways and firewalls drop connections that are idle for minutes.
pub const KEEPALIVE: Duration = Duration::from_secs(30);
/// Minimum free buffer space for each socket read.
const READ_BYTES: usize = 256 << 10;
/// Buffer size above which the memory is released after a large row.
const RETAINED_BYTES_MAX: usize = 4 << 20;

/// TCP keepalive settings. `None` selects the default: [`KEEPALIVE`] for `idle`, and otherwise that
/// of the operating system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Keepalive {
    pub is_disabled: bool,
    pub idle: Option<Duration>,
    pub interval: Option<Duration>,
    pub probes: Option<u32>,
}

/// A TCP, Unix domain or TLS socket.
pub type Socket = Either<Either<TcpStream, UnixStream>, Box<TlsStream<TcpStream>>>;

/// Decodes the first frame of its first argument, and appends the content to the second. Returns false
/// if the frame is incomplete.
pub type FrameDecoder = fn(&mut BytesMut, &mut BytesMut) -> Result<bool>;

/// A server connection with a read buffer that callers parse in place.
pub struct BufferedSocket {
    socket: Socket,
    buffer: BytesMut,
    /// The decoder of a compressed protocol, and the received bytes that it has not decoded yet.
    frames: Option<(FrameDecoder, BytesMut)>,
    /// The memory reservation for messages that contain a large row.
    pub reservation: MemoryReservation,
    /// Timeout of each socket read in milliseconds.
    pub read_deadline_ms: u64,
}

impl BufferedSocket {
    pub async fn tcp(host: &str, port: u16) -> Result<BufferedSocket> {
        BufferedSocket::tcp_with(host, port, Keepalive::default()).await
    }

    pub async fn tcp_with(host: &str, port: u16, keepalive: Keepalive) -> Result<BufferedSocket> {
        let socket = TcpStream::connect((host, port)).await?;
        socket.set_nodelay(true)?;
        let mut settings = TcpKeepalive::new().with_time(keepalive.idle.unwrap_or(KEEPALIVE));
        if let Some(interval) = keepalive.interval {
            settings = settings.with_interval(interval);
        }
        if let Some(probes) = keepalive.probes {
            settings = settings.with_retries(probes);
        }
        if !keepalive.is_disabled {
            SockRef::from(&socket).set_tcp_keepalive(&settings)?;
        }
        Ok(BufferedSocket::from_socket(Either::Left(Either::Left(
            socket,
        ))))
    }

    pub async fn unix(path: &str) -> Result<BufferedSocket> {
        Ok(BufferedSocket::from_unix(UnixStream::connect(path).await?))
    }

    pub(crate) fn from_unix(socket: UnixStream) -> BufferedSocket {
        BufferedSocket::from_socket(Either::Left(Either::Right(socket)))
    }

    /// The server's certificate in DER, if the connection is encrypted.
    pub fn server_certificate(&self) -> Option<&[u8]> {
        let Either::Right(stream) = &self.socket else {
            return None;
        };
        Some(stream.get_ref().1.peer_certificates()?.first()?.as_ref())
    }

    /// The socket, and the read buffer with the bytes that were not consumed.
    pub fn into_parts(self) -> (Socket, BytesMut) {
        (self.socket, self.buffer)
    }

    /// Upgrades the connection to TLS, after the server at `host` has agreed to it.
    pub async fn upgrade_to_tls(self, host: &str, tls: &TlsConfig) -> Result<BufferedSocket> {
        let Either::Left(Either::Left(socket)) = self.socket else {
            return Err(ErrorKind::InvalidInput.into());
        };
        // Plaintext received before the handshake is unauthenticated and must not be mistaken for
        // server data.
        if !self.buffer.is_empty() {
            return Err(ErrorKind::InvalidData.into());
        }
        let socket = tls.encrypt(socket, host).await?;
        Ok(BufferedSocket::from_socket(Either::Right(Box::new(socket))))
    }

    fn from_socket(socket: Socket) -> BufferedSocket {
        let buffer = BytesMut::with_capacity(READ_BYTES);
        let reservation = MemoryReservation::default();
        BufferedSocket {
            socket,
            buffer,
            frames: None,
            reservation,
            read_deadline_ms: limits::TRANSFER_DEADLINE_MS,
        }
    }

    /// Passes all unconsumed and later input through `decoder`.
    pub fn decode_with(&mut self, decoder: FrameDecoder) {
        self.frames = Some((decoder, std::mem::take(&mut self.buffer)));
    }

    /// Returns false if there is unread input or the server has closed the connection.
    pub fn is_idle(&mut self) -> bool {
        self.fill_to(1).now_or_never().is_none()
    }

    /// Returns the bytes that were received but not yet consumed.
    pub fn buffered(&self) -> &[u8] {
        &self.buffer
    }

    /// Discards the first `bytes` bytes of the read buffer.
    pub fn consume(&mut self, bytes: usize) {
        self.buffer.advance(bytes);
        release_excess(&mut self.buffer, bytes);
    }

    /// Reads until at least `bytes` bytes are buffered. Each read times out after
    /// [`BufferedSocket::read_deadline_ms`].
    pub async fn fill_to(&mut self, bytes: usize) -> Result<()> {
        let deadline = Duration::from_millis(self.read_deadline_ms);
        self.reservation.make(bytes).await;
        while self.buffer.len() < bytes {
            let missing = bytes - self.buffer.len();
            self.buffer.reserve(missing.max(READ_BYTES));
            let mut input = &mut self.buffer;
            if let Some((decode, frames)) = &mut self.frames {
                let received = frames.len();
                if decode(frames, input)? {
                    let consumed = received - frames.len();
                    release_excess(frames, consumed);
                    continue;
                }
                frames.reserve(READ_BYTES);
                input = frames;
            }
            let read = with_lazy_timeout(deadline, self.socket.read_buf(input)).await;
            if read.map_err(|_| Error::from(ErrorKind::TimedOut))?? == 0 {
                return Err(Error::new(
                    ErrorKind::UnexpectedEof,
                    "the server closed the connection",
                ));
            }
        }
        Ok(())
    }

    /// Sends `bytes`. The message must be small, because nothing is read from the socket meanwhile.
    pub async fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let deadline = Duration::from_millis(limits::STATEMENT_DEADLINE_MS);
        let sent = async {
            self.socket.write_all(bytes).await?;
            self.socket.flush().await
        };
        let sent = with_lazy_timeout(deadline, sent).await;
        sent.map_err(|_| Error::from(ErrorKind::TimedOut))?
    }
}

/// Frees the memory of a large message, of which `consumed` bytes have just been discarded.
fn release_excess(buffer: &mut BytesMut, consumed: usize) {
    // Consumed bytes no longer count toward the capacity but stay allocated.
    if consumed > RETAINED_BYTES_MAX
        || (buffer.is_empty() && buffer.capacity() > RETAINED_BYTES_MAX)
    {
        *buffer = BytesMut::from(&buffer[..]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fragmented_input_is_buffered_contiguously() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("s");
        let listener = tokio::net::UnixListener::bind(&path).expect("bound");
        let mut wire = BufferedSocket::unix(&path.to_string_lossy())
            .await
            .expect("connected");
        let (mut peer, _) = listener.accept().await.expect("accepted");
        let sent: Vec<u8> = (0..RETAINED_BYTES_MAX + 5).map(|n| n as u8).collect();
        let expected = sent.clone();
        let sending = tokio::spawn(async move {
            peer.write_all(&sent).await.expect("sent");
        });
        wire.fill_to(3).await.expect("there");
        assert_eq!(wire.buffered()[..3], expected[..3]);
        wire.consume(3);
        wire.fill_to(RETAINED_BYTES_MAX + 2).await.expect("there");
        assert_eq!(wire.buffered(), &expected[3..]);
        wire.consume(RETAINED_BYTES_MAX + 2);
        assert!(wire.buffer.capacity() <= RETAINED_BYTES_MAX);
        sending.await.expect("ended");
        let error = wire.fill_to(1).await.expect_err("closed");
        assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
    }
}
