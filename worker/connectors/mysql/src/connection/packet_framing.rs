//! Packet framing of the MySQL protocol, shared by the handshake, the bulk reader and the binlog dump.

use std::io;

use connector_base::shared::connection::buffered_socket::BufferedSocket;
use mysql_async::consts::CapabilityFlags;
use mysql_common::io::ParseBuf;
use mysql_common::packets::ErrPacket;

/// Maximum payload length of a packet. A payload of exactly this length continues in the next
/// packet.
pub const PACKET_MAX: usize = 0xff_ffff;
pub const HEADER: usize = 4;
/// The first byte of an OK packet.
pub const OK: u8 = 0x00;
pub const END: u8 = 0xfe;
pub const ERROR: u8 = 0xff;

/// Parses an ERR packet into a driver error.
pub fn parse_error_packet(packet: &[u8], capabilities: CapabilityFlags) -> mysql_async::Error {
    match ParseBuf(packet).parse::<ErrPacket>(capabilities) {
        Ok(ErrPacket::Error(error)) => error.into(),
        _ => io::Error::from(io::ErrorKind::InvalidData).into(),
    }
}

/// Sends one packet. The payload must be shorter than [`PACKET_MAX`].
pub async fn send_packet(
    wire: &mut BufferedSocket,
    sequence: u8,
    payload: &[u8],
) -> io::Result<()> {
    wire.send(&frame_packet(sequence, payload)?).await
}

/// Adds the header to a payload, which must be shorter than [`PACKET_MAX`].
pub fn frame_packet(sequence: u8, payload: &[u8]) -> io::Result<Vec<u8>> {
    if payload.len() >= PACKET_MAX {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut packet = Vec::with_capacity(HEADER + payload.len());
    packet.extend_from_slice(&(payload.len() as u32).to_le_bytes()[..3]);
    packet.push(sequence);
    packet.extend_from_slice(payload);
    Ok(packet)
}

/// Reads the next payload, reassembling it if it spans several packets.
pub async fn read_packet(wire: &mut BufferedSocket) -> io::Result<Vec<u8>> {
    let mut packet = Vec::new();
    loop {
        wire.fill_to(HEADER).await?;
        let length = payload_length(wire.buffered());
        wire.consume(HEADER);
        packet.reserve_exact(length);
        let mut left = length;
        while left > 0 {
            wire.fill_to(1).await?;
            let count = left.min(wire.buffered().len());
            packet.extend_from_slice(&wire.buffered()[..count]);
            wire.consume(count);
            left -= count;
        }
        if length < PACKET_MAX {
            return Ok(packet);
        }
    }
}

pub fn payload_length(header: &[u8]) -> usize {
    usize::from(header[0]) | usize::from(header[1]) << 8 | usize::from(header[2]) << 16
}
