//! A TCP proxy that injects network faults: it closes connections and delays, holds or discards
//! data. It is protocol-agnostic and triggers faults on byte patterns in client requests.
//!
//! Held data is not lost. It is delivered on release, however late, as TCP does after a network
//! partition. A connection close is held as well.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::ports;

/// A direction of traffic through the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    ToServer,
    ToClient,
    Both,
}

/// The fault to inject when a client request matches a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trap {
    /// Forwards the request, then discards the response and closes the connection.
    LoseAnswer,
    /// Closes the connection without forwarding the request.
    LoseRequest,
    /// Forwards the request, then discards all responses while keeping the connection open.
    Silence,
    /// Sends these bytes to the client instead of forwarding the request, then closes the
    /// connection.
    Answer(&'static [u8]),
}

/// An armed fault, which triggers once.
struct Set {
    /// Restricts the fault to connections that have previously sent this pattern.
    after: Option<Vec<u8>>,
    pattern: Vec<u8>,
    trap: Trap,
}

#[derive(Clone, Copy, Default)]
struct Held {
    to_server: bool,
    to_client: bool,
}

/// The fault settings of a proxy. All fields may change while connections are open.
#[derive(Default)]
struct Line {
    delay_ms: AtomicU64,
    /// Whether data from the server is discarded.
    deaf: AtomicBool,
    /// Number of new connections still to be closed immediately.
    refuse: AtomicU64,
    traps: Mutex<Vec<Set>>,
    /// Number of armed faults that have triggered.
    sprung: AtomicU64,
}

impl Line {
    fn traps(&self) -> std::sync::MutexGuard<'_, Vec<Set>> {
        self.traps.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes and returns the armed fault that the request `sent` triggers, if any. `said` records
    /// the prerequisite patterns seen on this connection.
    fn spring(&self, sent: &[u8], said: &mut Vec<Vec<u8>>) -> Option<Trap> {
        let mut traps = self.traps();
        let ready = |set: &Set, said: &[Vec<u8>]| match &set.after {
            Some(after) => said.contains(after),
            None => true,
        };
        // Statements arrive one at a time, so a request cannot satisfy its own prerequisite.
        let found = (traps.iter()).position(|set| ready(set, said) && contains(sent, &set.pattern));
        for after in traps.iter().filter_map(|set| set.after.as_ref()) {
            if contains(sent, after) {
                said.push(after.clone());
            }
        }
        let set = traps.remove(found?);
        self.sprung.fetch_add(1, Ordering::SeqCst);
        Some(set.trap)
    }
}

/// A fault-injecting TCP proxy. Its tasks end when it is dropped.
pub struct Proxy {
    pub port: u16,
    line: Arc<Line>,
    cut: watch::Sender<u64>,
    held: watch::Sender<Held>,
    tasks: JoinSet<()>,
}

impl Proxy {
    /// Starts a proxy to a local port, listening on any free port.
    pub async fn to(port: u16) -> Proxy {
        Proxy::at(0, port).await
    }

    /// Starts a proxy to a local port, listening on port `own`.
    pub async fn at(own: u16, port: u16) -> Proxy {
        let listener = TcpListener::bind(("127.0.0.1", own))
            .await
            .expect("a free port");
        let own = listener.local_addr().expect("bound").port();
        ports::set_database_server(own, ports::database_server(port));
        let line = Arc::new(Line::default());
        let (cut, cuts) = watch::channel(0);
        let (held, holds) = watch::channel(Held::default());
        let mut tasks = JoinSet::new();
        let wires = Wires {
            server: SocketAddr::from(([127, 0, 0, 1], port)),
            line: Arc::clone(&line),
            cuts,
            holds,
        };
        tasks.spawn(accept(listener, wires));
        Proxy {
            port: own,
            line,
            cut,
            held,
            tasks,
        }
    }

    /// Closes all open connections.
    pub fn cut(&self) {
        self.cut.send_modify(|count| *count += 1);
    }

    /// Closes the next `connections` connections immediately after accepting them. 0 restores
    /// normal operation.
    pub fn refuse(&self, connections: u64) {
        self.line.refuse.store(connections, Ordering::SeqCst);
    }

    /// Closes all open connections and refuses new ones.
    pub fn down(&self) {
        self.refuse(u64::MAX);
        self.cut();
    }

    /// Delays every chunk of data in both directions.
    pub fn delay(&self, delay: Duration) {
        let ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.line.delay_ms.store(ms, Ordering::SeqCst);
    }

    /// Holds all data and closes in the given direction, simulating a half-open connection.
    pub fn hold(&self, way: Way) {
        self.held.send_modify(|held| {
            held.to_server |= way != Way::ToClient;
            held.to_client |= way != Way::ToServer;
        });
    }

