//! The check `time-zone`: finds the expressions that give other results in Sterna's sessions than in
//! the application's.

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::schema::inventory::{Consequence, Item, Reason};
use common::schema::{Engine, TableSchema};
use common::spec::job::FollowMode;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Result, Role};

use super::check_context::{MysqlCheckContext, column_text};
use crate::catalog::local_times::{
    IS_UTC_QUERY, can_rebuild_indexes, indexes_local_times, is_local, stores_local_times,
};

pub(super) async fn check_time_zone(ctx: &mut MysqlCheckContext<'_>) -> Result<Check> {
    let zone = ctx.variable("time_zone").await?;
    let system = ctx.variable("system_time_zone").await?;
    let found = format!(
        "the global time_zone is {zone} (system time zone: {system}); Sterna's sessions use UTC"
    );
    let request = ctx.request;
    let other = request.other.as_ref().map(|facts| facts.engine);
    let is_affected = |table: &&TableSchema| match request.role {
        Role::Target => {
            let has_wrong_index = indexes_local_times(table) && !can_rebuild_indexes(&request.spec);
            other == Some(Engine::Mysql) && (has_wrong_index || stores_local_times(table))
        }
        // Reverse replication writes to the source.
        Role::Source if other == Some(Engine::Mysql) => {
            request.spec.follow == FollowMode::Live
                && request.spec.loads_live_database()
                && (indexes_local_times(table) || stores_local_times(table))
        }
        // Another engine receives the values of virtual columns.
        Role::Source => {
            other.is_some()
                && table
                    .columns
                    .iter()
                    .any(|column| is_local(table, column, false))
        }
    };
    let names = Vec::from_iter(
        request
            .tables
            .iter()
            .filter(is_affected)
            .map(TableSchema::full_name),
    );
    if names.is_empty() || column_text(&ctx.query_row(IS_UTC_QUERY).await?, 0) == "1" {
        return Ok(ctx.passed("time-zone", found));
    }
    let is_repair = request.spec.repair().is_some() && request.writes();
    if is_repair && request.role == Role::Target {
        return Ok(refuse_repair(ctx, &names));
    }
    let fix = match other {
        Some(Engine::Mysql) => {
            "run ALTER TABLE ... FORCE, ALGORITHM = COPY on the target before applications use it, \
             and on the source after a failback"
        }
        _ => "compute the virtual columns again on the target",
    };
    let items = names.iter().map(|name| {
        let note = format!(
            "generated columns, indexes or constraints of table {name} depend on the time zone, and \
             would be evaluated in UTC: after the job, {fix}"
        );
        Item::omitted("time zone of", name, Reason::Unsupported, Consequence::Results)
            .with_parent(name)
            .with_note(note)
    });
    let found = format!(
        "{found}, also for expressions of {}",
        format_name_list(&names)
    );
    Ok(ctx
        .warning("time-zone", Code::CheckFound, found)
        .means("computed values differ, searches miss rows, and constraints may reject valid rows")
        .fix(format!("-- after the job, {fix}"))
        .with_items(items))
}

/// A repair accepts no omissions, and rebuilds no table.
fn refuse_repair(ctx: &MysqlCheckContext<'_>, tables: &[String]) -> Check {
    let found = format!(
        "expressions of {} depend on the time zone, and Sterna's sessions use UTC",
        format_name_list(tables)
    );
    ctx.failed("time-zone", Code::CheckFound, found)
        .means("repaired rows would get wrong index entries or computed values")
        .fix("-- copy these tables again with `sterna clone -t`, and exclude them from the repair plan")
}
