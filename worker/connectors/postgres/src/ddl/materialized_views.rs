//! Refreshes the existing materialized views that read a job's tables, each after those that it reads.

use std::time::{Duration, Instant};

use common::base::limits;
use common::schema::TableRef;
use common::schema::inventory::{Item, Reason};
use connector_base::api::object_editor::ViewRefresh;
use connector_base::{RejectedDefinition, Result};
use serde::Deserialize;

use super::sql_builder::{qualified_name, text_array};
use crate::catalog::table_queries::{not_in_extension, query_as};
use crate::connection::session::{PgEndpoint, PgPurpose, PgSession};

/// Bounds the search, because views can be defined in a cycle.
const VIEW_DEPTH_MAX: u32 = 100;

/// Gives the views' queries the settings of an ordinary session.
const APPLICATION_SETTINGS: &str = "RESET TimeZone; \
    SELECT set_config(name, setting || ', ' || reset_val, false) FROM pg_settings WHERE name = 'search_path' AND \
    reset_val <> ''; RESET row_security; RESET lc_monetary";

#[derive(Deserialize)]
struct MaterializedView {
    /// The name, quoted for SQL.
    name: String,
    is_populated: bool,
    /// Whether an index allows `CONCURRENTLY`.
    has_key: bool,
    /// Whether the view may serve another application: it reads other tables, or none that is known.
    is_shared: bool,
    /// The names of the materialized views that this one reads, directly or not.
    inputs: Vec<String>,
}

/// The catalog does not record what a function reads, so a view in the schema of a table counts as
/// reading it if the view calls a user-defined function. Such views come last.
fn views_query(tables: &str) -> String {
    let calls_function = format!(
        "EXISTS (SELECT FROM pg_rewrite r JOIN pg_depend f ON f.classid = 'pg_rewrite'::regclass AND f.objid = \
         r.oid WHERE r.ev_class = c.oid AND f.refclassid = 'pg_proc'::regclass AND f.refobjid >= 16384 AND {})",
        not_in_extension("pg_proc", "f.refobjid")
    );
    format!(
        "WITH RECURSIVE t AS MATERIALIZED (SELECT c.oid, c.relnamespace FROM unnest({tables}) name JOIN pg_class c \
         ON c.oid = to_regclass(name)), \
         reads(view, oid, depth) AS (SELECT oid, oid, 0 FROM pg_class WHERE relkind = 'm' UNION \
         SELECT reads.view, e.oid, reads.depth + 1 FROM reads, LATERAL (SELECT d.refobjid FROM pg_rewrite r JOIN \
         pg_depend d ON d.classid = 'pg_rewrite'::regclass AND d.objid = r.oid WHERE r.ev_class = reads.oid AND \
         r.ev_type = '1' AND d.refclassid = 'pg_class'::regclass AND d.refobjid <> reads.oid \
         UNION SELECT inhrelid FROM pg_inherits WHERE inhparent = reads.oid) e(oid) \
         WHERE reads.depth < {VIEW_DEPTH_MAX}), \
         loaded(oid) AS (SELECT oid FROM t UNION SELECT inhrelid FROM loaded JOIN pg_inherits ON inhparent = loaded.oid) \
         SELECT v.oid::regclass::text AS name, v.relispopulated AS is_populated, EXISTS (SELECT FROM pg_index WHERE \
         indrelid = v.oid AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL) AS has_key, \
         bool_and(c.oid IN (TABLE loaded)) FILTER (WHERE c.relkind IN ('r', 'f')) IS NOT TRUE AS is_shared, \
         coalesce(array_agg(c.oid::regclass::text) FILTER (WHERE c.relkind = 'm' AND c.oid <> v.oid), '{{}}') AS inputs \
         FROM reads JOIN pg_class v ON v.oid = reads.view JOIN pg_class c ON c.oid = reads.oid \
         GROUP BY v.oid, v.relispopulated HAVING bool_or(c.oid IN (TABLE loaded) OR (c.relnamespace IN \
         (SELECT relnamespace FROM t) AND {calls_function})) ORDER BY bool_or({calls_function}), max(reads.depth), v.oid"
    )
}

