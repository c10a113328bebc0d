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

use common::change::Mark;
use common::id::{Millis, TableNo};
use common::schema::TableSchema;
use serde::{Deserialize, Serialize};

use super::super::fence;
use super::super::inspect_sql::ask;
use super::super::quote::text;
use super::super::session::{Duty, Host, Session};
use super::{gate, names};
use crate::connector::changes::WATCHED;
use crate::connector::others::ago;
use crate::connector::recovery::books::Books;
use crate::connector::{Error, GuardWork, Others, Result, Role, WatchWork, listed};

/// First server version that can report the row counts of a single transaction.
const SINCE_VERSION: u32 = 150_000;
/// Number of samples taken. Statistics are read before the fence counter, so that the job's
/// concurrent writes are never attributed to other sessions. Each sample can only underestimate, so
/// the largest is used.
const LOOKS: usize = 3;

/// Query for the statistics reset times, which change after a crash or a manual reset.
const RUN: &str = "SELECT coalesce((SELECT extract(epoch FROM stats_reset)::text FROM \
     pg_catalog.pg_stat_bgwriter), '') || ' ' || coalesce((SELECT extract(epoch FROM stats_reset)::text FROM \
     pg_catalog.pg_stat_database WHERE datname = current_database()), '')";

/// The write counts at the start of monitoring, stored next to the job's checkpoint.
#[derive(Debug, Serialize, Deserialize)]
struct Noted {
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
struct Counted {
    /// One-based position of the table in the job.
    no: u32,
    oid: u32,
    rows: i64,
}

/// Returns an SQL expression for the rows inserted, updated and deleted in a table. `of` is empty
/// for the cumulative count, or `_xact` for the open transaction.
fn rows(of: &str, table: &str) -> String {
    let each = ["inserted", "updated", "deleted"];
    let each = each.map(|what| format!("pg_catalog.pg_stat_get{of}_tuples_{what}({table})"));
    each.join(" + ")
}

/// Returns an SQL expression for the rows that the open transaction has written to `tables` (each a
/// name and whether it is partitioned). The expression also forces a statistics flush when the
/// transaction ends, so that the next transaction does not count the same rows.
pub fn counted<'a>(session: &Session, tables: impl Iterator<Item = (&'a str, bool)>) -> String {
    if session.facts.version_num < SINCE_VERSION {
        return "1".to_owned();
    }
    let mut sql = "(SELECT 0 FROM pg_catalog.pg_stat_force_next_flush())".to_owned();
    for (name, is_partitioned) in tables {
        let table = format!("{}::regclass", text(name));
        sql.push_str(" + ");
        if is_partitioned {
            let rows = rows("_xact", "p.relid");
            sql.push_str(&format!(
                "(SELECT coalesce(sum({rows}), 0)::int8 FROM pg_catalog.pg_partition_tree({table}) p)"
            ));
        } else {
            sql.push_str(&rows("_xact", &table));
        }
    }
    sql
}

/// Reads the written-row count of each job table. A table partition that is itself a job table is
/// not counted again under its parent.
async fn count(session: &mut Session, host: &Host, tables: &[TableSchema]) -> Result<Vec<Counted>> {
    let sql = format!(
        "WITH named AS MATERIALIZED (SELECT t.no, to_regclass(t.name)::oid AS oid FROM unnest({}) WITH ORDINALITY \
         t(name, no)) SELECT v.no::int8 AS no, v.oid::int8 AS oid, (SELECT coalesce(sum({}), 0)::int8 FROM (SELECT \
         v.oid UNION SELECT p.relid::oid FROM pg_catalog.pg_partition_tree(v.oid::regclass) p WHERE p.relid::oid NOT \
         IN (SELECT n.oid FROM named n WHERE n.oid IS NOT NULL)) w) AS rows FROM named v WHERE v.oid IS NOT NULL",
        names(host, tables),
        rows("", "w.oid")
    );
    ask(session, &sql).await
}

async fn now(session: &mut Session) -> Result<Millis> {
    let sql = "SELECT (extract(epoch FROM clock_timestamp()) * 1000)::int8::text";
    let ms = session.cell(sql).await?;
    Ok(Millis(ms.and_then(|ms| ms.parse().ok()).unwrap_or(0)))
}

async fn run(session: &mut Session) -> Result<String> {
    Ok(session.cell(RUN).await?.unwrap_or_default())
}

/// Returns the number of rows that the job has written, from its fence row.
async fn ours(session: &mut Session, books: &Books, job: &str, unit: &str) -> Result<i64> {
    let sql = format!(
        "SELECT n::text FROM {} WHERE job = {} AND unit = {}",
        books.fence,
        text(job),
        text(unit)
    );
    let count = session.cell(&sql).await?;
    Ok(count.and_then(|count| count.parse().ok()).unwrap_or(0))
}

