//! Detects a binlog that was reset and then grew past a saved position. File names, offsets and
//! GTIDs all repeat after a reset, so a position also records when its file was created.
//!
//! The time is stored as the suffix `at CREATED at TIME`, of which the position parser takes only the
//! last value.

use std::collections::BTreeMap;

use common::base::error_code::Code;
use common::base::id::JobUid;
use common::cdc::Position;
use connector_base::{Error, Result};
use mysql_common::binlog::consts::EventType;
use uuid::Uuid;

use super::event_receiver::BinlogReceiver;
use super::position::BinlogPosition;
use crate::connection::session::{MysqlHost, MysqlSession};

const SUFFIX: &str = "\tat ";

/// The Unix times at which binlog files were created, by generation and file name.
#[derive(Default)]
pub(crate) struct FileCreationTimes(BTreeMap<(u32, String), u32>);

impl FileCreationTimes {
    /// Returns the time that `saved` records, if any.
    pub(crate) fn from_position(saved: &Position) -> Result<FileCreationTimes> {
        let parsed = BinlogPosition::parse(&saved.text)?;
        let suffix = saved.text.split_once(SUFFIX);
        let created = suffix.and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        let entry = created.map(|created| ((parsed.generation, parsed.point.file), created));
        Ok(FileCreationTimes(entry.into_iter().collect()))
    }

    /// Records the creation time of `file`, and forgets all other files but that of `current`.
    /// Fails if a different time is already known.
    pub(crate) fn record(
        &mut self,
        current: &BinlogPosition,
        file: &str,
        created: u32,
    ) -> Result<()> {
        self.0.retain(|(_, name), _| *name == current.point.file);
        let key = (current.generation, file.to_owned());
        if *self.0.entry(key).or_insert(created) == created {
            return Ok(());
        }
        let what = format!(
            "the binlog was reset: {file} is not the file in which position {} was saved",
            current.point
        );
        Err(Error::permanent(Code::LogLost, what))
    }

    /// Returns the stored form of `position`, with the creation time of its file.
    pub(crate) fn stamp(&self, position: &BinlogPosition) -> Position {
        let mut stored = position.position();
        let key = (position.generation, position.point.file.clone());
        if let Some(created) = self.0.get(&key) {
            stored.text += &format!("{SUFFIX}{created} at {}", position.at);
        }
        stored
    }
}

/// Returns the stored form of `position`, after reading the creation time of its file.
pub(crate) async fn stamp_start_position(
    host: &MysqlHost,
    session: MysqlSession,
    position: &BinlogPosition,
) -> Result<Position> {
    // The server would terminate another session with the same replica ID.
    let reader = JobUid(Uuid::now_v7().simple().to_string());
    let mut events = BinlogReceiver::open(host, session, &reader, &position.point).await?;
    loop {
        let header = events.next().await?.header();
        if header.event_type_raw() == EventType::FORMAT_DESCRIPTION_EVENT as u8 {
            let mut times = FileCreationTimes::default();
            times.record(position, &position.point.file, header.timestamp())?;
            return Ok(times.stamp(position));
        }
    }
}
