//! Detects writes to a CDC target by sessions other than the job.
//!
//! Reading the target's WAL would need a replication slot, which could fill its disk. Instead, each
//! job transaction adds its own written-row count to a counter in the fence table. Rows that the
//! server's table statistics count beyond that total were written by other sessions.
//!
//! Rolled-back transactions are counted too, so a small excess in tables that the job writes is
//! inconclusive. In any other table, a single row proves a write by another session or by a repair
//! job, whose fence row is deleted when it ends. TRUNCATE is not counted.

use std::collections::BTreeMap;

use common::base::id::{Millis, TableNo};
use common::cdc::Checkpoint;
use common::schema::TableSchema;
use connector_base::api::change_stream_and_applier::{BYPASS_LANE, WRITE_BASELINE_LANE, lane_unit};
use connector_base::api::external_write_check::format_time_ago;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::shared::recovery::metadata_tables::MetadataTables;
use connector_base::{
    Error, ExternalWrites, Result, Role, WriteBaselineRequest, WriteBlockRequest,
};
use serde::{Deserialize, Serialize};

use super::{block_function_name, table_names_array};
use crate::catalog::table_queries::{chunks_of, partition_tree_sql, query_as};
use crate::connection::quote::quote_literal;
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};
use crate::connection::version::Feature;
use crate::load::metadata_tables;

/// Number of samples taken. Statistics are read before the fence counter, so that the job's
/// concurrent writes are never attributed to other sessions. Each sample can only underestimate, so
/// the largest is used.
const SAMPLES: usize = 3;

/// Query for the statistics reset times, which change after a crash or a manual reset.
const STATS_RESET_QUERY: &str = "SELECT coalesce((SELECT extract(epoch FROM stats_reset)::text FROM \
     pg_catalog.pg_stat_bgwriter), '') || ' ' || coalesce((SELECT extract(epoch FROM stats_reset)::text FROM \
     pg_catalog.pg_stat_database WHERE datname = current_database()), '')";

/// The write counts at the start of monitoring, stored next to the job's checkpoint.
#[derive(Debug, Serialize, Deserialize)]
struct WriteCountBaseline {
    /// The time at which monitoring started, by the server's clock.
    since: Millis,
    /// True if this baseline replaced an earlier one, because the statistics were reset or the
    /// tables changed.
    #[serde(default)]
    forgot: bool,
    run: String,
    /// The work unit whose fence row counts the job's writes. The next field is that count at the
    /// baseline.
    unit: String,
    ours: i64,
    /// Rows written to each table up to the baseline, keyed by table OID.
    tables: BTreeMap<u32, i64>,
}

/// The current written-row count of a job table.
#[derive(Debug, Deserialize)]
struct TableWriteCount {
    /// One-based position of the table in the job.
    no: u32,
    oid: u32,
    rows: i64,
}

/// Returns an SQL expression for the rows inserted, updated and deleted in a table. `scope` is empty
/// for the cumulative count, or `_xact` for the open transaction.
fn written_rows_sql(scope: &str, table: &str) -> String {
    let each = ["inserted", "updated", "deleted"];
    let each = each.map(|what| format!("pg_catalog.pg_stat_get{scope}_tuples_{what}({table})"));
    each.join(" + ")
}

/// Returns an SQL expression for the rows that the open transaction has written to `tables` (each a
/// name and whether it is partitioned). The expression also forces a statistics flush when the
/// transaction ends, so that the next transaction does not count the same rows.
pub(crate) fn transaction_writes_sql<'a>(
    session: &PgSession,
    tables: impl Iterator<Item = (&'a str, bool)>,
) -> String {
    if !session.server.has(Feature::StatisticsFlush) {
        return "1".to_owned();
    }
    let (mut plain, mut partitioned) = (Vec::new(), Vec::new());
    for (name, is_partitioned) in tables {
        let names = if is_partitioned {
            &mut partitioned
        } else {
            &mut plain
        };
        names.push(quote_literal(name));
    }
    format!(
        "(SELECT 0 FROM pg_catalog.pg_stat_force_next_flush()) + (SELECT coalesce(sum({}), 0)::int8 \
         FROM (SELECT unnest(ARRAY[{}]::regclass[]) UNION SELECT p.relid FROM \
         unnest(ARRAY[{}]::regclass[]) r, LATERAL (SELECT relid::oid FROM pg_catalog.pg_partition_tree(r) \
         UNION SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = r) p) w(relid))",
        written_rows_sql("_xact", "w.relid"),
        plain.join(", "),
        partitioned.join(", ")
    )
}

