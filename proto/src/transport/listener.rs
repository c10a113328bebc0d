//! Accepts the connections of a gRPC or HTTP port.
//!
//! With TLS, a connection is limited in time, bytes and number until it presents a valid certificate or token, and is
//! closed when that credential expires or is revoked. A plaintext connection is accepted within the same limits, for
//! health checks and so that its client learns that TLS is required.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info;
use axum::serve::IncomingStream;
use futures::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, mpsc};
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::RECHECK_INTERVAL;
use super::guarded_stream::{ByteStream, GuardedStream};
use crate::tls::certificate::CertificateInfo;
use crate::tls::handshake::{HTTP_1, HTTP_2};
use crate::tls::{ClusterTls, lock};

pub const UNAUTHENTICATED_CONNECTIONS_MAX: usize = 128;
pub const UNAUTHENTICATED_BYTES_MAX: usize = 64 << 10;
pub const UNAUTHENTICATED_TIME_MAX: Duration = Duration::from_secs(5);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;
/// Delay after a failed `accept`, which usually means that the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The other end of an accepted connection.
#[derive(Clone)]
pub struct Peer(Arc<PeerState>);

struct PeerState {
    local: SocketAddr,
    remote: SocketAddr,
    /// Set after a TLS handshake: the verified client certificate, or what is wrong with it.
    certificate: OnceLock<Result<CertificateInfo, String>>,
    /// The hashes of the tokens that were accepted on this connection.
    tokens: Mutex<BTreeSet<String>>,
    is_local_owner: OnceCell<bool>,
    authenticated: CancellationToken,
    closed: CancellationToken,
}

impl Peer {
    fn new(local: SocketAddr, remote: SocketAddr) -> Peer {
        Peer(Arc::new(PeerState {
            local,
            remote,
            certificate: OnceLock::new(),
            tokens: Mutex::default(),
            is_local_owner: OnceCell::new(),
            authenticated: CancellationToken::new(),
            closed: CancellationToken::new(),
        }))
    }

    pub fn address(&self) -> SocketAddr {
        self.0.remote
    }

    /// Returns the result of `check` for the local and remote addresses, which runs once per connection.
    pub async fn is_local_owner<F: Future<Output = bool>>(
        &self,
        check: impl FnOnce(SocketAddr, SocketAddr) -> F,
    ) -> bool {
        *self
            .0
            .is_local_owner
            .get_or_init(|| check(self.0.local, self.0.remote))
            .await
    }

    /// Returns `None` for a connection without TLS.
    pub(super) fn certificate(&self) -> Option<&Result<CertificateInfo, String>> {
        self.0.certificate.get()
    }

    pub(super) fn accept_token(&self, hash: String) {
        lock(&self.0.tokens).insert(hash);
        self.0.authenticated.cancel();
    }

    fn is_pending(&self) -> bool {
        !self.0.authenticated.is_cancelled() && !self.0.closed.is_cancelled()
    }
}

/// An accepted connection, after any TLS handshake.
pub struct Connection {
    stream: Box<dyn ByteStream>,
    peer: Peer,
}

/// A stream of accepted connections, for tonic or axum.
pub struct Listener {
    address: SocketAddr,
    connections: mpsc::Receiver<Connection>,
    _accepting: AbortOnDropHandle<()>,
}

impl Listener {
    pub fn for_grpc(socket: TcpListener, tls: Option<ClusterTls>) -> io::Result<Listener> {
        Listener::new(socket, tls, HTTP_2)
    }

    pub fn for_http(socket: TcpListener, tls: Option<ClusterTls>) -> io::Result<Listener> {
        Listener::new(socket, tls, HTTP_1)
    }

