//! Checks for target triggers that would fire on the job's writes or DDL. Sessions disable ordinary
//! triggers with `session_replication_role` if the role is allowed to; these checks find the
//! triggers that would still fire.

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use connector_base::Result;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;
use connector_base::shared::preflight::check_results::{format_name_list, with_fixes};

use super::check_context::PostgresChecker;
use crate::connection::quote::ident;

const TRIGGER_CONSEQUENCE: &str = "copied rows already include the effects of the source's triggers, so target triggers \
     would apply those effects twice";

/// Triggers that would fire, each as a description and the statement that prevents it from firing.
struct FiringTriggers(Vec<Vec<String>>);

impl FiringTriggers {
    fn describe(&self) -> String {
        let names: Vec<String> = self.column(0).collect();
        format_name_list(&names)
    }

    fn column(&self, at: usize) -> impl Iterator<Item = String> {
        self.0
            .iter()
            .map(move |row| row.get(at).cloned().unwrap_or_default())
    }
}

/// Checks whether the user can set `session_replication_role`, and if not, which triggers would
/// fire on written rows.
pub async fn check_replication_role(ask: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "replication-role";
    if !ask.request.writes() {
        return Ok(ask.passed(name, "the job does not write to the target"));
    }
    let tried = ask
        .session
        .run("SET session_replication_role = replica")
        .await;
    let failed = match tried {
        Ok(_) => {
            ask.session
                .run("SET session_replication_role = origin")
                .await?;
            let found = "session_replication_role can be set, so triggers are disabled while the job \
                 writes rows";
            return Ok(ask.passed(name, found));
        }
        Err(failed) => failed,
    };
    if failed.error.failure.code != Code::Privileges {
        return Err(failed.into());
    }
    let user = ident(&ask.host.options.user);
    let fix = if ask.session.server.version_num >= 150_000 {
        format!("GRANT SET ON PARAMETER session_replication_role TO {user}")
    } else {
        format!("ALTER ROLE {user} SUPERUSER")
    };
    let found = format!("role {user} lacks the privilege to set session_replication_role");
    if ask.request.fills()
        && let Some(acting) =
            find_triggers(ask, "g.tgenabled <> 'D' AND NOT g.tgisinternal").await?
    {
        let found = format!(
            "{found}, so {} would fire for the rows that the job writes",
            acting.describe()
        );
        return Ok(ask
            .failed(name, Code::Privileges, found)
            .means(TRIGGER_CONSEQUENCE)
            .fix(fix));
    }
    Ok(ask
        .warning(name, Code::Privileges, found)
        .means(
            "triggers and foreign keys of existing target tables stay active while the job \
             writes rows; CDC fails if a table has either",
        )
        .fix(fix))
}

/// Checks for table triggers that sessions cannot disable, and for event triggers that would fire
/// on the job's DDL.
pub async fn check_triggers(ask: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "triggers";
    if !ask.request.writes() {
        return Ok(ask.passed(name, "no triggers fire on the job's statements"));
    }
    // ENABLE ALWAYS and ENABLE REPLICA triggers fire even under
    // `session_replication_role = replica`.
    let always = "g.tgenabled IN ('A', 'R') AND NOT g.tgisinternal";
    // Deferrable constraints are enforced by triggers, so all triggers of such a table stay enabled
    // during the copy.
    let beside = "g.tgenabled = 'O' AND NOT g.tgisinternal AND EXISTS (SELECT FROM pg_constraint k \
                  WHERE k.conrelid = g.tgrelid AND k.condeferrable AND k.contype IN ('p', 'u', 'x'))";
    let copies = ask.request.spec.purpose.is_migration() && !ask.request.spec.has_rows();
    let of_rows = match (ask.request.replaces(), copies) {
        (true, _) => None,
        (false, true) => find_triggers(ask, &format!("({always}) OR ({beside})")).await?,
        (false, false) => find_triggers(ask, always).await?,
    };
    if let Some(acting) = of_rows {
        let found = format!(
            "{} would fire for the rows that the job writes",
            acting.describe()
        );
        let check = if ask.request.fills() {
            ask.failed(name, Code::CheckFound, found)
        } else {
            ask.warning(name, Code::CheckFound, found)
        };
        return Ok(with_fixes(
            check.means(TRIGGER_CONSEQUENCE),
            acting.column(1),
        ));
    }
    let sql = "SELECT format('%I on %s', evtname, evtevent), format('ALTER EVENT TRIGGER %I \
               DISABLE', evtname) FROM pg_catalog.pg_event_trigger t WHERE evtenabled IN ('O', 'A') \
               AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend e WHERE e.objid = t.oid AND \
               e.classid = 'pg_event_trigger'::regclass AND e.deptype = 'e')";
    let events = FiringTriggers(ask.query_rows(sql).await?);
    if events.0.is_empty() {
        return Ok(ask.passed(name, "no triggers fire on the job's statements"));
    }
    let check = ask
        .warning(name, Code::CheckFound, events.describe())
        .means(
            "event triggers fire for every table that the job creates, and can reject or alter \
         the table",
        );
    Ok(with_fixes(check, events.column(1)))
}

/// Returns the triggers that meet `condition` on the job's existing tables and their partitions. A
/// trigger inherited from a partitioned table is listed only for that table.
async fn find_triggers(
    ask: &mut PostgresChecker<'_>,
    condition: &str,
) -> Result<Option<FiringTriggers>> {
    let Some(list) = ask.table_names_array() else {
        return Ok(None);
    };
    let sql = format!(
        "SELECT format('trigger %I of %s', g.tgname, g.tgrelid::regclass), CASE WHEN g.tgenabled = \
         'O' THEN format('ALTER TABLE %s DISABLE TRIGGER %I; -- enable the trigger again after the job', \
         g.tgrelid::regclass, g.tgname) ELSE \
         format('ALTER TABLE %s ENABLE TRIGGER %I', g.tgrelid::regclass, g.tgname) END FROM \
         pg_catalog.pg_trigger g WHERE ({condition}) AND g.tgname !~ '^{BLOCK_TRIGGER_PREFIX}' AND g.tgparentid = 0 AND g.tgrelid IN (SELECT \
         to_regclass(n) FROM unnest({list}) n UNION SELECT p.relid FROM unnest({list}) n, \
         pg_partition_tree(to_regclass(n)) p) ORDER BY 1"
    );
    let rows = ask.query_rows(&sql).await?;
    Ok((!rows.is_empty()).then_some(FiringTriggers(rows)))
}
