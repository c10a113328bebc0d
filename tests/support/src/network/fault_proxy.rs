//! A TCP proxy that injects network faults: it closes connections and delays, holds or discards
//! data. It is protocol-agnostic and triggers faults on byte patterns in client requests.
//!
//! Held data is not lost. It is delivered on release, however late, as TCP does after a network
//! partition. A connection close is held as well.

use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::ports;

/// A direction of traffic through the proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    ToServer,
    ToClient,
    Both,
}

/// The fault to inject when a client request matches a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyFault {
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
struct ArmedFault {
    /// Restricts the fault to connections that have previously sent this pattern.
    after: Option<Vec<u8>>,
    pattern: Vec<u8>,
    fault: ProxyFault,
}

#[derive(Clone, Copy, Default)]
struct HeldDirections {
    to_server: bool,
    to_client: bool,
}

/// The fault settings of a proxy. All fields may change while connections are open.
#[derive(Default)]
struct FaultSettings {
    /// The local port to which new connections are forwarded.
    server_port: AtomicU16,
    delay_ms: AtomicU64,
    /// Whether data from the server is discarded.
    drop_responses: AtomicBool,
    /// Number of new connections still to be closed immediately.
    refuse: AtomicU64,
    armed: Mutex<Vec<ArmedFault>>,
    /// Number of armed faults that have triggered.
    triggered: AtomicU64,
}

impl FaultSettings {
    fn lock_armed(&self) -> std::sync::MutexGuard<'_, Vec<ArmedFault>> {
        self.armed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes and returns the armed fault that the request `sent` triggers, if any. `seen` records
    /// the prerequisite patterns seen on this connection.
    fn take_matching_fault(&self, sent: &[u8], seen: &mut Vec<Vec<u8>>) -> Option<ProxyFault> {
        let mut traps = self.lock_armed();
        let ready = |armed: &ArmedFault, seen: &[Vec<u8>]| match &armed.after {
            Some(after) => seen.contains(after),
            None => true,
        };
        // Statements arrive one at a time, so a request cannot satisfy its own prerequisite.
        let found =
            (traps.iter()).position(|armed| ready(armed, seen) && contains(sent, &armed.pattern));
        for after in traps.iter().filter_map(|armed| armed.after.as_ref()) {
            if contains(sent, after) {
                seen.push(after.clone());
            }
        }
        let armed = traps.remove(found?);
        self.triggered.fetch_add(1, Ordering::SeqCst);
        Some(armed.fault)
    }
}

/// A fault-injecting TCP proxy. Its tasks end when it is dropped.
pub struct Proxy {
    pub port: u16,
    settings: Arc<FaultSettings>,
    cut: watch::Sender<u64>,
    held: watch::Sender<HeldDirections>,
    tasks: JoinSet<()>,
}

impl Proxy {
    /// Starts a proxy to a local port, listening on any free port.
    pub async fn to(port: u16) -> Proxy {
        Proxy::listen_on(0, port).await
    }

    /// Starts a proxy to a local port, listening on port `own`.
    pub async fn listen_on(own: u16, port: u16) -> Proxy {
        let listener = TcpListener::bind(("127.0.0.1", own))
            .await
            .expect("a free port");
        let own = listener.local_addr().expect("bound").port();
        ports::set_database_server(own, ports::database_server(port));
        let line = Arc::new(FaultSettings::default());
        line.server_port.store(port, Ordering::SeqCst);
        let (cut, cuts) = watch::channel(0);
        let (held, holds) = watch::channel(HeldDirections::default());
        let mut tasks = JoinSet::new();
        let wires = ProxyContext {
            settings: Arc::clone(&line),
            cuts,
            holds,
        };
        tasks.spawn(accept(listener, wires));
        Proxy {
            port: own,
            settings: line,
            cut,
            held,
            tasks,
        }
    }

    /// Returns the URL through this proxy of a database on its server. MySQL's TLS is turned off,
    /// because it would hide the patterns that trigger faults.
    pub fn readable_url(&self, direct: &str) -> String {
        let server = self.settings.server_port.load(Ordering::SeqCst);
        let url = direct.replace(&format!(":{server}/"), &format!(":{}/", self.port));
        if !url.starts_with("mysql://") {
            return url;
        }
        let separator = if url.contains('?') { '&' } else { '?' };
        format!("{url}{separator}ssl-mode=DISABLED")
    }

    /// Forwards new connections to another local port, as a virtual IP address does after a
    /// failover. Open connections stay with their server.
    pub fn switch_to(&self, port: u16) {
        ports::set_database_server(self.port, ports::database_server(port));
        self.settings.server_port.store(port, Ordering::SeqCst);
    }

