//! Detects writes to the target by clients other than the job, by scanning the target's binlog from
//! a position recorded when CDC started.

use common::base::id::{JobUid, Millis};
use common::schema::TableSchema;
use connector_base::api::change_stream_and_applier::WRITE_BASELINE_LANE;
use connector_base::api::external_write_check::format_time_ago;
use connector_base::{Error, ExternalWrites, Result, Role, WriteBlockRequest};
use serde::{Deserialize, Serialize};

use crate::cdc::binlog::position::{BinlogCoordinates, BinlogPosition};
use crate::cdc::binlog::position_validation;
use crate::cdc::binlog::server_status;
use crate::cdc::external_write_scan::{self, WatchedTables, WriteScanResult};
use crate::connection::quote::database_of;
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};
use crate::load::metadata_tables;

/// The target's binlog position when CDC started. It is stored with the job's checkpoint.
#[derive(Debug, Serialize, Deserialize)]
struct BinlogBaseline {
    /// The time at which the position was recorded, by the server's clock.
    since: Millis,
    place: String,
    /// The identity of the server that writes the binlog.
    identity: String,
    /// Whether this position replaced an earlier one that is no longer in the binlog.
    #[serde(default)]
    forgot: bool,
}

impl BinlogBaseline {
    fn parse(baseline: Option<&str>) -> Option<(BinlogBaseline, BinlogCoordinates)> {
        let baseline: BinlogBaseline = serde_json::from_str(baseline?).ok()?;
        let position = BinlogCoordinates::parse(&baseline.place)?;
        Some((baseline, position))
    }
}

/// Returns a new baseline position to store, or `None` if the stored one is still valid or the
/// binlog is disabled. A purged position is replaced by the oldest available one.
pub(crate) async fn update_baseline(
    host: &MysqlHost,
    baseline: Option<&str>,
) -> Result<Option<String>> {
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    let before = BinlogBaseline::parse(baseline);
    if let Some((baseline, position)) = &before
        && position_validation::validate_position(
            &mut session,
            &BinlogPosition::at(position.clone()),
            &baseline.identity,
        )
        .await
        .is_ok()
    {
        return Ok(None);
    }
    let Some(status) = server_status::binlog_status(&mut session).await? else {
        return Ok(None);
    };
    let identity = server_status::server_identity(&mut session).await?;
    let files = server_status::list_binlog_files(&mut session).await?;
    // Skip the file's four-byte magic number.
    let oldest = { files.into_iter().next() }.map(|file| BinlogCoordinates::new(file.name, 4));
    let oldest = oldest.filter(|oldest| {
        let is_later = |(baseline, position): &(BinlogBaseline, BinlogCoordinates)| {
            baseline.identity == identity && position.order() < oldest.order()
        };
        before.as_ref().is_some_and(is_later)
    });
    let baseline = BinlogBaseline {
        since: server_time(&mut session).await?,
        place: oldest.unwrap_or(status.end).to_string(),
        identity,
        forgot: before.is_some(),
    };
    Ok(serde_json::to_string(&baseline).ok())
}

/// Returns the current time by the server's clock, which binlog timestamps also use.
async fn server_time(session: &mut MysqlSession) -> Result<Millis> {
    let seconds = session.query_value("SELECT UNIX_TIMESTAMP()").await?;
    let seconds: u64 = seconds.and_then(|text| text.parse().ok()).unwrap_or(0);
    Ok(Millis(seconds * 1_000))
}

/// Reports whether other clients have written to the job's tables since the baseline position.
pub(crate) async fn detect_external_writes(
    host: &MysqlHost,
    work: &WriteBlockRequest,
) -> Result<ExternalWrites> {
    let mut session = super::open_session(host, work).await?;
    let started = server_time(&mut session).await?;
    if super::is_blocked(&mut session, host, work).await? {
        return Ok(ExternalWrites::Shut);
    }
    let baseline = load_baseline(&mut session, host, &work.job).await?;
    let Some((baseline, position)) = BinlogBaseline::parse(baseline.as_deref()) else {
        let why = "this server's binlog position was not recorded when CDC started: binary logging \
             was off, the user lacks the REPLICATION CLIENT privilege, or no changes have \
             been applied since";
        return Ok(ExternalWrites::Unknown(why.to_owned()));
    };
    let folds = session
        .query_value("SELECT @@lower_case_table_names")
        .await?;
    let names = work
        .tables
        .iter()
        .map(|table| database_and_table(host, table));
    let tables = WatchedTables::new(folds.as_deref() != Some("0"), names);
    let scan = external_write_scan::scan_external_writes(
        host,
        &work.job,
        (&position, &baseline.identity),
        &tables,
    )
    .await?;
    Ok(summarize_scan(scan, &baseline, started))
}

fn database_and_table(host: &MysqlHost, table: &TableSchema) -> (String, String) {
    let database = database_of(&host.database, table).to_owned();
    (database, table.name.clone())
}

async fn load_baseline(
    session: &mut MysqlSession,
    host: &MysqlHost,
    job: &JobUid,
) -> Result<Option<String>> {
    match metadata_tables::find_metadata(session, &host.database).await? {
        Some(metadata) => {
            let baseline = metadata.read_lane(session, job, WRITE_BASELINE_LANE).await;
            baseline.map_err(Error::from)
        }
        None => Ok(None),
    }
}

fn summarize_scan(
    scan: WriteScanResult,
    baseline: &BinlogBaseline,
    Millis(now): Millis,
) -> ExternalWrites {
    // Binlog timestamps have a resolution of one second.
    let at_least = |then: Millis| now.saturating_sub(then.0 + 1_000);
    let scan_start = { scan.only_since }.or(baseline.forgot.then_some(baseline.since));
    let read = match scan.only_since {
        None => format!(
            "since Sterna started monitoring it {}",
            format_time_ago(now, baseline.since)
        ),
        Some(since) => format!(
            "since {} (the earlier part is too large to scan)",
            format_time_ago(now, since)
        ),
    };
    match scan.last {
        None => {
            let by = format!("according to the server's binlog {read}");
            match scan_start {
                None => ExternalWrites::Nobody(by),
                Some(then) => ExternalWrites::Lately(by, at_least(then)),
            }
        }
        Some((table, at)) => ExternalWrites::Wrote {
            what: format!(
                "other clients have written to the job's tables, most recently to {table} \
             {}; they wrote {}, according to the server's binlog {read}",
                format_time_ago(now, at),
                format_times(scan.transactions)
            ),
            ago_ms: Some(at_least(at)),
            sure: true,
        },
    }
}

fn format_times(count: u64) -> String {
    match count {
        1 => "once".to_owned(),
        count => format!("{count} times"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<BinlogBaseline>("database/mysql_write_detection")
            .verify();
    }
}