/// Reads the written-row count of each job table. A table partition that is itself a job table is
/// not counted again under its parent.
async fn read_write_counts(
    session: &mut PgSession,
    host: &PgEndpoint,
    tables: &[TableSchema],
) -> Result<Vec<TableWriteCount>> {
    let (tree, chunks) = (partition_tree_sql("v.oid"), chunks_of("ARRAY[v.oid]"));
    let sql = format!(
        "WITH named AS MATERIALIZED (SELECT t.no, to_regclass(t.name)::oid AS oid FROM unnest({}) WITH ORDINALITY \
         t(name, no)) SELECT v.no::int8 AS no, v.oid::int8 AS oid, (SELECT coalesce(sum({}), 0)::int8 FROM (SELECT \
         v.oid UNION SELECT unnest({chunks}) UNION SELECT p.relid::oid FROM {tree} p WHERE p.relid::oid NOT \
         IN (SELECT n.oid FROM named n WHERE n.oid IS NOT NULL)) w) AS rows FROM named v WHERE v.oid IS NOT NULL",
        table_names_array(host, tables),
        written_rows_sql("", "w.oid")
    );
    query_as(session, &sql).await
}

async fn server_time(session: &mut PgSession) -> Result<Millis> {
    let sql = "SELECT (extract(epoch FROM clock_timestamp()) * 1000)::int8::text";
    let ms = session.scalar(sql).await?;
    Ok(Millis(ms.and_then(|ms| ms.parse().ok()).unwrap_or(0)))
}

async fn stats_reset_time(session: &mut PgSession) -> Result<String> {
    Ok(session.scalar(STATS_RESET_QUERY).await?.unwrap_or_default())
}

/// Returns the number of rows that the job has written, from its fence row.
async fn own_write_count(
    session: &mut PgSession,
    metadata: &MetadataTables,
    job: &str,
    unit: &str,
) -> Result<i64> {
    let sql = format!(
        "SELECT sum(n)::text FROM {} WHERE job = {} AND unit IN ({}, {})",
        metadata.fence,
        quote_literal(job),
        quote_literal(unit),
        quote_literal(&lane_unit(BYPASS_LANE))
    );
    let count = session.scalar(&sql).await?;
    Ok(count.and_then(|count| count.parse().ok()).unwrap_or(0))
}

/// Returns a new serialized baseline, or `None` if the stored one is still valid or monitoring is
/// unavailable. A reload changes table OIDs and therefore needs a new baseline. Implements
/// `WriteBlocker::new_write_baseline`.
pub(crate) async fn take_baseline(
    host: &PgEndpoint,
    work: &WriteBaselineRequest,
    baseline: Option<&str>,
) -> Result<Option<String>> {
    let mut session = host.open(Role::Target, PgPurpose::Read).await?;
    if !session.server.has(Feature::StatisticsFlush) {
        return Ok(None);
    }
    let Some(metadata) = metadata_tables::find(&mut session, host).await? else {
        return Ok(None);
    };
    let run = stats_reset_time(&mut session).await?;
    let tables = read_write_counts(&mut session, host, &work.tables).await?;
    let tables: BTreeMap<u32, i64> = tables.iter().map(|table| (table.oid, table.rows)).collect();
    if let Some(baseline) =
        baseline.and_then(|baseline| serde_json::from_str::<WriteCountBaseline>(baseline).ok())
        && baseline.run == run
        && baseline.tables.keys().eq(tables.keys())
    {
        return Ok(None);
    }
    let baseline = WriteCountBaseline {
        since: server_time(&mut session).await?,
        forgot: baseline.is_some(),
        run,
        ours: own_write_count(&mut session, &metadata, &work.job.0, &work.unit).await?,
        unit: work.unit.clone(),
        tables,
    };
    Ok(serde_json::to_string(&baseline).ok())
}

