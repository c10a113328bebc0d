//! A TCP relay on loopback that counts traffic. It can also fail over to another server, or lose
//! rows of a PostgreSQL result.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::network::ports;

#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    pub connections: u64,
    /// Responses that followed a request on the same connection.
    pub round_trips: u64,
    /// Those on connections opened since the last `take`, which leaves out background polling.
    pub new_connection_round_trips: u64,
    /// The number of earlier calls of `take`.
    period: u64,
    pub bytes_to_server: u64,
    pub bytes_to_client: u64,
}

pub struct TrafficProxy {
    traffic: Arc<Mutex<Traffic>>,
    port: u16,
    first_server: u16,
    server: watch::Sender<u16>,
    _task: JoinSet<()>,
}

impl TrafficProxy {
    /// Rows that contain `lost` never reach the client, which must not use TLS. If it is `NULLED`,
    /// that value arrives as NULL instead.
    pub async fn start(first_server: u16, lost: Option<&'static str>) -> TrafficProxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        ports::set_database_server(port, ports::database_server(first_server));
        let (server, mut route) = watch::channel(first_server);
        let traffic = Arc::new(Mutex::new(Traffic::default()));
        let counted = Arc::clone(&traffic);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = route.changed() => connections.abort_all(),
                    Ok((client, _)) = listener.accept() => {
                        counted.lock().expect("not poisoned").connections += 1;
                        let port = *route.borrow();
                        connections.spawn(forward(client, port, lost, Arc::clone(&counted)));
                    }
                }
            }
        });
        TrafficProxy {
            traffic,
            port,
            first_server,
            server,
            _task: task,
        }
    }

    /// A URL of the first server, through the relay.
    pub fn url(&self, direct: &str) -> String {
        direct.replace(
            &format!(":{}/", self.first_server),
            &format!(":{}/", self.port),
        )
    }

    /// Returns the traffic since the previous call.
    pub fn take(&self) -> Traffic {
        let mut traffic = self.traffic.lock().expect("not poisoned");
        let taken = std::mem::take(&mut *traffic);
        traffic.period = taken.period + 1;
        taken
    }

    /// Closes all connections and sends new ones to `port`.
    pub fn fail_over(&self, port: u16) {
        self.server.send_replace(port);
    }
}

impl Drop for TrafficProxy {
    fn drop(&mut self) {
        ports::set_database_server(self.port, None);
    }
}

async fn forward(
    mut client: TcpStream,
    port: u16,
    lost: Option<&str>,
    traffic: Arc<Mutex<Traffic>>,
) -> std::io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let Some(lost) = lost else {
        return forward_counted(client, server, &traffic).await;
    };
    let ((mut from_client, mut to_client), (from_server, mut to_server)) =
        (client.split(), server.split());
    let mut from_server = BufReader::new(from_server);
    let results = async {
        while let Ok(kind) = from_server.read_u8().await {
            let mut length = from_server.read_u32().await?;
            let mut body = vec![0; length as usize - 4];
            from_server.read_exact(&mut body).await?;
            if kind == b'd' && lost == "NULLED" && String::from_utf8_lossy(&body).contains(lost) {
                body = String::from_utf8_lossy(&body)
                    .replace(lost, "\\N")
                    .into_bytes();
                length = body.len() as u32 + 4;
            }
            if !matches!(kind, b'd' | b'D') || !String::from_utf8_lossy(&body).contains(lost) {
                to_client
                    .write_all(&[&[kind][..], &length.to_be_bytes(), &body].concat())
                    .await?;
            }
        }
        Ok(())
    };
    tokio::select! {
        sent = copy(&mut from_client, &mut to_server) => sent.map(drop),
        received = results => received,
    }
}

async fn forward_counted(
    mut client: TcpStream,
    mut server: TcpStream,
    traffic: &Mutex<Traffic>,
) -> std::io::Result<()> {
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    let opened_in = traffic.lock().expect("not poisoned").period;
    let awaits_response = AtomicBool::new(false);
    let requests = copy_counted(from_client, to_server, |bytes| {
        awaits_response.store(true, Ordering::Relaxed);
        traffic.lock().expect("not poisoned").bytes_to_server += bytes;
    });
    let responses = copy_counted(from_server, to_client, |bytes| {
        let mut traffic = traffic.lock().expect("not poisoned");
        let completed = u64::from(awaits_response.swap(false, Ordering::Relaxed));
        traffic.round_trips += completed;
        if traffic.period == opened_in {
            traffic.new_connection_round_trips += completed;
        }
        traffic.bytes_to_client += bytes;
    });
    tokio::try_join!(requests, responses).map(drop)
}

async fn copy_counted(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    count: impl Fn(u64),
) -> std::io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    loop {
        let bytes = from.read(&mut buffer).await?;
        if bytes == 0 {
            return to.shutdown().await;
        }
        count(bytes as u64);
        to.write_all(&buffer[..bytes]).await?;
    }
}
