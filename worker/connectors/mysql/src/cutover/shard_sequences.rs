//! Keeps the generated keys of shards apart. `AUTO_INCREMENT` follows two server settings, which Sterna
//! only reads; each MariaDB sequence has an increment of its own.

use common::cutover::SequenceValue;
use common::cutover::group::KeySeries;
use connector_base::{Result, Role, WriteBlockRequest};

use super::sequences::query_each;
use crate::connection::quote::{quote_ident, text_literal};
use crate::connection::session::{MysqlHost, MysqlSession, SessionUse};

/// A sequence that does not cycle.
struct Sequence {
    name: String,
    /// The quoted, qualified name.
    sql_name: String,
    next: i128,
    increment: i128,
}

impl Sequence {
    fn has_value(&self, value: &SequenceValue) -> bool {
        value.table.is_none() && value.name == self.name
    }
}

async fn read_sequences(session: &mut MysqlSession, host: &MysqlHost) -> Result<Vec<Sequence>> {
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
            "SELECT next_not_cached_value, `increment`, cycle_option FROM {}",
            qualify(name)
        )
    }));
    let rows = query_each(session, &queries).await?;
    let sequences = names.into_iter().zip(rows).filter_map(|(name, row)| {
        let cell = |at: usize| row.get(at)?.as_ref()?.parse::<i128>().ok();
        let sequence = Sequence {
            sql_name: qualify(&name),
            name,
            next: cell(0)?,
            increment: cell(1)?,
        };
        (cell(2)? == 0).then_some(sequence)
    });
    Ok(sequences.collect())
}

/// Implements `WriteBlocker::auto_increment_series`.
pub async fn read_series(host: &MysqlHost) -> Result<(u64, u64)> {
    let mut session = host.open(Role::Target, SessionUse::Read).await?;
    let sql = "SELECT @@GLOBAL.auto_increment_offset, @@GLOBAL.auto_increment_increment";
    let row = session.query_row(sql).await?.unwrap_or_default();
    let cell = |at: usize| row.get(at)?.as_ref()?.parse::<u64>().ok();
    Ok((cell(0).unwrap_or(1), cell(1).unwrap_or(1)))
}

/// Implements `WriteBlocker::sequence_increments`.
pub async fn read_increments(host: &MysqlHost) -> Result<Vec<SequenceValue>> {
    let mut session = host.open(Role::Source, SessionUse::Read).await?;
    let sequences = read_sequences(&mut session, host).await?;
    let increment = |it: Sequence| SequenceValue {
        table: None,
        name: it.name,
        next: it.increment.unsigned_abs() as u64,
    };
    Ok(sequences.into_iter().map(increment).collect())
}

/// Implements `WriteBlocker::interleave_sequences`.
pub async fn interleave(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    series: KeySeries,
    increments: &[SequenceValue],
) -> Result<()> {
    if increments.iter().all(|it| it.table.is_some()) {
        return Ok(());
    }
    let (mut session, mut moves) = (super::open_session(host, work).await?, Vec::new());
    for sequence in read_sequences(&mut session, host).await? {
        let Some(original) = increments.iter().find(|it| sequence.has_value(it)) else {
            continue;
        };
        let (next, increment) = series.interleave(sequence.next, sequence.increment, original.next);
        let name = &sequence.sql_name;
        if increment != sequence.increment {
            work.current.still_ours().await?;
            session
                .run(&format!("ALTER SEQUENCE {name} INCREMENT BY {increment}"))
                .await?;
        }
        moves.push(format!("SETVAL({name}, {next}, 0)"));
    }
    if !moves.is_empty() {
        work.current.still_ours().await?;
        session.run(&format!("DO {}", moves.join(", "))).await?;
    }
    Ok(())
}

/// Rounds `values` up to values that their sequences generate, because `SETVAL` would change the offset.
pub async fn round_to_series(
    host: &MysqlHost,
    work: &WriteBlockRequest,
    values: &mut [SequenceValue],
) -> Result<()> {
    let mut session = super::open_session(host, work).await?;
    for sequence in read_sequences(&mut session, host).await? {
        let (sign, size) = (sequence.increment.signum(), sequence.increment.abs().max(1));
        if let Some(value) = values.iter_mut().find(|it| sequence.has_value(it)) {
            let next = value.next.cast_signed();
            let gap = sign * (sign * (sequence.next - i128::from(next))).rem_euclid(size);
            value.next = next.saturating_add(gap as i64).cast_unsigned();
        }
    }
    Ok(())
}
