//! Checks the source for replication slots and publications left by jobs that no longer run. The
//! server retains WAL for an inactive slot until the disk is full.

use common::check::Check;
use common::code::Code;

use super::super::quote::{ident, text};
use super::super::stream::slot::is_attended;
use super::super::stream::whole;
use super::ask::Asker;
use crate::connector::Result;
use crate::connector::answers::{listed, with_fixes};

pub async fn run(ask: &mut Asker<'_>) -> Result<Check> {
    let name = "left-behind";
    if ask.session.facts.in_recovery {
        return Ok(ask.passed(name, "not applicable: CDC is not used on a standby"));
    }
    if ask.request.spec.chain.is_some() {
        return Ok(ask.passed(
            name,
            "not applicable: incremental backups continue from the replication slot kept on \
             the source",
        ));
    }
    let slots = format!(
        "SELECT slot_name::text, pg_size_pretty(pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn)) FROM \
         pg_catalog.pg_replication_slots WHERE NOT active AND slot_name ~ '^sterna_[0-9a-f]{{32}}' AND \
         database = current_database() AND NOT {} ORDER BY 1",
        is_attended("slot_name::text")
    );
    let publications = format!(
        "SELECT pubname::text FROM pg_catalog.pg_publication WHERE pubname ~ '^sterna_[0-9a-f]{{32}}' AND \
         NOT EXISTS (SELECT FROM pg_catalog.pg_replication_slots WHERE slot_name = pubname AND active) \
         AND NOT {} ORDER BY 1",
        is_attended("pubname::text")
    );
    let (mut found, mut fixes) = (Vec::new(), Vec::new());
    for row in ask.texts(&slots).await? {
        let cell = |at: usize| row.get(at).map_or("", String::as_str);
        found.push(format!("replication slot {} retains {} of WAL", cell(0), cell(1)));
        let slot = text(cell(0));
        fixes.push(format!(
            "SELECT pg_drop_replication_slot({})",
            slot.trim_start()
        ));
    }
    let publications = ask.texts(&publications).await?;
    for publication in publications.into_iter().flatten() {
        if found.is_empty() {
            found.push(format!("publication {publication}"));
        }
        // The publication records the previous replica identities of its tables.
        let before = whole::end(&mut ask.session, &publication).await?;
        fixes.push(format!("DROP PUBLICATION {}", ident(&publication)));
        fixes.extend(before);
    }
    if found.is_empty() {
        return Ok(ask.passed(name, "no leftover Sterna replication slots or publications"));
    }
    let check = ask.warning(name, Code::CheckFound, listed(&found)).means(
        "these belong to a stopped CDC job or to incremental backups; keep them if the job or \
         the backups will continue; otherwise drop them, because they are not removed \
         automatically and retained WAL will fill the source's disk",
    );
    Ok(with_fixes(check, fixes))
}
