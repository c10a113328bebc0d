//! Detects changes to the columns and capture triggers of a SQLite source during CDC, and recreates
//! outdated triggers.

use common::base::error_code::Code;
use common::base::id::TableNo;
use common::base::limits;
use common::engine::type_name_parser::contains_word;
use connector_base::api::change_stream_and_applier::DdlEffect;
use connector_base::{Error, Result};

use super::capture_triggers::{
    CHANGES_TABLE, CaptureKey, SENTINEL_ROWID_BASE, TableCapture, VACUUM_SENTINEL, trigger_prefix,
};
use super::{drop_triggers, read_schema_version, validate_triggers};
use crate::connection::session::{SqliteSession, args, cell};

/// A schema change detected on one captured table, with its effect on replication.
pub(super) struct SqliteTableDrift {
    pub table_no: TableNo,
    pub effect: DdlEffect,
    pub description: String,
    pub reason: &'static str,
}

const NOT_CAPTURED: &str = "later changes to the table were not captured";

/// Iterates over the captured tables with their table numbers.
fn captured_tables(watches: &[Option<TableCapture>]) -> impl Iterator<Item = (u32, &TableCapture)> {
    let numbered = (0u32..).zip(watches);
    numbered.filter_map(|(no, watch)| Some((no, watch.as_ref()?)))
}

/// Returns the tables that no longer match the plan or whose changes are no longer captured
/// correctly.
pub(crate) async fn detect_drift(
    session: &mut SqliteSession,
    captures: &[Option<TableCapture>],
    uid: &str,
) -> Result<Vec<SqliteTableDrift>> {
    let renumbered = was_vacuumed(session, uid).await?;
    let mut all = Vec::new();
    for (no, capture) in captured_tables(captures) {
        let actual = read_columns(session, &capture.table.name).await?;
        let planned: Vec<(String, String)> = { capture.table.columns.iter() }
            .filter(|column| !column.is_implicit)
            .map(|column| (column.name.clone(), column.native_type.clone()))
            .collect();
        let (effect, statement, why) = if actual.is_empty() {
            let dropped = "the table was dropped or renamed".to_owned();
            (DdlEffect::Rows, dropped, NOT_CAPTURED)
        } else if !has_capture_triggers(session, capture, uid, no).await? {
            let other = "the table was recreated, or its CDC triggers were dropped".to_owned();
            (DdlEffect::Rows, other, NOT_CAPTURED)
        } else if actual != planned {
            let shown: Vec<String> = { actual.iter() }
                .map(|(name, native)| format!("{name} {native}").trim_end().to_owned())
                .collect();
            let now = format!("columns are now {}", shown.join(", "));
            if actual.starts_with(&planned) {
                (DdlEffect::Columns, now, "columns were added")
            } else {
                (
                    DdlEffect::Rows,
                    now,
                    "existing columns or their values may have changed",
                )
            }
        } else if !has_change_key(session, capture).await? {
            let dropped = "the unique index that identifies its rows was dropped".to_owned();
            (DdlEffect::Rows, dropped, "rows may now share a key")
        } else if renumbered && has_unstable_rowids(session, capture).await? {
            let vacuum = "VACUUM renumbered the table's rowids".to_owned();
            (
                DdlEffect::Rows,
                vacuum,
                "the table has no other key that identifies its rows",
            )
        } else if let Some(trigger) = find_preempting_trigger(session, capture, uid, no).await? {
            let added = format!("trigger {trigger} was added, which modifies newly inserted rows");
            (
                DdlEffect::Rows,
                added,
                "the trigger's changes are captured before the insert that caused them",
            )
        } else {
            continue;
        };
        all.push(SqliteTableDrift {
            table_no: TableNo(no),
            effect,
            description: statement,
            reason: why,
        });
    }
    Ok(all)
}

/// Returns whether the table still has its insert, update and delete capture triggers. It does not
/// after a drop or a rename, even one that changes only the letter case.
async fn has_capture_triggers(
    session: &mut SqliteSession,
    capture: &TableCapture,
    uid: &str,
    no: u32,
) -> Result<bool> {
    let prefix = format!("{}{no}_", trigger_prefix(uid));
    let names = ["i", "d", "u"].map(|letter| format!("{prefix}{letter}"));
    let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'trigger' AND name IN (?, ?, ?) AND \
               tbl_name = ?";
    let [i, d, u] = &names;
    let count = session
        .query_i64(sql, args([i, d, u, &capture.table.name]))
        .await?;
    Ok(count == Some(3))
}

