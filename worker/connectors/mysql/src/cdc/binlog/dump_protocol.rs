//! Implements the `COM_BINLOG_DUMP` protocol without the driver.
//!
//! MySQL can compress whole transactions, which the driver decompresses into memory at once. That
//! can take gigabytes, even for tables outside the job. This module decompresses one event at a
//! time.

use std::io::{self, BufRead, BufReader, Cursor};

use connector_base::shared::lock_yield::SessionWatch;
use mysql_async::consts::CapabilityFlags;
use mysql_common::binlog::EventStreamReader;
use mysql_common::binlog::consts::{BinlogVersion, EventType, TransactionPayloadCompressionType};
use mysql_common::binlog::events::{Event, TransactionPayloadEvent};
use mysql_common::packets::{ComBinlogDump, ComRegisterSlave};
use mysql_common::proto::MySerialize;
use zstd::stream::read::Decoder;

use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::packet_framing::{
    END, ERROR, HEADER, OK, PACKET_MAX, parse_error_packet, payload_length,
};
use crate::error::MysqlError;

/// A binlog dump connection that decompresses transactions incrementally.
pub(super) struct BinlogDump {
    client: TextProtocolClient,
    /// The bytes received so far of an event that spans several packets.
    partial_event: Vec<u8>,
    reader: EventStreamReader,
    /// The unread events of the current compressed transaction.
    compressed: Option<Box<dyn BufRead + Send + Sync>>,
}

impl BinlogDump {
    /// Registers as a replica with server ID `replica` and requests the binlog from `offset` in `file`.
    pub(super) async fn open(
        mut client: TextProtocolClient,
        replica: u32,
        file: &str,
        offset: u32,
    ) -> Result<BinlogDump, MysqlError> {
        // A dump holds no table locks.
        client.watch = SessionWatch::default();
        let mut command = Vec::new();
        let register = ComRegisterSlave::new(replica).with_hostname(&b"sterna"[..]);
        register.serialize(&mut command);
        client.send_command(&command).await?;
        client.read_response().await?;
        command.clear();
        let dump = ComBinlogDump::new(replica)
            .with_pos(offset)
            .with_filename(file.as_bytes());
        dump.serialize(&mut command);
        client.send_command(&command).await?;
        Ok(BinlogDump {
            client,
            partial_event: Vec::new(),
            reader: EventStreamReader::new(BinlogVersion::Version4),
            compressed: None,
        })
    }

    /// Returns the next event, or `None` if the server has ended the stream. This method is cancel
    /// safe.
    pub(super) async fn next(&mut self) -> mysql_async::Result<Option<Event>> {
        if let Some(packed) = &mut self.compressed
            && let Some(event) = self.reader.read_decompressed(packed)?
        {
            return Ok(Some(event));
        }
        self.compressed = None;
        let event = self.receive().await?;
        let payload = EventType::TRANSACTION_PAYLOAD_EVENT as u8;
        let is_packed = |event: &&Event| event.header().event_type_raw() == payload;
        self.compressed = event
            .as_ref()
            .filter(is_packed)
            .map(open_transaction_payload)
            .transpose()?;
        Ok(event)
    }

    async fn receive(&mut self) -> mysql_async::Result<Option<Event>> {
        let (wire, capabilities) = (&mut self.client.wire, self.client.capabilities);
        loop {
            wire.fill_to(HEADER).await?;
            let length = payload_length(wire.buffered());
            wire.fill_to(HEADER + length).await?;
            // There is no await point below, so cancellation cannot lose consumed bytes.
            let payload = &wire.buffered()[HEADER..HEADER + length];
            if length < PACKET_MAX && self.partial_event.is_empty() {
                let event = parse_event_packet(&mut self.reader, payload, capabilities);
                wire.consume(HEADER + length);
                return event;
            }
            self.partial_event.extend_from_slice(payload);
            wire.consume(HEADER + length);
            if length < PACKET_MAX {
                let assembled = std::mem::take(&mut self.partial_event);
                return parse_event_packet(&mut self.reader, &assembled, capabilities);
            }
        }
    }
}

fn parse_event_packet(
    reader: &mut EventStreamReader,
    packet: &[u8],
    capabilities: CapabilityFlags,
) -> mysql_async::Result<Option<Event>> {
    match packet.split_first() {
        Some((&OK, event)) => Ok(reader.read(event)?),
        Some((&ERROR, _)) => Err(parse_error_packet(packet, capabilities)),
        Some((&END, rest)) if rest.len() < 8 => Ok(None),
        _ => Err(io::Error::from(io::ErrorKind::InvalidData).into()),
    }
}

/// Returns a streaming reader for the events inside a compressed transaction.
fn open_transaction_payload(event: &Event) -> io::Result<Box<dyn BufRead + Send + Sync>> {
    let payload: TransactionPayloadEvent<'_> = event.read_event()?;
    let packed = Cursor::new(payload.payload_raw().to_vec());
    Ok(match payload.algorithm() {
        TransactionPayloadCompressionType::NONE => Box::new(packed),
        TransactionPayloadCompressionType::ZSTD => {
            Box::new(BufReader::new(Decoder::with_buffer(packed)?))
        }
    })
}