/// Returns the views to refresh, in order.
async fn find_views(host: &PgEndpoint, request: &ViewRefresh) -> Result<Vec<MaterializedView>> {
    let mut session = host.open(request.role, PgPurpose::Ddl).await?;
    let any = "SELECT 1::text FROM pg_class WHERE relkind = 'm' LIMIT 1";
    if session.scalar(any).await?.is_none() {
        return Ok(Vec::new());
    }
    let name = |table: &TableRef| qualified_name(table, &host.schema);
    let tables = text_array(&Vec::from_iter(request.tables.iter().map(name)));
    let mut views: Vec<MaterializedView> = query_as(&mut session, &views_query(&tables)).await?;
    let is_due = |view: &MaterializedView| {
        !request.migrated.contains(&view.name) && (view.is_populated || request.populates)
    };
    // The task that refreshes the migrated views may not have run yet.
    let due = views.iter().filter(|view| is_due(view));
    let inputs = Vec::from_iter(due.flat_map(|view| view.inputs.clone()));
    views.retain(|view| is_due(view) || inputs.contains(&view.name));
    Ok(views)
}

/// Implements `ServerObjects::refresh_views`.
pub(crate) async fn refresh(host: &PgEndpoint, request: &ViewRefresh) -> Result<Vec<Item>> {
    let (views, mut outdated) = (find_views(host, request).await?, Vec::<Item>::new());
    if views.is_empty() {
        return Ok(outdated);
    }
    let mut session = host.open_new(request.role, PgPurpose::Ddl).await?;
    session.run(APPLICATION_SETTINGS).await?;
    let deadline = Instant::now() + Duration::from_millis(request.budget_ms);
    for view in &views {
        request.lease.still_ours().await?;
        let input = outdated
            .iter()
            .find(|item| view.inputs.contains(&item.name));
        let obstacle = match input {
            Some(input) => Some((
                Reason::MissingDependency,
                format!("it reads {}", input.name),
            )),
            None => refresh_view(&mut session, view, request.is_in_use, deadline).await?,
        };
        if let Some((reason, why)) = obstacle {
            let name = &view.name;
            let note = format!(
                "materialized view {name} was not refreshed and may be outdated ({why}): run REFRESH MATERIALIZED VIEW {name} as its owner"
            );
            outdated.push(
                Item::omitted_definition("rows of materialized view", name, reason).with_note(note),
            );
        }
    }
    Ok(outdated)
}

/// Refreshes one view, or returns why that is impossible.
async fn refresh_view(
    session: &mut PgSession,
    view: &MaterializedView,
    is_in_use: bool,
    deadline: Instant,
) -> Result<Option<(Reason, String)>> {
    let mode = match (
        (is_in_use || view.is_shared) && view.is_populated,
        view.has_key,
    ) {
        (false, _) => "",
        (true, true) => "CONCURRENTLY ",
        (true, false) => {
            let why = "it has no unique index, so a refresh would block its readers";
            return Ok(Some((Reason::Unsupported, why.to_owned())));
        }
    };
    let left_ms = deadline
        .saturating_duration_since(Instant::now())
        .as_millis();
    if left_ms == 0 {
        return Ok(Some((
            Reason::Rejected,
            "earlier views took too long".to_owned(),
        )));
    }
    // Unlike the client's deadline, the server's leaves the session usable.
    session
        .run(&format!("SET statement_timeout = {}", left_ms.max(1_000)))
        .await?;
    let sql = format!("REFRESH MATERIALIZED VIEW {mode}{}", view.name);
    match session.run_within(&sql, limits::DDL_DEADLINE_MS).await {
        Ok(_) => Ok(None),
        Err(failed) if failed.is_fatal() => Err(failed.error),
        Err(failed) => {
            let rejected =
                RejectedDefinition::new(String::new(), "the refresh failed", failed.error);
            Ok(Some((Reason::Rejected, rejected.what)))
        }
    }
}
