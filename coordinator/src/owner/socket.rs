//! Asks Linux who owns one TCP socket, see sock_diag(7). To print its table of all takes it milliseconds, on a
//! database's machine a hundred, and a line may be passed over while others come and go.

use std::net::SocketAddrV4;

/// Who owns the end at `own` of an open connection; None = there is none, or the kernel doesn't tell.
#[cfg(target_os = "linux")]
pub fn user(own: SocketAddrV4, other: SocketAddrV4) -> Option<u32> {
    use rustix::net::{
        AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send,
        socket_with,
    };

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const REQUEST: u16 = 1;
    const INET: u8 = 2;
    const TCP: u8 = 6;
    const ESTABLISHED: u8 = 1;
    const LENGTH: u32 = 72;
    // Places in the answer: a `struct nlmsghdr`, then a `struct inet_diag_msg`.
    const KIND: usize = 4;
    const STATE: usize = 17;
    const USER: usize = 80;

    let question = [
        // struct nlmsghdr
        &LENGTH.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &REQUEST.to_ne_bytes(),
        &[0; 8],
        // struct inet_diag_req_v2, for a socket in any state
        &[INET, TCP, 0, 0],
        &[0xff; 4],
        // struct inet_diag_sockid, on any interface and with any cookie
        &own.port().to_be_bytes(),
        &other.port().to_be_bytes(),
        &own.ip().octets(),
        &[0; 12],
        &other.ip().octets(),
        &[0; 12],
        &[0; 4],
        &[0xff; 8],
    ];
    let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::SOCK_DIAG));
    let kernel = socket_with(family, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol).ok()?;
    send(&kernel, &question.concat(), SendFlags::empty()).ok()?;
    // It has answered by now.
    let mut answer = [0; 512];
    let (length, _) = recv(&kernel, &mut answer[..], RecvFlags::DONTWAIT).ok()?;
    let user = answer[..length].get(USER..USER + 4)?.try_into().ok()?;
    let is_open =
        answer[KIND..KIND + 2] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && answer[STATE] == ESTABLISHED;
    is_open.then_some(u32::from_ne_bytes(user))
}

/// No other system tells.
#[cfg(not(target_os = "linux"))]
pub fn user(_: SocketAddrV4, _: SocketAddrV4) -> Option<u32> {
    None
}
