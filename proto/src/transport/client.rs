//! Opens gRPC channels to coordinators. A TLS connection is closed when the server's certificate expires or is revoked.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;

use common::base::error_code::{Code, Failure};
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Error, Uri};
use tower::util::ServiceFn;

use super::RECHECK_INTERVAL;
use super::guarded_stream::{ByteStream, GuardedStream};
use super::version::with_version;
use crate::tls::{ClusterTls, lock};

/// The local and remote addresses of this process's open plaintext connections.
static OWN_CONNECTIONS: Mutex<BTreeSet<(SocketAddr, SocketAddr)>> = Mutex::new(BTreeSet::new());

type Opening = BoxFuture<'static, io::Result<TokioIo<Box<dyn ByteStream>>>>;

/// Connects to `endpoint`, whose URI must start with `http://` even if TLS is used.
pub async fn connect(endpoint: &Endpoint, tls: Option<&ClusterTls>) -> Result<Channel, Error> {
    with_version(endpoint)
        .connect_with_connector(connector(tls.cloned()))
        .await
}

/// Like [`connect`], but connects on first use.
pub fn connect_lazy(endpoint: &Endpoint, tls: Option<&ClusterTls>) -> Channel {
    with_version(endpoint).connect_with_connector_lazy(connector(tls.cloned()))
}

/// Connects to `address`, a `HOST:PORT`, without TLS.
pub async fn connect_plaintext(address: &str) -> Result<Channel, Error> {
    connect(&Endpoint::from_shared(format!("http://{address}"))?, None).await
}

/// Returns whether this process opened the plaintext connection from `client` to `server`.
pub fn is_own_connection(client: SocketAddr, server: SocketAddr) -> bool {
    lock(&OWN_CONNECTIONS).contains(&(client, server))
}

/// Returns the TLS problem that made a request fail, if any.
pub fn connection_failure(error: &(dyn std::error::Error + 'static)) -> Option<Failure> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.find_map(|cause| {
        cause
            .downcast_ref::<io::Error>()?
            .get_ref()?
            .downcast_ref()
            .cloned()
    })
}

fn connector(tls: Option<ClusterTls>) -> ServiceFn<impl FnMut(Uri) -> Opening + Send + 'static> {
    tower::service_fn(move |uri: Uri| -> Opening {
        let tls = tls.clone();
        Box::pin(async move { Box::pin(open(&uri, tls)).await.map(TokioIo::new) })
    })
}

async fn open_tcp(uri: &Uri) -> io::Result<TcpStream> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, uri.port_u16().unwrap_or(80))).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn open_plaintext(uri: &Uri) -> io::Result<Box<dyn ByteStream>> {
    let (stream, closed) = (open_tcp(uri).await?, CancellationToken::new());
    let addresses = (stream.local_addr()?, stream.peer_addr()?);
    lock(&OWN_CONNECTIONS).insert(addresses);
    let stream = GuardedStream::new(stream, &closed);
    tokio::spawn(async move {
        closed.cancelled().await;
        lock(&OWN_CONNECTIONS).remove(&addresses);
    });
    Ok(Box::new(stream))
}

async fn open(uri: &Uri, tls: Option<ClusterTls>) -> io::Result<Box<dyn ByteStream>> {
    let Some(tls) = tls else {
        return open_plaintext(uri).await;
    };
    let (stream, closed) = (open_tcp(uri).await?, CancellationToken::new());
    let server = stream.peer_addr()?;
    let connector = tls.connector().map_err(io::Error::other)?;
    let stream = match connector
        .connect(
            ServerName::from(server.ip()),
            GuardedStream::new(stream, &closed),
        )
        .await
    {
        Ok(stream) => stream,
        Err(_) if tls.allows_plaintext() => return open_plaintext(uri).await,
        Err(error) => {
            let failure = Failure::new(
                Code::NoCoordinator,
                format!("the TLS handshake with {server} failed: {error}"),
            );
            return Err(io::Error::other(failure.fix(
                "check the address; for a coordinator without TLS, such as that of `sterna clone`, add --allow-plaintext",
            )));
        }
    };
    let chain = stream
        .get_ref()
        .1
        .peer_certificates()
        .unwrap_or_default()
        .to_vec();
    tls.verify_server(&chain).map_err(|why| {
        io::Error::other(Failure::new(
            Code::NotAuthenticated,
            format!("the certificate of the server at {server} {why}"),
        ))
    })?;
    tokio::spawn(async move {
        while closed
            .run_until_cancelled(sleep(RECHECK_INTERVAL))
            .await
            .is_some()
            && tls.verify_server(&chain).is_ok()
        {}
        closed.cancel();
    });
    Ok(Box::new(stream))
}