/// Returns whether the key that the triggers log is still unique. A primary key cannot change
/// without recreating the table, but a unique index can be dropped.
async fn has_change_key(session: &mut SqliteSession, capture: &TableCapture) -> Result<bool> {
    let key = match &capture.ident {
        CaptureKey::Columns(key) if *key != capture.table.primary_key => {
            key.join(",").to_ascii_lowercase()
        }
        _ => return Ok(true),
    };
    let sql = "SELECT count(*) FROM pragma_index_list(?) l WHERE l.\"unique\" AND NOT l.partial AND \
               (SELECT lower(group_concat(coalesce(i.name, ''))) FROM pragma_index_info(l.name) i) = ?";
    let names = args([capture.table.name.as_str(), key.as_str()]);
    Ok(session.query_i64(sql, names).await? != Some(0))
}

/// Finds an application trigger that modifies a new row before the capture trigger logs its insert.
/// SQLite fires the newest trigger first.
async fn find_preempting_trigger(
    session: &mut SqliteSession,
    capture: &TableCapture,
    uid: &str,
    no: u32,
) -> Result<Option<String>> {
    let own_trigger = format!("{}{no}_i", trigger_prefix(uid));
    let sql = "SELECT name, sql FROM sqlite_master WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE AND \
               rowid > (SELECT rowid FROM sqlite_master WHERE name = ?)";
    let table = &capture.table.name;
    for row in session.query(sql, args([table, &own_trigger])).await? {
        let bare = cell::<String>(&row, 1)?.replace(['"', '`', '[', ']'], " ");
        let words = Vec::from_iter(bare.split_whitespace()).join(" ");
        let has = |verb: &str| contains_word(&words, &format!("{verb} {table}"));
        if has("AFTER INSERT ON") && (has("UPDATE") || has("DELETE FROM")) {
            return cell(&row, 0).map(Some);
        }
    }
    Ok(None)
}

/// Returns whether `VACUUM` has renumbered the rowids of unindexed tables, judging by the job's
/// sentinel row. Jobs started by older Sterna versions have no sentinel.
async fn was_vacuumed(session: &mut SqliteSession, uid: &str) -> Result<bool> {
    let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'table' AND name = ?";
    if session.query_i64(sql, args([VACUUM_SENTINEL])).await? != Some(1) {
        return Ok(false);
    }
    let sql = format!(
        "SELECT count(*) FROM {VACUUM_SENTINEL} WHERE job = ? AND rowid < {SENTINEL_ROWID_BASE}"
    );
    Ok(session.query_i64(&sql, args([uid])).await? != Some(0))
}

/// Returns whether the table's implicit rowids are copied to the target and `VACUUM` can renumber
/// them.
async fn has_unstable_rowids(session: &mut SqliteSession, watch: &TableCapture) -> Result<bool> {
    if !watch.table.columns.iter().any(|column| column.is_implicit) {
        return Ok(false);
    }
    let sql = "SELECT count(*) FROM pragma_index_list(?)";
    Ok(session.query_i64(sql, args([&watch.table.name])).await? == Some(0))
}

/// Checks that all columns that the plan copies still exist.
pub(crate) async fn check_columns_exist(
    session: &mut SqliteSession,
    captures: &[Option<TableCapture>],
) -> Result<()> {
    for (_, capture) in captured_tables(captures) {
        let existing = read_columns(session, &capture.table.name).await?;
        let missing = capture.table.copied_columns().find(|column| {
            let same = |(name, _): &(String, String)| name.eq_ignore_ascii_case(&column.name);
            !column.is_implicit && !existing.iter().any(same)
        });
        if let Some(column) = missing {
            let what = format!(
                "source table {} no longer has column {}",
                capture.table.name, column.name
            );
            return Err(Error::permanent(Code::SchemaDrift, what));
        }
    }
    Ok(())
}

async fn read_columns(session: &mut SqliteSession, table: &str) -> Result<Vec<(String, String)>> {
    let sql = "SELECT name, type FROM pragma_table_xinfo(?) ORDER BY cid";
    let rows = session.query(sql, args([table])).await?;
    let column = |row| {
        let (name, native): (String, String) = (cell(row, 0)?, cell(row, 1)?);
        let native = native.trim_end_matches(" GENERATED ALWAYS").to_owned();
        Ok((name, native))
    };
    rows.iter().map(column).collect()
}