    fn new(
        socket: TcpListener,
        tls: Option<ClusterTls>,
        protocol: &'static [u8],
    ) -> io::Result<Listener> {
        let address = socket.local_addr()?;
        if !address.ip().is_loopback() && tls.as_ref().is_none_or(ClusterTls::allows_plaintext) {
            tracing::warn!(%address, "listening beyond loopback without requiring TLS: anyone who reaches this port has full \
                 access; see docs/operations/security.md");
        }
        let (sender, connections) = mpsc::channel(UNAUTHENTICATED_CONNECTIONS_MAX);
        let accepting = tokio::spawn(accept_connections(socket, tls, protocol, sender));
        Ok(Listener {
            address,
            connections,
            _accepting: AbortOnDropHandle::new(accepting),
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves HTTP until `stop` completes.
    pub async fn serve_http(
        self,
        routes: axum::Router,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        axum::serve(self, routes.into_make_service_with_connect_info::<Peer>())
            .with_graceful_shutdown(stop)
            .await
    }
}

async fn accept_connections(
    socket: TcpListener,
    tls: Option<ClusterTls>,
    protocol: &'static [u8],
    sender: mpsc::Sender<Connection>,
) {
    let mut pending: Vec<Peer> = Vec::new();
    loop {
        let accepted = socket.accept().await.and_then(|(stream, remote)| {
            // Otherwise each small response can wait 40 ms for a delayed ACK.
            stream.set_nodelay(true)?;
            Ok((Peer::new(stream.local_addr()?, remote), stream))
        });
        let Ok((peer, stream)) = accepted else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let Some(tls) = tls.clone() else {
            let _ = sender
                .send(Connection {
                    stream: Box::new(stream),
                    peer,
                })
                .await;
            continue;
        };
        make_room(&mut pending);
        pending.push(peer.clone());
        let sender = sender.clone();
        tokio::spawn(async move {
            let supervising = supervise(stream, &peer, &tls, protocol, sender);
            peer.0.closed.run_until_cancelled(supervising).await;
            peer.0.closed.cancel();
        });
        // Lets an evicted connection release its socket before the next one is accepted.
        tokio::task::yield_now().await;
    }
}

/// At the limit, closes the oldest unauthenticated connection of the address that has the most, so that one client
/// cannot lock out the others.
fn make_room(pending: &mut Vec<Peer>) {
    pending.retain(Peer::is_pending);
    if pending.len() < UNAUTHENTICATED_CONNECTIONS_MAX {
        return;
    }
    let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for peer in pending.iter() {
        *counts.entry(peer.address().ip()).or_default() += 1;
    }
    // Of equal elements, `max_by_key` returns the last.
    if let Some(evicted) = pending
        .iter()
        .rev()
        .max_by_key(|peer| counts[&peer.address().ip()])
    {
        evicted.0.closed.cancel();
    }
}

/// Hands a connection to the server, and returns when it must be closed.
async fn supervise(
    stream: TcpStream,
    peer: &Peer,
    tls: &ClusterTls,
    protocol: &[u8],
    sender: mpsc::Sender<Connection>,
) -> Option<()> {
    let authenticating = async {
        let (stream, chain) = negotiate(stream, peer, tls, protocol).await.ok()?;
        sender
            .send(Connection {
                stream,
                peer: peer.clone(),
            })
            .await
            .ok()?;
        peer.0.authenticated.cancelled().await;
        Some(chain)
    };
    let chain = timeout(UNAUTHENTICATED_TIME_MAX, authenticating)
        .await
        .ok()??;
    loop {
        sleep(RECHECK_INTERVAL).await;
        let has_lost_token = lock(&peer.0.tokens)
            .iter()
            .any(|hash| tls.find_token(hash).is_none());
        if has_lost_token
            || chain
                .as_ref()
                .is_some_and(|chain| tls.verify_client(chain).is_err())
        {
            tracing::info!(peer = %peer.address(), "closing a connection whose credentials are no longer valid");
            return None;
        }
    }
}

/// Completes the TLS handshake, if the client starts one. Also returns the client's certificate chain, if it is valid.
async fn negotiate(
    stream: TcpStream,
    peer: &Peer,
    tls: &ClusterTls,
    protocol: &[u8],
) -> io::Result<(Box<dyn ByteStream>, Option<Vec<CertificateDer<'static>>>)> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    let mut stream = GuardedStream::new(stream, &peer.0.closed);
    stream.limit_until(UNAUTHENTICATED_BYTES_MAX, &peer.0.authenticated);
    if first != [TLS_HANDSHAKE] {
        if tls.allows_plaintext() {
            peer.0.authenticated.cancel();
        }
        return Ok((Box::new(stream), None));
    }
    let stream = tls
        .acceptor(protocol)
        .map_err(io::Error::other)?
        .accept(stream)
        .await?;
    let chain = stream
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .to_vec();
    let is_valid = peer
        .0
        .certificate
        .get_or_init(|| tls.verify_client(&chain))
        .is_ok();
    if is_valid {
        peer.0.authenticated.cancel();
    }
    Ok((Box::new(stream), is_valid.then_some(chain)))
}

impl Stream for Listener {
    type Item = io::Result<Connection>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.connections
            .poll_recv(context)
            .map(|connection| connection.map(Ok))
    }
}

impl axum::serve::Listener for Listener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let Some(connection) = self.connections.recv().await else {
            return std::future::pending().await;
        };
        let address = connection.peer.address();
        (connection, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

impl connect_info::Connected<IncomingStream<'_, Listener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Listener>) -> Peer {
        stream.io().peer.clone()
    }
}

impl tonic::transport::server::Connected for Connection {
    type ConnectInfo = connect_info::ConnectInfo<Peer>;

    fn connect_info(&self) -> Self::ConnectInfo {
        connect_info::ConnectInfo(self.peer.clone())
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