    /// Delivers the held data and resumes forwarding.
    pub fn release(&self) {
        self.held.send_replace(Held::default());
    }

    /// Starts or stops discarding all data from the server.
    pub fn blackhole(&self, on: bool) {
        self.line.deaf.store(on, Ordering::SeqCst);
    }

    /// Arms a fault for the first connection that sends `pattern`.
    pub fn trap(&self, pattern: &[u8], trap: Trap) {
        self.trap_after(None, pattern, trap);
    }

    /// Arms a fault for the first connection that sends `pattern` and has previously sent `after`.
    pub fn trap_after(&self, after: Option<&[u8]>, pattern: &[u8], trap: Trap) {
        let set = Set {
            after: after.map(<[u8]>::to_vec),
            pattern: pattern.to_vec(),
            trap,
        };
        self.line.traps().push(set);
    }

    /// Returns the number of armed faults that have triggered.
    pub fn sprung(&self) -> u64 {
        self.line.sprung.load(Ordering::SeqCst)
    }

    /// Returns true if the proxy still has its listener task.
    pub fn is_serving(&self) -> bool {
        !self.tasks.is_empty()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        ports::set_database_server(self.port, None);
    }
}

/// The state shared by all connections of a proxy.
#[derive(Clone)]
struct Wires {
    server: SocketAddr,
    line: Arc<Line>,
    cuts: watch::Receiver<u64>,
    holds: watch::Receiver<Held>,
}

async fn accept(listener: TcpListener, wires: Wires) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let line = &wires.line;
        let refused =
            (line.refuse).fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| match left {
                0 => None,
                u64::MAX => Some(left),
                _ => Some(left - 1),
            });
        if refused.is_ok() {
            continue;
        }
        let mut wires = wires.clone();
        wires.cuts.mark_unchanged();
        connections.spawn(serve(client, wires));
        while connections.try_join_next().is_some() {}
    }
}

/// The effects of triggered faults on one connection.
#[derive(Default)]
struct Sprung {
    deaf: AtomicBool,
    /// Whether the next response closes the connection instead of being forwarded.
    last: AtomicBool,
    /// The response to send to the client on behalf of the server.
    answer: OnceLock<&'static [u8]>,
}

async fn serve(client: TcpStream, mut wires: Wires) {
    let Ok(server) = TcpStream::connect(wires.server).await else {
        return;
    };
    // Disable Nagle's algorithm, which would delay small statements.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    let sprung = Sprung::default();
    let line = Arc::clone(&wires.line);
    let (mut asked, mut answered) = (wires.holds.clone(), wires.holds.clone());
    let asking = async {
        let mut buffer = vec![0; 64 << 10];
        let mut said = Vec::new();
        while let Ok(n) = from_client.read(&mut buffer).await {
            // Match before forwarding, or the response could pass before the fault takes effect.
            match line.spring(&buffer[..n], &mut said) {
                Some(Trap::LoseRequest) => return,
                Some(Trap::LoseAnswer) => sprung.last.store(true, Ordering::SeqCst),
                Some(Trap::Silence) => sprung.deaf.store(true, Ordering::SeqCst),
                Some(Trap::Answer(text)) => {
                    let _ = sprung.answer.set(text);
                    return;
                }
                None => {}
            }
            wait(&line).await;
            let _ = asked.wait_for(|held| !held.to_server).await;
            if n == 0 || to_server.write_all(&buffer[..n]).await.is_err() {
                return;
            }
        }
    };
    let answering = async {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(n) = from_server.read(&mut buffer).await {
            wait(&line).await;
            let _ = answered.wait_for(|held| !held.to_client).await;
            if n == 0 || sprung.last.load(Ordering::SeqCst) {
                return;
            }
            if line.deaf.load(Ordering::SeqCst) || sprung.deaf.load(Ordering::SeqCst) {
                continue;
            }
            if to_client.write_all(&buffer[..n]).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = asking => {}
        () = answering => {}
        _ = wires.cuts.changed() => {}
    }
    if let Some(text) = sprung.answer.get() {
        let _ = to_client.write_all(text).await;
    }
}

async fn wait(line: &Line) {
    let ms = line.delay_ms.load(Ordering::SeqCst);
    if ms > 0 {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

/// Returns true if `haystack` contains `needle`. Scans for the first byte alone, which keeps bulk
/// row traffic fast in unoptimized builds.
fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    let Some(first) = needle.first() else {
        return true;
    };
    let mut rest = haystack;
    while let Some(at) = rest.iter().position(|byte| byte == first) {
        if rest[at..].starts_with(needle) {
            return true;
        }
        rest = &rest[at + 1..];
    }
    false
}
