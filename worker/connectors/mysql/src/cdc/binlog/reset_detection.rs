//! Detects a binlog that was reset and then grew past a saved position. File names, offsets and
//! GTIDs all repeat after a reset, but timestamps do not.

use common::base::error_code::Code;
use connector_base::{Error, Result, Role};

use super::gtid_event::is_gtid_event;
use super::position::{BinlogCoordinates, BinlogPosition, FIRST_EVENT_OFFSET, file_number};
use super::range_scan::BinlogRangeScan;
use crate::connection::session::{MysqlHost, SessionUse};

/// Fails if the file of `position`, which was created at the Unix time `created`, is newer than the
/// position, and so are all its transactions before the position.
///
/// A newer file alone proves nothing: the binlog may have been rotated after the last transaction,
/// and a replica logs the timestamps of its primary.
pub async fn require_original_file(
    host: &MysqlHost,
    position: &BinlogPosition,
    created: u32,
) -> Result<()> {
    let is_newer = |seconds: u32| u64::from(seconds) > position.at;
    // After a failover, the time may be that of a transaction on the previous server.
    if position.at == 0 || position.generation > 0 || !is_newer(created) {
        return Ok(());
    }
    let start = BinlogCoordinates::new(&position.point.file, FIRST_EVENT_OFFSET);
    let reader = host.open(Role::Source, SessionUse::Read).await?;
    let mut events = BinlogRangeScan::open(host, reader, &start, &position.point).await?;
    let mut has_transactions = false;
    while let Some(event) = events.next().await? {
        has_transactions |= is_gtid_event(event.header().event_type_raw());
        if has_transactions && !is_newer(event.header().timestamp()) {
            return Ok(());
        }
    }
    // No rotation leads to the first file.
    if !has_transactions && file_number(&start.file) != Some(1) {
        return Ok(());
    }
    let what = format!(
        "the binlog was reset: its events before {} are newer than that saved position",
        position.point
    );
    Err(Error::permanent(Code::LogLost, what))
}
