//! Restricts a coordinator on the loopback interface to clients run by the same operating system
//! user or by root.
//!
//! The coordinator embedded in `sterna clone` acts with its user's permissions, so other local
//! users must not be able to control it.

use std::collections::HashSet;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex};

use common::base::error_code::{Code, Failure};
use tokio::net::TcpStream;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Code as Grpc, Request, Status};

use super::socket_owner;

/// The kernel's table of TCP sockets. A loopback connection has one row for each endpoint.
const PROC_NET_TCP: &str = "/proc/self/net/tcp";

/// The client addresses that may send requests. An address is checked whenever a connection from it
/// is accepted, because ports are reused.
#[derive(Clone, Default)]
pub(crate) struct AuthorizedClients(Arc<Mutex<HashSet<SocketAddr>>>);

impl AuthorizedClients {
    pub async fn authorize(&self, connection: &TcpStream) {
        let Ok(peer) = connection.peer_addr() else {
            return;
        };
        let is_allowed = is_same_user_or_root(connection.local_addr().ok(), peer).await;
        let mut known = self.0.lock().expect("the lock is not poisoned");
        if is_allowed {
            known.insert(peer)
        } else {
            known.remove(&peer)
        };
    }

    /// Accepts a request from an authorized client, and rejects any other with `PermissionDenied`.
    pub fn check(&self, request: Request<()>) -> Result<Request<()>, Status> {
        let info = request.extensions().get::<TcpConnectInfo>();
        let peer = info.and_then(TcpConnectInfo::remote_addr);
        let known = self.0.lock().expect("the lock is not poisoned");
        if peer.is_some_and(|peer| known.contains(&peer)) {
            Ok(request)
        } else {
            Err(permission_denied())
        }
    }
}

/// Returns true if the client socket belongs to this process's user or to root.
async fn is_same_user_or_root(local: Option<SocketAddr>, peer: SocketAddr) -> bool {
    let (Some(SocketAddr::V4(local)), SocketAddr::V4(peer)) = (local, peer) else {
        return false;
    };
    let (local_uid, peer_uid) = match socket_owner::socket_uid(local, peer) {
        Some(local_uid) => (Some(local_uid), socket_owner::socket_uid(peer, local)),
        // sock_diag is unavailable, so fall back to /proc.
        None => match tokio::fs::read_to_string(PROC_NET_TCP).await {
            Ok(table) => (
                uid_from_proc(&table, local, peer),
                uid_from_proc(&table, peer, local),
            ),
            // A system without this file is assumed to be a single-user sandbox.
            Err(_) => return true,
        },
    };
    local_uid.is_some() && (peer_uid == local_uid || peer_uid == Some(0))
}

fn permission_denied() -> Status {
    let what = "this migration accepts commands only from the operating system user who started it";
    let fix = "run the command as the user who started the migration";
    let failure = Failure::new(Code::Privileges, what).fix(fix);
    proto::failure_to_status(Grpc::PermissionDenied, &failure)
}

/// Returns the uid that owns the socket `own` of an established connection. Closing sockets are
/// ignored, because they may have no owner and would appear to belong to root.
fn uid_from_proc(table: &str, own: SocketAddrV4, other: SocketAddrV4) -> Option<u32> {
    const ESTABLISHED: &str = "01";
    let (own, other) = (format_proc_address(own), format_proc_address(other));
    table.lines().find_map(|line| {
        let mut cells = line.split_whitespace().skip(1);
        let socket = (cells.next()?, cells.next()?, cells.next()?);
        let found = socket == (own.as_str(), other.as_str(), ESTABLISHED);
        found.then(|| cells.nth(3)?.parse().ok())?
    })
}

/// Formats an address as in `/proc/net/tcp`: hexadecimal, with the IP address in native byte order.
fn format_proc_address(address: SocketAddrV4) -> String {
    let ip = u32::from_ne_bytes(address.ip().octets());
    format!("{ip:08X}:{:04X}", address.port())
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    fn v4(address: std::io::Result<SocketAddr>) -> SocketAddrV4 {
        match address {
            Ok(SocketAddr::V4(address)) => address,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn socket_owners_are_found_while_connected() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let (server, _) = listener.accept().expect("accepted");
        let (at, from) = (v4(server.local_addr()), v4(server.peer_addr()));
        let read =
            || std::fs::read_to_string(PROC_NET_TCP).expect("Linux provides the TCP socket table");
        let uid = uid_from_proc(&read(), at, from);
        assert!(uid.is_some());
        assert_eq!(uid_from_proc(&read(), from, at), uid);
        // Some kernels do not support sock_diag.
        let netlink_uid = socket_owner::socket_uid(at, from);
        assert!(netlink_uid.is_none() || netlink_uid == uid);
        assert_eq!(socket_owner::socket_uid(from, at), netlink_uid);
        // If the connection does not exist, the kernel returns the listening socket.
        assert_eq!(socket_owner::socket_uid(at, at), None);
        drop(client);
        assert_eq!(
            (
                uid_from_proc(&read(), from, at),
                socket_owner::socket_uid(from, at)
            ),
            (None, None),
            "a closed socket must not be attributed to root"
        );
    }
}