/// Returns a new serialized baseline, or `None` if the stored one is still valid or monitoring is
/// unavailable. A reload changes table OIDs and therefore needs a new baseline. Implements
/// `Guardable::watch`.
pub async fn watch(host: &Host, work: &WatchWork, noted: Option<&str>) -> Result<Option<String>> {
    let mut session = host.open(Role::Target, Duty::Read).await?;
    if session.facts.version_num < SINCE_VERSION {
        return Ok(None);
    }
    let Some(books) = fence::find(&mut session, host).await? else {
        return Ok(None);
    };
    let run = run(&mut session).await?;
    let tables = count(&mut session, host, &work.tables).await?;
    let tables: BTreeMap<u32, i64> = tables.iter().map(|table| (table.oid, table.rows)).collect();
    if let Some(noted) = noted.and_then(|noted| serde_json::from_str::<Noted>(noted).ok())
        && noted.run == run
        && noted.tables.keys().eq(tables.keys())
    {
        return Ok(None);
    }
    let noted = Noted {
        since: now(&mut session).await?,
        forgot: noted.is_some(),
        run,
        ours: ours(&mut session, &books, &work.job.0, &work.unit).await?,
        unit: work.unit.clone(),
        tables,
    };
    Ok(serde_json::to_string(&noted).ok())
}

/// Reports whether other sessions have written to the job's tables since the baseline. Implements
/// `Guardable::others`.
pub async fn look(host: &Host, work: &GuardWork) -> Result<Others> {
    let mut session = super::open(host, work).await?;
    let began = now(&mut session).await?;
    let closed = format!(
        "SELECT 1::text FROM pg_catalog.pg_proc WHERE proname = {} AND prosrc LIKE '-- closed %'",
        text(&gate(work))
    );
    if session.cell(&closed).await?.is_some() {
        return Ok(Others::Shut);
    }
    if session.facts.version_num < SINCE_VERSION {
        let why = "per-transaction write counts require PostgreSQL 15 or newer";
        return Ok(Others::Unknown(why.to_owned()));
    }
    if session.cell("SHOW track_counts").await?.as_deref() != Some("on") {
        let why = "track_counts is off, so the server does not count written rows";
        return Ok(Others::Unknown(why.to_owned()));
    }
    let not_noted = || {
        let why = "no baseline was recorded when CDC started, or no changes have been applied since";
        Ok(Others::Unknown(why.to_owned()))
    };
    let Some(books) = fence::find(&mut session, host).await? else {
        return not_noted();
    };
    let noted = books.noted(&mut session, &work.job, WATCHED).await;
    let noted = noted.map_err(Error::from)?;
    let Some(noted) = noted.and_then(|noted| serde_json::from_str::<Noted>(&noted).ok()) else {
        return not_noted();
    };
    let mut most = Told::default();
    for _ in 0..LOOKS {
        if run(&mut session).await? != noted.run {
            let why = "the server's statistics were reset by a crash or by pg_stat_reset";
            return Ok(Others::Unknown(why.to_owned()));
        }
        let now = count(&mut session, host, &work.tables).await?;
        let ours = ours(&mut session, &books, &work.job.0, &noted.unit).await? - noted.ours;
        let mark = books.mark(&mut session, &work.job).await?;
        let told = Told::of(&noted, &now, ours, &mark.unwrap_or_default());
        if told.rows > most.rows {
            most = told;
        }
    }
    Ok(most.said(&noted, began, &work.tables))
}

/// The rows that the server has counted beyond the job's own writes.
#[derive(Debug, Default)]
struct Told {
    rows: i64,
    /// Tables that received writes although the job has not written to them.
    named: Vec<TableNo>,
}

impl Told {
    fn of(noted: &Noted, now: &[Counted], ours: i64, mark: &Mark) -> Told {
        let mut told = Told {
            rows: -ours,
            named: Vec::new(),
        };
        for table in now {
            let Some(before) = noted.tables.get(&table.oid) else {
                continue;
            };
            let (no, more) = (TableNo(table.no.saturating_sub(1)), table.rows - before);
            told.rows += more;
            if more > 0 && !mark.touched.contains(&no) {
                told.named.push(no);
            }
        }
        told
    }

    fn said(&self, noted: &Noted, now: Millis, tables: &[TableSchema]) -> Others {
        let since = ago(now.0, noted.since);
        if self.rows <= 0 {
            let by = format!("according to the server's row statistics since monitoring started {since}");
            return if noted.forgot {
                Others::Lately(by, now.since(noted.since))
            } else {
                Others::Nobody(by)
            };
        }
        let named = self.named.iter();
        let named = named.filter_map(|no| tables.get(no.0 as usize));
        let named: Vec<String> = named.map(TableSchema::full_name).collect();
        let who = if named.is_empty() {
            "another session or `sterna repair` has written to tables that the job also \
             writes to, or one of the job's own transactions was rolled back"
                .to_owned()
        } else {
            format!(
                "another session or `sterna repair` has written to {}",
                listed(&named)
            )
        };
        Others::Wrote {
            what: format!(
                "{who}: the server has counted {} more written rows than the job since \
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
    fn a_row_in_a_table_that_the_job_leaves_alone_is_a_stranger_s() {
        let noted = Noted {
            since: Millis(0),
            forgot: false,
            run: String::new(),
            unit: String::new(),
            ours: 0,
            tables: BTreeMap::from([(10, 100), (11, 5)]),
        };
        let mark = Mark {
            touched: [TableNo(0)].into(),
            ..Mark::default()
        };
        let table = |no, oid, rows| Counted { no, oid, rows };
        for (rows, ours, wanted) in [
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
            let told = Told::of(&noted, &now, ours, &mark);
            assert_eq!((told.rows, told.named.len()), wanted, "{rows:?}");
        }
    }

    #[test]
    fn serialized_format_matches_golden_files() {
        test_support::golden::GoldenFiles::default()
            .json::<Noted>("database/postgres_write_detection")
            .verify();
    }
}
