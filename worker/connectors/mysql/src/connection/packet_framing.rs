//! Packet framing of the MySQL protocol, shared by the handshake, the bulk reader and the binlog dump.

use std::io;

use bytes::BytesMut;
use connector_base::shared::connection::buffered_socket::BufferedSocket;
use mysql_async::consts::CapabilityFlags;
use mysql_common::io::ParseBuf;
use mysql_common::packets::ErrPacket;
use mysql_common::proto::codec::{self, CompDecoder};

/// Maximum payload length of a packet. A payload of exactly this length continues in the next
/// packet.
pub(crate) const PACKET_MAX: usize = 0xff_ffff;
pub(crate) const HEADER: usize = 4;
/// The first byte of an OK packet.
pub(crate) const OK: u8 = 0x00;
pub(crate) const END: u8 = 0xfe;
pub(crate) const ERROR: u8 = 0xff;

/// Parses an ERR packet into a driver error.
pub(crate) fn parse_error_packet(
    packet: &[u8],
    capabilities: CapabilityFlags,
) -> mysql_async::Error {
    match ParseBuf(packet).parse::<ErrPacket>(capabilities) {
        Ok(ErrPacket::Error(error)) => error.into(),
        _ => io::Error::from(io::ErrorKind::InvalidData).into(),
    }
}

/// Sends a payload without compression, as during authentication.
pub(crate) async fn send_packet(
    wire: &mut BufferedSocket,
    sequence: u8,
    mut payload: &[u8],
) -> io::Result<()> {
    let mut packets = BytesMut::new();
    codec::packet_to_chunks(sequence, &mut payload, &mut packets);
    wire.send(&packets).await
}

/// Returns the bytes that send `command` on an authenticated connection.
pub(crate) fn frame_command(
    mut command: &[u8],
    capabilities: CapabilityFlags,
) -> io::Result<BytesMut> {
    let mut packets = BytesMut::new();
    codec::packet_to_chunks(0, &mut command, &mut packets);
    if !capabilities.contains(CapabilityFlags::CLIENT_COMPRESS) {
        return Ok(packets);
    }
    // Commands are small, so they use the frames of the compressed protocol without compression.
    let (mut frames, level) = (BytesMut::new(), flate2::Compression::none());
    codec::compress(0, level, PACKET_MAX, &mut packets, &mut frames).map_err(io::Error::other)?;
    Ok(frames)
}

/// The `FrameDecoder` of the compressed protocol.
pub(crate) fn decompress_frame(frames: &mut BytesMut, packets: &mut BytesMut) -> io::Result<bool> {
    // The decoder consumes nothing of an incomplete frame, so its state need not be kept.
    let decoded = CompDecoder::Idle.decode(frames, packets, PACKET_MAX);
    Ok(decoded.map_err(io::Error::other)?.is_some())
}

/// Reads the next payload, reassembling it if it spans several packets.
pub(crate) async fn read_packet(wire: &mut BufferedSocket) -> io::Result<Vec<u8>> {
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

pub(crate) fn payload_length(header: &[u8]) -> usize {
    usize::from(header[0]) | usize::from(header[1]) << 8 | usize::from(header[2]) << 16
}