    /// Closes all open connections.
    pub fn disconnect_all(&self) {
        self.cut.send_modify(|count| *count += 1);
    }

    /// Closes the next `connections` connections immediately after accepting them. 0 restores
    /// normal operation.
    pub fn refuse(&self, connections: u64) {
        self.settings.refuse.store(connections, Ordering::SeqCst);
    }

    /// Closes all open connections and refuses new ones.
    pub fn take_down(&self) {
        self.refuse(u64::MAX);
        self.disconnect_all();
    }

    /// Delays every chunk of data in both directions.
    pub fn delay(&self, delay: Duration) {
        let ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        self.settings.delay_ms.store(ms, Ordering::SeqCst);
    }

    /// Holds all data and closes in the given direction, simulating a half-open connection.
    pub fn hold(&self, direction: Direction) {
        self.held.send_modify(|held| {
            held.to_server |= direction != Direction::ToClient;
            held.to_client |= direction != Direction::ToServer;
        });
    }

    /// Delivers the held data and resumes forwarding.
    pub fn release(&self) {
        self.held.send_replace(HeldDirections::default());
    }

    /// Starts or stops discarding all data from the server.
    pub fn blackhole(&self, on: bool) {
        self.settings.drop_responses.store(on, Ordering::SeqCst);
    }

    /// Arms a fault for the first connection that sends `pattern`.
    pub fn arm_fault(&self, pattern: &[u8], trap: ProxyFault) {
        self.arm_fault_after(None, pattern, trap);
    }

    /// Arms a fault for the first connection that sends `pattern` and has previously sent `after`.
    pub fn arm_fault_after(&self, after: Option<&[u8]>, pattern: &[u8], trap: ProxyFault) {
        let set = ArmedFault {
            after: after.map(<[u8]>::to_vec),
            pattern: pattern.to_vec(),
            fault: trap,
        };
        self.settings.lock_armed().push(set);
    }

    /// Returns the number of armed faults that have triggered.
    pub fn triggered(&self) -> u64 {
        self.settings.triggered.load(Ordering::SeqCst)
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
struct ProxyContext {
    settings: Arc<FaultSettings>,
    cuts: watch::Receiver<u64>,
    holds: watch::Receiver<HeldDirections>,
}

async fn accept(listener: TcpListener, wires: ProxyContext) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let line = &wires.settings;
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
struct TriggeredFaults {
    drop_responses: AtomicBool,
    /// Whether the next response closes the connection instead of being forwarded.
    close_on_response: AtomicBool,
    /// The response to send to the client on behalf of the server.
    fake_response: OnceLock<&'static [u8]>,
}

async fn serve(client: TcpStream, mut context: ProxyContext) {
    let port = context.settings.server_port.load(Ordering::SeqCst);
    let Ok(server) = TcpStream::connect(("127.0.0.1", port)).await else {
        return;
    };
    // Disable Nagle's algorithm, which would delay small statements.
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    let faults = TriggeredFaults::default();
    let settings = Arc::clone(&context.settings);
    let (mut request_holds, mut response_holds) = (context.holds.clone(), context.holds.clone());
    let requests = async {
        let mut buffer = vec![0; 64 << 10];
        let mut seen = Vec::new();
        while let Ok(n) = from_client.read(&mut buffer).await {
            // Match before forwarding, or the response could pass before the fault takes effect.
            match settings.take_matching_fault(&buffer[..n], &mut seen) {
                Some(ProxyFault::LoseRequest) => return,
                Some(ProxyFault::LoseAnswer) => {
                    faults.close_on_response.store(true, Ordering::SeqCst)
                }
                Some(ProxyFault::Silence) => faults.drop_responses.store(true, Ordering::SeqCst),
                Some(ProxyFault::Answer(text)) => {
                    let _ = faults.fake_response.set(text);
                    return;
                }
                None => {}
            }
            apply_delay(&settings).await;
            let _ = request_holds.wait_for(|held| !held.to_server).await;
            if n == 0 || to_server.write_all(&buffer[..n]).await.is_err() {
                return;
            }
        }
    };
    let responses = async {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(n) = from_server.read(&mut buffer).await {
            apply_delay(&settings).await;
            let _ = response_holds.wait_for(|held| !held.to_client).await;
            if n == 0 || faults.close_on_response.load(Ordering::SeqCst) {
                return;
            }
            if settings.drop_responses.load(Ordering::SeqCst)
                || faults.drop_responses.load(Ordering::SeqCst)
            {
                continue;
            }
            if to_client.write_all(&buffer[..n]).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = requests => {}
        () = responses => {}
        _ = context.cuts.changed() => {}
    }
    if let Some(text) = faults.fake_response.get() {
        let _ = to_client.write_all(text).await;
    }
}

async fn apply_delay(line: &FaultSettings) {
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
