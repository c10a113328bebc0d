//! Looks up the owner of one TCP socket with Linux sock_diag(7).
//!
//! Reading `/proc/net/tcp` instead takes milliseconds, up to 100 on a database host, and can skip
//! rows while other sockets open and close.

use std::net::SocketAddr;

/// Returns the 4 or 16 bytes of the IP address, in network order.
pub(crate) fn ip_octets(address: SocketAddr) -> Vec<u8> {
    match address {
        SocketAddr::V4(address) => address.ip().octets().to_vec(),
        SocketAddr::V6(address) => address.ip().octets().to_vec(),
    }
}

/// Returns the uid that owns the socket `own` of an established connection, or `None` if there is
/// no such connection or the lookup fails.
#[cfg(target_os = "linux")]
pub(crate) fn socket_uid(own: SocketAddr, other: SocketAddr) -> Option<u32> {
    use rustix::net::{
        AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send,
        socket_with,
    };

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const REQUEST: u16 = 1;
    const INET: u8 = 2;
    const INET6: u8 = 10;
    const TCP: u8 = 6;
    const ESTABLISHED: u8 = 1;
    const LENGTH: u32 = 72;
    // Offsets in the response, which is a `struct nlmsghdr` followed by a `struct inet_diag_msg`.
    const TYPE_OFFSET: usize = 4;
    const STATE_OFFSET: usize = 17;
    const UID_OFFSET: usize = 80;

    let [own_ip, other_ip] = [own, other].map(|address| {
        let mut octets = ip_octets(address);
        octets.resize(16, 0);
        octets
    });
    let request = [
        // struct nlmsghdr
        &LENGTH.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &REQUEST.to_ne_bytes(),
        &[0; 8],
        // struct inet_diag_req_v2, for a socket in any state
        &[if own.is_ipv4() { INET } else { INET6 }, TCP, 0, 0],
        &[0xff; 4],
        // struct inet_diag_sockid, on any interface and with any cookie
        &own.port().to_be_bytes(),
        &other.port().to_be_bytes(),
        &own_ip,
        &other_ip,
        &[0; 4],
        &[0xff; 8],
    ];
    let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::SOCK_DIAG));
    let kernel = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol).ok()?;
    send(&kernel, &request.concat(), SendFlags::empty()).ok()?;
    // The kernel responds synchronously, so this read need not block.
    let mut answer = [0; 512];
    let (length, _) = recv(&kernel, &mut answer[..], RecvFlags::DONTWAIT).ok()?;
    let user = answer[..length]
        .get(UID_OFFSET..UID_OFFSET + 4)?
        .try_into()
        .ok()?;
    let is_open = answer[TYPE_OFFSET..TYPE_OFFSET + 2] == SOCK_DIAG_BY_FAMILY.to_ne_bytes()
        && answer[STATE_OFFSET] == ESTABLISHED;
    is_open.then_some(u32::from_ne_bytes(user))
}

/// Returns `None`, because sock_diag exists only on Linux.
#[cfg(not(target_os = "linux"))]
pub(crate) fn socket_uid(_: SocketAddr, _: SocketAddr) -> Option<u32> {
    None
}
