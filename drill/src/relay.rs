//! A TCP relay on the loopback interface whose connections a drill can cut or slow down. It passes
//! bytes on unchanged, so TLS and authentication remain end to end.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cli::{Result, io_failure};
use common::base::error_code::Code;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

const CHUNK_BYTES: usize = 64 << 10;
/// Pause after a failed `accept`, which fails again at once while no file descriptor is free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    Open,
    /// Established connections are closed, and new ones are closed as soon as they are accepted.
    Cut,
    /// Each chunk of data waits this long, in both directions.
    Delayed(Duration),
}

/// A running relay. Dropping it closes its port and its connections.
pub struct Relay {
    pub address: SocketAddr,
    link: Arc<Link>,
    _listener: JoinSet<()>,
}

struct Link {
    /// `HOST:PORT` of the server, or `None` while it is down.
    server: watch::Sender<Option<String>>,
    state: watch::Sender<LinkState>,
    disturbances: AtomicU64,
}

impl Relay {
    pub async fn start(server: Option<String>) -> Result<Relay> {
        let failed = |error| io_failure(Code::Internal, "no free port on 127.0.0.1", &error);
        let socket = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
        let address = socket.local_addr().map_err(failed)?;
        let link = Arc::new(Link {
            server: watch::Sender::new(server),
            state: watch::Sender::new(LinkState::Open),
            disturbances: AtomicU64::new(0),
        });
        let mut listener = JoinSet::new();
        listener.spawn(accept_connections(socket, Arc::clone(&link)));
        Ok(Relay {
            address,
            link,
            _listener: listener,
        })
    }

    pub fn server(&self) -> Option<String> {
        self.link.server.borrow().clone()
    }

    pub fn set_server(&self, server: Option<String>) {
        self.link.server.send_replace(server);
    }

    pub fn set_state(&self, state: LinkState) {
        self.link.state.send_replace(state);
    }

    /// Returns the number of connections cut and chunks delayed since the previous call.
    pub fn take_disturbances(&self) -> u64 {
        self.link.disturbances.swap(0, Ordering::Relaxed)
    }
}

async fn accept_connections(socket: TcpListener, link: Arc<Link>) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = socket.accept() => match accepted {
                Ok((client, _)) => drop(connections.spawn(serve(client, Arc::clone(&link)))),
                Err(_) => sleep(ACCEPT_RETRY_DELAY).await,
            },
            // Both ends see a failed connection themselves.
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn serve(mut client: TcpStream, link: Arc<Link>) -> io::Result<()> {
    // The server sees only the relay's user, so the relay must check the client's.
    if !coordinator::is_same_user_or_root(client.local_addr()?, client.peer_addr()?).await {
        return Ok(());
    }
    let mut state = link.state.subscribe();
    let server = link.server.borrow().clone();
    let Some(server) = server.filter(|_| *state.borrow() != LinkState::Cut) else {
        return Ok(());
    };
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    let forwarding = futures::future::try_join(
        forward(from_client, to_server, &link),
        forward(from_server, to_client, &link),
    );
    let cut = async { drop(state.wait_for(|state| *state == LinkState::Cut).await) };
    tokio::select! {
        biased;
        () = cut => {
            link.disturbances.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }
        result = forwarding => result.map(drop),
    }
}

async fn forward(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, link: &Link) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let length = from.read(&mut chunk).await?;
        if length == 0 {
            return to.shutdown().await;
        }
        let state = *link.state.borrow();
        if let LinkState::Delayed(delay) = state {
            link.disturbances.fetch_add(1, Ordering::Relaxed);
            sleep(delay).await;
        }
        to.write_all(&chunk[..length]).await?;
    }
}
