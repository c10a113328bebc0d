//! Keeps the generated keys of shards apart. `AUTO_INCREMENT` follows two server settings, which Sterna
//! only reads; each MariaDB sequence has an increment of its own.

use common::base::id::TableNo;
use common::cutover::SequenceValue;
use common::cutover::shard_sequences::{SeriesChange, ShardSequence};
use common::schema::{ColumnDefault, TableRef, TableSchema};
use connector_base::{Result, Role, WriteBlockRequest};

use super::sequences::query_each;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

async fn read_sequences(
    session: &mut MysqlSession,
    host: &MysqlHost,
) -> Result<Vec<ShardSequence>> {
    let sql = format!(
        "SELECT table_name FROM information_schema.tables WHERE table_schema = {} AND table_type = 'SEQUENCE'",
        text_literal(&host.database)
    );
    let names = Vec::from_iter(
        session
            .query_rows(&sql)
            .await?
            .into_iter()
            .flatten()
            .flatten(),
    );
    let qualify = |name: &str| format!("{}.{}", quote_ident(&host.database), quote_ident(name));
    let queries = Vec::from_iter(names.iter().map(|name| {
        format!(
            "SELECT next_not_cached_value, `increment`, cycle_option, minimum_value, maximum_value FROM {}",
            qualify(name)
        )
    }));
    let rows = query_each(session, &queries).await?;
    let sequences = names.into_iter().zip(rows).filter_map(|(name, row)| {
        let cell = |at: usize| row.get(at)?.as_ref()?.parse::<i128>().ok();
        let sql_name = qualify(&name);
        let mut sequence = ShardSequence::new(TableRef { schema: None, name }, sql_name, cell(1)?);
        sequence.next = cell(0);
        sequence.cycle = cell(3).zip(cell(4)).filter(|_| cell(2) != Some(0));
        sequence.limit = cell(if sequence.increment < 0 { 3 } else { 4 });
        Some(sequence)
    });
    Ok(sequences.collect())
}

/// Implements `CutoverCounters::auto_increment_series`.
pub(crate) async fn read_series(host: &MysqlHost) -> Result<(u64, u64)> {
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    let sql = "SELECT @@GLOBAL.auto_increment_offset, @@GLOBAL.auto_increment_increment";
    let row = session.query_row(sql).await?.unwrap_or_default();
    let cell = |at: usize| row.get(at)?.as_ref()?.parse::<u64>().ok();
    Ok((cell(0).unwrap_or(1), cell(1).unwrap_or(1)))
}

/// Implements `CutoverCounters::shard_sequences`.
pub(super) async fn list(
    host: &MysqlHost,
    role: Role,
    tables: &[TableSchema],
) -> Result<Vec<ShardSequence>> {
    let mut session = host.open(role, SessionUse::Read).await?;
    let mut sequences = read_sequences(&mut session, host).await?;
    for (no, table) in (0u32..).map(TableNo).zip(tables) {
        for column in &table.columns {
            if let Some(ColumnDefault::Expression(sql)) = &column.default
                && let Some((_, argument)) = sql.split_once("nextval(")
                && let Some(sequence) = sequences
                    .iter_mut()
                    .find(|sequence| argument.contains(&(quote_ident(&sequence.name.name) + ")")))
            {
                sequence.column = Some((no, column.name.clone()));
            }
        }
    }
    Ok(sequences)
}

/// Implements `CutoverCounters::interleave_sequences`.
pub(super) async fn interleave(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    changes: &[SeriesChange],
) -> Result<()> {
    let (mut session, mut moves) = (super::open_session(host, work).await?, Vec::new());
    for change in changes {
        if let Some(sql) = change.alter_sql() {
            work.current.still_ours().await?;
            session.run(&sql).await?;
        }
        moves.push(format!(
            "SETVAL({}, {}, 0)",
            change.sequence.sql_name, change.next
        ));
    }
    if !moves.is_empty() {
        work.current.still_ours().await?;
        session.run(&format!("DO {}", moves.join(", "))).await?;
    }
    Ok(())
}

/// Implements `CutoverCounters::interleave_script`. `SETVAL` takes only constants.
pub(super) fn script(change: &SeriesChange) -> String {
    let name = &change.sequence.sql_name;
    change.script(&format!(
        "SELECT next_not_cached_value, cycle_count INTO @v, @c FROM {name}; \
         EXECUTE IMMEDIATE CONCAT('DO SETVAL({}, ', {}, ', 0, ', @c, ')')",
        name.replace('\'', "''"),
        change.successor_sql("@v")
    ))
}

/// Rounds `values` up to values that their sequences generate, because `SETVAL` would change the offset.
/// A merged source that has its own range ignores a value beyond it, which would exhaust the sequence.
pub(crate) async fn round_to_series(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    values: &mut [SequenceValue],
    is_shard: bool,
) -> Result<()> {
    let mut session = super::open_session(host, work).await?;
    for sequence in read_sequences(&mut session, host).await? {
        let (sign, size) = (sequence.increment.signum(), sequence.increment.abs().max(1));
        let mut named = values.iter_mut().filter(|value| value.table.is_none());
        if let Some(current) = sequence.next
            && let Some(value) = named.find(|value| value.name == sequence.name.name)
        {
            // At the end of a cycle, the position is one past the limit and not in the series.
            let current = match sequence.cycle {
                Some((min, max)) if current > max => min,
                Some((min, max)) if current < min => max,
                _ => current,
            };
            let next = value.next.cast_signed();
            let gap = sign * (sign * (current - i128::from(next))).rem_euclid(size);
            let rounded = next.saturating_add(gap as i64);
            let stays = is_shard && sequence.ends_before(rounded.into());
            value.next = if stays { current as i64 } else { rounded }.cast_unsigned();
        }
    }
    Ok(())
}
