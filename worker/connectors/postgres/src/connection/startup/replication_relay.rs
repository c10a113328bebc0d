//! Relays a replication connection so that it never counts as a synchronous standby.
//!
//! `synchronous_standby_names = '*'` matches every application name. The server, however, considers
//! only senders that have caught up and whose last status update had a flush position. The relay
//! removes that position from the client's updates. Because only a flush position advances the slot,
//! the relay reports one on request, and withdraws it in the same packet.
//!
//! A report that is sent together with START_REPLICATION arrives before the sender has caught up, so
//! it is safe under any setting. A later one is safe only if the setting does not match Sterna.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use connector_base::shared::connection::buffered_socket::BufferedSocket;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::HEADER_BYTES;
use crate::connection::version::{Feature, ServerVersion};

/// The start of a CopyData message that holds a standby status update.
const STATUS_HEADER: &[u8] = b"d\0\0\0\x26r";
const STATUS_BYTES: usize = 39;
const FLUSH_POSITION: Range<usize> = 14..22;

/// The flush position to report once, with START_REPLICATION or the next status update.
#[derive(Clone, Default)]
pub(crate) struct FlushReport(Arc<AtomicU64>);

impl FlushReport {
    pub(crate) fn request(&self, lsn: u64) {
        self.0.store(lsn, Ordering::Relaxed);
    }

    /// Appends `status` without a flush position, preceded by the requested report.
    fn append_status(&self, mut status: Vec<u8>, packet: &mut BytesMut) {
        let requested = Some(self.0.swap(0, Ordering::Relaxed)).filter(|lsn| *lsn != 0);
        for lsn in requested.into_iter().chain([0]) {
            status[FLUSH_POSITION].copy_from_slice(&lsn.to_be_bytes());
            packet.extend_from_slice(&status);
        }
    }

    /// Returns the packet to send in place of a message from the client.
    fn rewrite(&self, message: Vec<u8>, version: ServerVersion) -> io::Result<BytesMut> {
        let mut packet = BytesMut::new();
        if message.starts_with(STATUS_HEADER) {
            self.append_status(message, &mut packet);
        } else if message[HEADER_BYTES..].starts_with(b"START_REPLICATION") {
            // The client always asks for logical messages, which Sterna ignores.
            let command = String::from_utf8_lossy(&message[HEADER_BYTES..]);
            match command.strip_suffix(", messages 'true')\0") {
                Some(start) if !version.has(Feature::PgoutputMessages) => {
                    frontend::query(&format!("{start})"), &mut packet)?;
                }
                _ => packet.extend_from_slice(&message),
            }
            let mut status = STATUS_HEADER.to_vec();
            status.resize(STATUS_BYTES, 0);
            self.append_status(status, &mut packet);
        } else {
            packet.extend_from_slice(&message);
        }
        Ok(packet)
    }
}

/// Copies messages in both directions until either side closes its connection.
pub(super) async fn forward(
    client: BufferedSocket,
    server: BufferedSocket,
    version: ServerVersion,
    flush: FlushReport,
) {
    let (client, requests) = client.into_parts();
    let (server, mut responses) = server.into_parts();
    let (from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let mut from_client = AsyncReadExt::chain(&requests[..], from_client);
    let upstream = async {
        loop {
            let mut header = [0; HEADER_BYTES];
            from_client.read_exact(&mut header).await?;
            let [_, length @ ..] = header;
            let mut message = header.to_vec();
            message.resize(HEADER_BYTES.max(u32::from_be_bytes(length) as usize + 1), 0);
            from_client.read_exact(&mut message[HEADER_BYTES..]).await?;
            let packet = flush.rewrite(message, version)?;
            // After a failed write, the client must still receive the server's last error.
            let _ = to_server.write_all(&packet).await;
            let _ = to_server.flush().await;
        }
    };
    let downstream = async {
        loop {
            to_client.write_all(&responses).await?;
            responses.clear();
            if from_server.read_buf(&mut responses).await? == 0 {
                return io::Result::Ok(());
            }
        }
    };
    let result: io::Result<()> = tokio::select! {
        result = upstream => result,
        result = downstream => result,
    };
    if let Err(error) = result {
        tracing::debug!(%error, "replication connection closed");
    }
}
