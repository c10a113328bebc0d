//! Receives raw binlog events over a replica connection and verifies their checksums, without
//! interpreting them.

use std::time::Duration;

use common::base::error_code::{Code, ErrorClass};
use common::base::id::JobUid;
use common::base::limits;
use connector_base::{Error, Result, Role};
use futures::FutureExt;
use mysql_common::binlog::consts::{BinlogChecksumAlg, EventFlags, EventType};
use mysql_common::binlog::events::Event;
use tokio::time::timeout;

use super::dump_protocol::BinlogDump;
use super::position::BinlogCoordinates;
use super::server_status::{self, replica_id, replica_uuid};
use crate::connection::bulk_read_client::TextProtocolClient;
use crate::connection::session::instance_identity::INSTANCE_QUERY;
use crate::connection::session::{MysqlHost, MysqlSession, SqlSession};
use crate::error::classify;

/// A replica connection that receives binlog events. Dropping it closes the connection, which the
/// server notices at its next heartbeat.
pub struct BinlogReceiver {
    dump: Box<BinlogDump>,
    name: String,
}

impl BinlogReceiver {
    /// Connects as the job's replica and requests the binlog from `start`, a position on the server
    /// of `session`.
    pub async fn open(
        host: &MysqlHost,
        mut session: MysqlSession,
        job: &JobUid,
        start: &BinlogCoordinates,
    ) -> Result<BinlogReceiver> {
        let name = host.name.as_str();
        let Ok(offset) = u32::try_from(start.offset) else {
            let what = format!(
                "cannot resume at {start}: the replication protocol supports offsets up to 4 \
                 GiB, and a single large transaction made this binlog file longer"
            );
            return Err(Error::permanent(Code::LogLost, what));
        };
        let heartbeat = limits::LOG_HEARTBEAT_MS * 1_000_000;
        let uuid = replica_uuid(job);
        // Set both old and new variable names, since servers read different ones. Without
        // capability 4, MariaDB tries to rewrite events for an older replica and was observed to
        // fail.
        let settings = format!(
            "SET @mariadb_slave_capability = 4, @master_heartbeat_period = {heartbeat}, \
             @source_heartbeat_period = {heartbeat}, @slave_uuid = '{uuid}', \
             @replica_uuid = '{uuid}', @master_binlog_checksum = 'ALL', \
             @source_binlog_checksum = 'ALL'"
        );
        let server = session.query_value(INSTANCE_QUERY).await?;
        // The account may have no connection to spare.
        drop(session);
        let mut client = TextProtocolClient::open(host).await?;
        // The members of a Galera cluster pass as one server, but each has its own binlog.
        if client.query_value(INSTANCE_QUERY).await? != server {
            let what = format!("{name}: two consecutive connections reached different servers");
            return Err(Error::transient(Code::Unreachable, what));
        }
        client.query_rows(&settings).await?;
        // This comes last, because a session that waited for the killed one can stall in its turn.
        if client.info().mariadb {
            kill_stalled_dumps(&mut client).await?;
        }
        client.set_read_deadline(limits::STATEMENT_DEADLINE_MS);
        let dump = BinlogDump::open(client, replica_id(job), &start.file, offset).await?;
        Ok(BinlogReceiver {
            dump: Box::new(dump),
            name: name.to_owned(),
        })
    }

    /// Returns the next event after verifying its checksum.
    pub async fn next(&mut self) -> Result<Event> {
        // Most events are already buffered, so avoid creating a timer for them.
        let event = match self.dump.next().now_or_never() {
            Some(event) => event,
            None => {
                let silence = Duration::from_millis(limits::LOG_SILENCE_MS);
                let Ok(event) = timeout(silence, self.dump.next()).await else {
                    let what = format!(
                        "{}: timed out waiting for a binlog event or heartbeat",
                        self.name
                    );
                    return Err(Error::transient(Code::Unreachable, what));
                };
                event
            }
        };
        match event {
            Ok(Some(event)) => {
                self.verify_checksum(&event)?;
                Ok(event)
            }
            Err(error) => Err(self.classify_error(&error)),
            Ok(None) => {
                let what = format!("{}: the server closed the binlog stream", self.name);
                Err(Error::transient(Code::Unreachable, what))
            }
        }
    }

    fn classify_error(&self, error: &mysql_async::Error) -> Error {
        let failed = classify(error, &self.name, Role::Source);
        let mysql_async::Error::Server(server) = error else {
            return failed.error;
        };
        match server_status::classify_dump_error(server.code, &server.message) {
            Some(mut failure) => {
                failure.what = format!("{}: {}", self.name, failure.what);
                // Retry if the server is shutting down or another session of this job has
                // connected.
                let passing = ["slave with the same", "replica with the same", "shutdown"];
                let class = if passing.iter().any(|words| server.message.contains(words)) {
                    ErrorClass::Transient
                } else {
                    ErrorClass::Permanent
                };
                Error { class, failure }
            }
            None => failed.error,
        }
    }

    fn verify_checksum(&self, event: &Event) -> Result<()> {
        let (header, footer) = (event.header(), event.footer());
        let is_artificial = header.flags().contains(EventFlags::LOG_EVENT_ARTIFICIAL_F);
        // Events inside a compressed transaction have no checksum, and format description events
        // use different checksum rules.
        if is_artificial
            || !footer.get_checksum_enabled()
            || header.event_type_raw() == EventType::FORMAT_DESCRIPTION_EVENT as u8
            || header.event_type_raw() == EventType::HEARTBEAT_EVENT as u8
        {
            return Ok(());
        }
        let crc = BinlogChecksumAlg::BINLOG_CHECKSUM_ALG_CRC32;
        if footer.get_checksum_alg().ok().flatten() != Some(crc) {
            return Ok(());
        }
        let found = event.calc_checksum(crc).to_le_bytes();
        if event.checksum().is_some_and(|checksum| checksum != found) {
            let what = format!(
                "{}: checksum mismatch in the binlog event that ends at offset {}",
                self.name,
                header.log_pos()
            );
            return Err(Error::transient(Code::SourceFailed, what));
        }
        Ok(())
    }
}

/// Kills this user's dump sessions that are blocked on writing to a stalled worker.
///
/// MariaDB sends nothing to a reconnecting replica until its previous session has ended, and a
/// blocked session was observed to end only after `net_write_timeout`. The retry after a timeout
/// therefore kills the connection explicitly.
async fn kill_stalled_dumps(session: &mut dyn SqlSession) -> Result<()> {
    let sql = "SELECT id FROM information_schema.processlist WHERE command = 'Killed' AND state = 'Writing to net' \
               AND info IS NULL AND user = SUBSTRING_INDEX(USER(), '@', 1)";
    for id in session
        .query_rows(sql)
        .await?
        .into_iter()
        .flatten()
        .flatten()
    {
        match session.query_rows(&format!("KILL CONNECTION {id}")).await {
            Err(failed) if failed.number == 0 => return Err(failed.into()),
            // The session may have ended already.
            _ => {}
        }
    }
    Ok(())
}
