//! Restricts a coordinator on the loopback interface to clients run by the same operating system
//! user or by root.
//!
//! Jobs run with the permissions of the workers' user, so other local users must not be able to
//! control a coordinator that has no TLS to identify them.

use std::net::SocketAddr;
use std::process::Stdio;

use axum::extract::{ConnectInfo, Request};
use axum::middleware::Next;
use axum::response::Response;
use common::base::error_code::{Code, Failure};
use proto::transport::{Peer, is_own_connection};
use tonic::{Code as Grpc, Status};

use super::socket_owner;

/// Rejects the requests of other users with `PermissionDenied`.
pub(crate) async fn admit_owner_only(
    ConnectInfo(peer): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    if peer.is_local_owner(is_same_user_or_root).await {
        next.run(request).await
    } else {
        permission_denied().into_http()
    }
}

/// Returns true if the client socket is known to belong to this process's user or to root.
pub async fn is_same_user_or_root(local: SocketAddr, peer: SocketAddr) -> bool {
    if is_own_connection(peer, local) {
        return true;
    }
    let (local_uid, peer_uid) = match socket_owner::socket_uid(local, peer) {
        Some(local_uid) => (Some(local_uid), socket_owner::socket_uid(peer, local)),
        None => match tokio::fs::read_to_string(proc_table(local)).await {
            Ok(table) => (
                uid_from_proc(&table, local, peer),
                uid_from_proc(&table, peer, local),
            ),
            Err(_) => {
                let listing = list_sockets(peer).await;
                (
                    uid_from_lsof(&listing, local, peer),
                    uid_from_lsof(&listing, peer, local),
                )
            }
        },
    };
    local_uid.is_some() && (peer_uid == local_uid || peer_uid == Some(0))
}

/// Returns the kernel's table of the TCP sockets in the family of `address`. A loopback connection
/// has one row for each endpoint.
fn proc_table(address: SocketAddr) -> &'static str {
    match address {
        SocketAddr::V4(_) => "/proc/self/net/tcp",
        SocketAddr::V6(_) => "/proc/self/net/tcp6",
    }
}

/// Lists the sockets at `address` with lsof, which macOS includes. Returns nothing if lsof is missing.
async fn list_sockets(address: SocketAddr) -> String {
    let mut lsof = tokio::process::Command::new("lsof");
    lsof.env("PATH", "/usr/sbin:/usr/bin:/usr/local/sbin")
        .args(["-nPw", "-Fun", &format!("-iTCP@{address}")]);
    let output = lsof.stdin(Stdio::null()).kill_on_drop(true).output().await;
    output.map_or(String::new(), |output| {
        String::from_utf8_lossy(&output.stdout).into_owned()
    })
}

/// Returns the uid of a process that holds the socket `own`. In lsof's output, a `u` line precedes the `n` lines of a
/// process's sockets.
fn uid_from_lsof(listing: &str, own: SocketAddr, other: SocketAddr) -> Option<u32> {
    let (before, _) = listing.split_once(&format!("\nn{own}->{other}\n"))?;
    before
        .lines()
        .rev()
        .find_map(|line| line.strip_prefix('u'))?
        .parse()
        .ok()
}

fn permission_denied() -> Status {
    let what = "without TLS, the coordinator accepts commands only from the operating system user who started it";
    let failure = Failure::new(Code::Privileges, what)
        .fix("run the command as that user")
        .fix("to share a cluster, set up TLS: see docs/operations/security.md");
    proto::failure_to_status(Grpc::PermissionDenied, &failure)
}

/// Returns the uid that owns the socket `own` of an established connection. Closing sockets are
/// ignored, because they may have no owner and would appear to belong to root.
fn uid_from_proc(table: &str, own: SocketAddr, other: SocketAddr) -> Option<u32> {
    const ESTABLISHED: &str = "01";
    let (own, other) = (format_proc_address(own), format_proc_address(other));
    table.lines().find_map(|line| {
        let mut cells = line.split_whitespace().skip(1);
        let socket = (cells.next()?, cells.next()?, cells.next()?);
        let found = socket == (own.as_str(), other.as_str(), ESTABLISHED);
        found.then(|| cells.nth(3)?.parse().ok())?
    })
}

/// Formats an address as in `/proc/net/tcp`: hexadecimal, with each four bytes of the IP address in native
/// byte order.
fn format_proc_address(address: SocketAddr) -> String {
    let octets = socket_owner::ip_octets(address);
    let words = octets
        .chunks_exact(4)
        .map(|word| u32::from_ne_bytes([word[0], word[1], word[2], word[3]]));
    let ip = String::from_iter(words.map(|word| format!("{word:08X}")));
    format!("{ip}:{:04X}", address.port())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn socket_owners_are_found_while_connected() {
        check_socket_owners(TcpListener::bind("127.0.0.1:0").expect("a port")).await;
        match TcpListener::bind("[::1]:0") {
            Ok(listener) => check_socket_owners(listener).await,
            Err(_) => test_support::skip::report_skip("IPv6 is disabled"),
        }
    }

    async fn check_socket_owners(listener: TcpListener) {
        let client = TcpStream::connect(listener.local_addr().expect("bound")).expect("connected");
        let (server, _) = listener.accept().expect("accepted");
        let (at, from) = (
            server.local_addr().expect("bound"),
            server.peer_addr().expect("connected"),
        );
        let read = || {
            std::fs::read_to_string(proc_table(at)).expect("Linux provides the TCP socket table")
        };
        let uid = uid_from_proc(&read(), at, from);
        assert!(uid.is_some());
        assert_eq!(uid_from_proc(&read(), from, at), uid);
        let listing = list_sockets(from).await;
        if listing.is_empty() {
            test_support::skip::report_skip("lsof is not installed");
        } else {
            assert_eq!(uid_from_lsof(&listing, from, at), uid);
        }
        assert_eq!(uid_from_lsof(&listing, at, at), None);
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
