//! Checks the source for replication slots and publications left by jobs that no longer run. The
//! server retains WAL for an inactive slot until the disk is full.

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use connector_base::Result;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};

use super::check_context::PostgresChecker;
use crate::cdc::failover_slots::IS_SYNCHRONIZED_COPY;
use crate::cdc::slot_and_publication::has_running_job_sql;
use crate::cdc::{replica_identity, standby};
use crate::connection::quote::{ident, quote_literal};

pub(crate) async fn check_leftovers(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "left-behind";
    if checker.session.server.in_recovery && checker.request.spec.publication.is_none() {
        return Ok(checker.passed(name, "not applicable: CDC is not used on a standby"));
    }
    if checker.request.spec.chain.is_some() {
        return Ok(checker.passed(
            name,
            "not applicable: incremental backups continue from the replication slot kept on \
             the source",
        ));
    }
    let slots = format!(
        "SELECT slot_name::text, pg_size_pretty(pg_wal_lsn_diff({}, restart_lsn)) FROM \
         pg_catalog.pg_replication_slots s WHERE NOT active AND slot_name ~ '^sterna_[0-9a-f]{{32}}' AND \
         database = current_database() AND NOT {IS_SYNCHRONIZED_COPY} AND NOT {} ORDER BY 1",
        standby::wal_lsn_sql("pg_current_wal_lsn"),
        has_running_job_sql("slot_name::text")
    );
    let publications = format!(
        "SELECT pubname::text FROM pg_catalog.pg_publication WHERE pubname ~ '^sterna_[0-9a-f]{{32}}' AND \
         NOT EXISTS (SELECT FROM pg_catalog.pg_replication_slots WHERE slot_name = pubname AND active) \
         AND NOT pg_catalog.pg_is_in_recovery() AND NOT {} ORDER BY 1",
        has_running_job_sql("pubname::text")
    );
    let (mut found, mut fixes) = (Vec::new(), Vec::new());
    for row in checker.query_rows(&slots).await? {
        let cell = |at: usize| row.get(at).map_or("", String::as_str);
        found.push(format!(
            "replication slot {} retains {} of WAL",
            cell(0),
            cell(1)
        ));
        let slot = quote_literal(cell(0));
        fixes.push(format!(
            "SELECT pg_drop_replication_slot({})",
            slot.trim_start()
        ));
    }
    let publications = checker.query_rows(&publications).await?;
    for publication in publications.into_iter().flatten() {
        if found.is_empty() {
            found.push(format!("publication {publication}"));
        }
        // The publication records the previous replica identities of its tables.
        let before =
            replica_identity::restore_identity_statements(&mut checker.session, &publication)
                .await?;
        fixes.push(format!("DROP PUBLICATION {}", ident(&publication)));
        fixes.extend(before);
    }
    if found.is_empty() {
        return Ok(checker.passed(name, "no leftover Sterna replication slots or publications"));
    }
    let check = checker
        .warning(name, Code::CheckFound, format_name_list(&found))
        .means(
            "these belong to a stopped CDC job or to incremental backups; keep them if the job or \
         the backups will continue; otherwise drop them, because they are not removed \
         automatically and retained WAL will fill the source's disk",
        );
    Ok(with_fixes(check, fixes))
}