/// Returns whether all capture triggers match the current tables and indexes.
pub(crate) async fn triggers_are_current(
    session: &mut SqliteSession,
    captures: &[Option<TableCapture>],
    uid: &str,
    job: i64,
) -> Result<bool> {
    let mut all = true;
    for (no, capture) in captured_tables(captures) {
        let prefix = format!("{}{no}_", trigger_prefix(uid));
        let sql = format!(
            "SELECT sql FROM sqlite_master WHERE type = 'trigger' AND substr(name, 1, {}) = ?",
            prefix.len()
        );
        let mut existing = Vec::new();
        for row in session.query(&sql, args([&prefix])).await? {
            existing.push(cell::<String>(&row, 0)?);
        }
        let mut expected = capture.trigger_sql(session, uid, job, no).await?;
        existing.sort();
        expected.sort();
        all &= existing == expected;
    }
    Ok(all)
}

/// Recreates the capture triggers after a unique index was added, or a column was added to a table
/// with full row logging. Returns the new schema version.
pub(crate) async fn recreate_triggers(
    session: &mut SqliteSession,
    watches: &[Option<TableCapture>],
    uid: &common::base::id::JobUid,
    job: i64,
    after: u64,
) -> Result<i64> {
    session.begin_write(limits::BEGIN_DEADLINE_MS).await?;
    for (no, watch) in captured_tables(watches).filter(|(_, watch)| !watch.row_image.is_empty()) {
        // Pending row images written by the old triggers lack the new columns.
        let head = watch.trigger_sql(session, &uid.0, job, no).await?;
        let sql = "SELECT count(*) FROM sqlite_master WHERE type = 'trigger' AND sql = ?";
        let first = head.first().map(String::as_str).unwrap_or_default();
        let same = session.query_i64(sql, args([first])).await? == Some(1);
        let sql = format!(
            "SELECT count(*) FROM {CHANGES_TABLE} WHERE job = {job} AND tbl = {no} AND id > {after}"
        );
        if !same && session.query_i64(&sql, args([])).await? != Some(0) {
            let what = format!(
                "CDC logs full rows for table {}, and some rows changed before its triggers \
                 were updated to capture the new columns",
                watch.table.name
            );
            return Err(Error::permanent(Code::SchemaDrift, what));
        }
    }
    let mut logged = Vec::new();
    for (no, watch) in captured_tables(watches) {
        if has_capture_triggers(session, watch, &uid.0, no).await? {
            logged.push(TableNo(no));
        }
    }
    create_triggers(session, watches, (uid, job), &logged).await?;
    let cookie = read_schema_version(session).await?;
    session.commit().await?;
    Ok(cookie)
}

/// Recreates the capture triggers of `tables` in the open transaction. Other captured tables are
/// left unchanged, because missing triggers are the only sign that a table was recreated.
pub(crate) async fn create_triggers(
    session: &mut SqliteSession,
    captures: &[Option<TableCapture>],
    (uid, job): (&common::base::id::JobUid, i64),
    tables: &[TableNo],
) -> Result<()> {
    let cells = captured_tables(captures)
        .map(|(_, capture)| capture.logged_columns().len())
        .max();
    let sql = "SELECT count(*) FROM pragma_table_info('sterna_changes')";
    let existing = session.query_i64(sql, args([])).await?.unwrap_or(0) - 5;
    for n in existing..cells.unwrap_or(0) as i64 {
        let sql = format!("ALTER TABLE {CHANGES_TABLE} ADD COLUMN c{n}");
        session.run_timed(&sql, args([])).await?;
    }
    let (to_create, retained): (Vec<_>, Vec<_>) =
        captured_tables(captures).partition(|(no, _)| tables.contains(&TableNo(*no)));
    let retained: Vec<u32> = retained.into_iter().map(|(no, _)| no).collect();
    drop_triggers(session, uid, &retained).await?;
    for (no, capture) in to_create {
        for sql in capture.trigger_sql(session, &uid.0, job, no).await? {
            session.run(&sql, args([])).await?;
        }
        validate_triggers(session, &capture.table).await?;
    }
    Ok(())
}
