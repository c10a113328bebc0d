//! Reads the events between two binlog coordinates, independently of any job's change stream.

use common::base::id::JobUid;
use connector_base::Result;
use mysql_common::binlog::consts::EventFlags;
use mysql_common::binlog::events::{Event, RotateEvent};
use uuid::Uuid;

use super::event_receiver::BinlogReceiver;
use super::position::BinlogCoordinates;
use crate::connection::session::{MysqlHost, MysqlSession};

const ROTATE: u8 = 4;
const FORMAT: u8 = 15;
const HEARTBEAT: u8 = 27;

pub(crate) struct BinlogRangeScan {
    receiver: BinlogReceiver,
    cursor: BinlogCoordinates,
    end: BinlogCoordinates,
    has_format: bool,
}

impl BinlogRangeScan {
    pub(crate) async fn open(
        host: &MysqlHost,
        session: MysqlSession,
        start: &BinlogCoordinates,
        end: &BinlogCoordinates,
    ) -> Result<BinlogRangeScan> {
        // The server would terminate another session with the same replica ID.
        let reader = JobUid(Uuid::now_v7().simple().to_string());
        Ok(BinlogRangeScan {
            receiver: BinlogReceiver::open(host, session, &reader, start).await?,
            cursor: start.clone(),
            end: end.clone(),
            has_format: false,
        })
    }

    /// Returns the coordinates just after the last returned event.
    pub(crate) fn cursor(&self) -> &BinlogCoordinates {
        &self.cursor
    }

    /// Returns the next event, or `None` at the end of the range or of the binlog.
    pub(crate) async fn next(&mut self) -> Result<Option<Event>> {
        if self.cursor.order() >= self.end.order() {
            return Ok(None);
        }
        let event = self.receiver.next().await?;
        let number = event.header().event_type_raw();
        match number {
            HEARTBEAT => return Ok(None),
            ROTATE if self.has_format => self.cursor = next_file(&event, self.cursor.clone()),
            // The first rotate event only repeats the requested file name.
            ROTATE => {}
            _ => advance_position(&mut self.cursor, &event),
        }
        self.has_format |= number == FORMAT;
        Ok(Some(event))
    }
}

fn next_file(event: &Event, cursor: BinlogCoordinates) -> BinlogCoordinates {
    match event.read_event::<RotateEvent<'_>>() {
        Ok(next) if next.name() != cursor.file => {
            BinlogCoordinates::new(next.name(), next.position())
        }
        _ => cursor,
    }
}

/// Advances `cursor` to the start of the next event. The header holds only the low 32 bits of the
/// offset, and events inside a compressed transaction have no offset.
fn advance_position(cursor: &mut BinlogCoordinates, event: &Event) {
    let header = event.header();
    let is_artificial = header.flags().contains(EventFlags::LOG_EVENT_ARTIFICIAL_F);
    let end = u64::from(header.log_pos());
    if is_artificial || end == 0 || !event.footer().get_checksum_enabled() {
        return;
    }
    let offset = (cursor.offset & !0xffff_ffff) | end;
    cursor.offset = if offset < cursor.offset && cursor.offset & 0xffff_ffff > 0xf000_0000 {
        offset + (1 << 32)
    } else {
        offset.max(cursor.offset)
    };
}
