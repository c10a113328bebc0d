//! A TCP relay on loopback that can fail over to another server, or lose rows of a PostgreSQL COPY.

use test_support::network::ports;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader, copy, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub struct Relay {
    port: u16,
    first_server: u16,
    server: watch::Sender<u16>,
    _task: JoinSet<()>,
}

impl Relay {
    /// Rows that contain `lost` never reach the client, which must not use TLS.
    pub async fn start(first_server: u16, lost: Option<&'static str>) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        ports::set_database_server(port, ports::database_server(first_server));
        let (server, mut route) = watch::channel(first_server);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = route.changed() => connections.abort_all(),
                    Ok((client, _)) = listener.accept() => {
                        connections.spawn(forward(client, *route.borrow(), lost));
                    }
                }
            }
        });
        Relay {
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

    /// Closes all connections and sends new ones to `port`.
    pub fn fail_over(&self, port: u16) {
        self.server.send_replace(port);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        ports::set_database_server(self.port, None);
    }
}

async fn forward(mut client: TcpStream, port: u16, lost: Option<&str>) -> std::io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let Some(lost) = lost else {
        return copy_bidirectional(&mut client, &mut server).await.map(drop);
    };
    let ((mut from_client, mut to_client), (from_server, mut to_server)) =
        (client.split(), server.split());
    let mut from_server = BufReader::new(from_server);
    let results = async {
        while let Ok(kind) = from_server.read_u8().await {
            let length = from_server.read_u32().await?;
            let mut body = vec![0; length as usize - 4];
            from_server.read_exact(&mut body).await?;
            if kind != b'd' || !String::from_utf8_lossy(&body).contains(lost) {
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