/// Reports whether other sessions have written to the job's tables since the baseline. Implements
/// `WriteBlocker::external_writes`.
pub(crate) async fn detect_external_writes(
    host: &PgEndpoint,
    work: &WriteBlockRequest,
) -> Result<ExternalWrites> {
    let mut session = super::open_session(host, work).await?;
    let started = server_time(&mut session).await?;
    let closed = format!(
        "SELECT 1::text FROM pg_catalog.pg_proc WHERE proname = {} AND prosrc LIKE '-- closed %'",
        quote_literal(&block_function_name(work))
    );
    if session.scalar(&closed).await?.is_some() {
        return Ok(ExternalWrites::Shut);
    }
    if !session.server.has(Feature::StatisticsFlush) {
        let why = "per-transaction write counts require PostgreSQL 15 or newer";
        return Ok(ExternalWrites::Unknown(why.to_owned()));
    }
    if session.scalar("SHOW track_counts").await?.as_deref() != Some("on") {
        let why = "track_counts is off, so the server does not count written rows";
        return Ok(ExternalWrites::Unknown(why.to_owned()));
    }
    let no_baseline = || {
        let why =
            "no baseline was recorded when CDC started, or no changes have been applied since";
        Ok(ExternalWrites::Unknown(why.to_owned()))
    };
    let Some(metadata) = metadata_tables::find(&mut session, host).await? else {
        return no_baseline();
    };
    let baseline = metadata
        .read_lane(&mut session, &work.job, WRITE_BASELINE_LANE)
        .await;
    let baseline = baseline.map_err(Error::from)?;
    let Some(baseline) =
        baseline.and_then(|baseline| serde_json::from_str::<WriteCountBaseline>(&baseline).ok())
    else {
        return no_baseline();
    };
    let mut largest = ExcessWrites::default();
    for _ in 0..SAMPLES {
        if stats_reset_time(&mut session).await? != baseline.run {
            let why = "the server's statistics were reset by a crash or by pg_stat_reset";
            return Ok(ExternalWrites::Unknown(why.to_owned()));
        }
        let now = read_write_counts(&mut session, host, &work.tables).await?;
        let own_rows = own_write_count(&mut session, &metadata, &work.job.0, &baseline.unit)
            .await?
            - baseline.ours;
        let checkpoint = metadata.read_checkpoint(&mut session, &work.job).await?;
        let excess = ExcessWrites::since_baseline(
            &baseline,
            &now,
            own_rows,
            &checkpoint.unwrap_or_default(),
        );
        if excess.rows > largest.rows {
            largest = excess;
        }
    }
    Ok(largest.to_report(&baseline, started, &work.tables))
}

/// The rows that the server has counted beyond the job's own writes.
#[derive(Debug, Default)]
struct ExcessWrites {
    rows: i64,
    /// Tables that received writes although the job has not written to them.
    unexpected_tables: Vec<TableNo>,
}

impl ExcessWrites {
    fn since_baseline(
        baseline: &WriteCountBaseline,
        now: &[TableWriteCount],
        own_rows: i64,
        checkpoint: &Checkpoint,
    ) -> ExcessWrites {
        let mut excess = ExcessWrites {
            rows: -own_rows,
            unexpected_tables: Vec::new(),
        };
        for table in now {
            let Some(before) = baseline.tables.get(&table.oid) else {
                continue;
            };
            let (no, more) = (TableNo(table.no.saturating_sub(1)), table.rows - before);
            excess.rows += more;
            if more > 0 && !checkpoint.touched.contains(&no) {
                excess.unexpected_tables.push(no);
            }
        }
        excess
    }

    fn to_report(
        &self,
        baseline: &WriteCountBaseline,
        now: Millis,
        tables: &[TableSchema],
    ) -> ExternalWrites {
        let since = format_time_ago(now.0, baseline.since);
        if self.rows <= 0 {
            let by = format!(
                "according to the server's row statistics since monitoring started {since}"
            );
            return if baseline.forgot {
                ExternalWrites::Lately(by, now.since(baseline.since))
            } else {
                ExternalWrites::Nobody(by)
            };
        }
        let named = self.unexpected_tables.iter();
        let named = named.filter_map(|no| tables.get(no.0 as usize));
        let named: Vec<String> = named.map(TableSchema::full_name).collect();
        let cause = if named.is_empty() {
            "another session or `sterna repair` has written to tables that the job also \
             writes to, or one of the job's own transactions was rolled back"
                .to_owned()
        } else {
            format!(
                "another session or `sterna repair` has written to {}",
                format_name_list(&named)
            )
        };
        ExternalWrites::Wrote {
            what: format!(
                "{cause}: the server has counted {} more written rows than the job since \
                 monitoring started {since}",
                self.rows
            ),
            ago_ms: None,
            sure: !named.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_to_untouched_table_is_attributed_to_another_session() {
        let baseline = WriteCountBaseline {
            since: Millis(0),
            forgot: false,
            run: String::new(),
            unit: String::new(),
            ours: 0,
            tables: BTreeMap::from([(10, 100), (11, 5)]),
        };
        let checkpoint = Checkpoint {
            touched: [TableNo(0)].into(),
            ..Checkpoint::default()
        };
        let table = |no, oid, rows| TableWriteCount { no, oid, rows };
        for (rows, own_rows, expected) in [
            ([107, 5], 7, (0, 0)),
            // The job has counted a row that the server's statistics do not include yet.
            ([106, 5], 7, (-1, 0)),
            ([109, 5], 7, (2, 0)),
            ([107, 6], 7, (1, 1)),
        ] {
            // The third table was added after the baseline and is ignored.
            let now = [
                table(1, 10, rows[0]),
                table(2, 11, rows[1]),
                table(3, 12, 9),
            ];
            let excess = ExcessWrites::since_baseline(&baseline, &now, own_rows, &checkpoint);
            assert_eq!(
                (excess.rows, excess.unexpected_tables.len()),
                expected,
                "{rows:?}"
            );
        }
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<WriteCountBaseline>("database/postgres_write_detection")
            .verify();
    }
}
