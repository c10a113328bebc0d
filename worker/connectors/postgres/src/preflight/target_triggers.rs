//! Checks for target triggers that would fire on the job's writes or DDL. Sessions disable ordinary
//! triggers with `session_replication_role` if the role is allowed to; these checks find the
//! triggers that would still fire.

use common::base::error_code::Code;
use common::plan::preflight_result::Check;
use common::schema::ported_object::ON_UPDATE_TRIGGER_PREFIX;
use common::spec::job::FollowMode;
use connector_base::Result;
use connector_base::api::write_block::BLOCK_TRIGGER_PREFIX;
use connector_base::shared::preflight::check_result_builders::{format_name_list, with_fixes};

use super::check_context::PostgresChecker;
use crate::catalog::table_queries::partition_tree_sql;
use crate::connection::quote::ident;
use crate::connection::version::Feature;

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
pub(crate) async fn check_replication_role(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "replication-role";
    if !checker.request.writes() {
        return Ok(checker.passed(name, "the job does not write to the target"));
    }
    let tried = checker
        .session
        .run("SET session_replication_role = replica")
        .await;
    let failed = match tried {
        Ok(_) => {
            checker
                .session
                .run("SET session_replication_role = origin")
                .await?;
            let found = "session_replication_role can be set, so triggers are disabled while the job \
                 writes rows";
            return Ok(checker.passed(name, found));
        }
        Err(failed) => failed,
    };
    if failed.error.failure.code != Code::Privileges {
        return Err(failed.into());
    }
    let user = ident(&checker.host.options.user);
    let fix = if checker.session.server.has(Feature::ParameterPrivileges) {
        format!("GRANT SET ON PARAMETER session_replication_role TO {user}")
    } else {
        format!("ALTER ROLE {user} SUPERUSER")
    };
    let found = format!("role {user} lacks the privilege to set session_replication_role");
    if checker.request.fills()
        && let Some(firing) =
            find_triggers(checker, "g.tgenabled <> 'D' AND NOT g.tgisinternal").await?
    {
        let found = format!(
            "{found}, so {} would fire for the rows that the job writes",
            firing.describe()
        );
        return Ok(checker
            .failed(name, Code::Privileges, found)
            .means(TRIGGER_CONSEQUENCE)
            .fix(fix));
    }
    if let Some(keys) = find_acting_keys(checker).await? {
        let found = format!(
            "{found}, so {} would act on the rows that the job writes",
            keys.describe()
        );
        return Ok(checker
            .failed(name, Code::Privileges, found)
            .means("tables are written in any order, so a row can arrive before its parent")
            .fix(fix)
            .fix(
                "-- or drop these keys for the job's duration, or let the job create the tables",
            ));
    }
    Ok(checker
        .warning(name, Code::Privileges, found)
        .means(
            "with CDC, foreign keys and triggers are created only at cutover or completion, and a \
             later failback needs --no-reverse",
        )
        .fix(fix))
}

/// Returns the existing foreign keys that a migration cannot satisfy: those between two of its tables
/// or, with CDC, all from and to them.
async fn find_acting_keys(checker: &mut PostgresChecker<'_>) -> Result<Option<FiringTriggers>> {
    let spec = &checker.request.spec;
    let applies = spec.moves_rows() && !spec.makes_tables() && !spec.is_reload();
    let Some(list) = checker.table_names_array().filter(|_| applies) else {
        return Ok(None);
    };
    // A plain copy uses snapshot mode instead.
    let may_replay = !matches!(spec.follow, FollowMode::Auto | FollowMode::Off);
    let link = if may_replay {
        "OR"
    } else {
        "AND conrelid <> confrelid AND"
    };
    let sql = format!(
        "WITH own AS (SELECT to_regclass(n)::oid FROM unnest({list}) n) SELECT format('foreign key \
         %I of %s', conname, conrelid::regclass) FROM pg_catalog.pg_constraint WHERE contype = 'f' \
         AND (conrelid IN (TABLE own) {link} confrelid IN (TABLE own)) ORDER BY 1"
    );
    let rows = checker.query_rows(&sql).await?;
    Ok((!rows.is_empty()).then_some(FiringTriggers(rows)))
}

/// Checks for table triggers that sessions cannot disable, and for event triggers that would fire
/// on the job's DDL.
pub(super) async fn check_triggers(checker: &mut PostgresChecker<'_>) -> Result<Check> {
    let name = "triggers";
    if !checker.request.writes() {
        return Ok(checker.passed(name, "no triggers fire on the job's statements"));
    }
    // ENABLE ALWAYS and ENABLE REPLICA triggers fire even under
    // `session_replication_role = replica`.
    let always = "g.tgenabled IN ('A', 'R') AND NOT g.tgisinternal";
    // Deferrable constraints are enforced by triggers, so all triggers of such a table stay enabled
    // during the copy.
    let with_deferrable = "g.tgenabled = 'O' AND NOT g.tgisinternal AND EXISTS (SELECT FROM pg_constraint k \
                  WHERE k.conrelid = g.tgrelid AND k.condeferrable AND k.contype IN ('p', 'u', 'x'))";
    let copies = checker.request.spec.moves_rows() && !checker.request.spec.has_rows();
    let row_triggers = match (checker.request.replaces(), copies) {
        (true, _) => None,
        (false, true) => {
            find_triggers(checker, &format!("({always}) OR ({with_deferrable})")).await?
        }
        (false, false) => find_triggers(checker, always).await?,
    };
    if let Some(firing) = row_triggers {
        let found = format!(
            "{} would fire for the rows that the job writes",
            firing.describe()
        );
        let check = if checker.request.fills() {
            checker.failed(name, Code::CheckFound, found)
        } else {
            checker.warning(name, Code::CheckFound, found)
        };
        return Ok(with_fixes(
            check.means(TRIGGER_CONSEQUENCE),
            firing.column(1),
        ));
    }
    let sql = "SELECT format('%I on %s', evtname, evtevent), format('ALTER EVENT TRIGGER %I \
               DISABLE', evtname) FROM pg_catalog.pg_event_trigger t WHERE evtenabled IN ('O', 'A') \
               AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend e WHERE e.objid = t.oid AND \
               e.classid = 'pg_event_trigger'::regclass AND e.deptype = 'e')";
    let events = FiringTriggers(checker.query_rows(sql).await?);
    if events.0.is_empty() {
        return Ok(checker.passed(name, "no triggers fire on the job's statements"));
    }
    let check = checker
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
    checker: &mut PostgresChecker<'_>,
    condition: &str,
) -> Result<Option<FiringTriggers>> {
    let Some(list) = checker.table_names_array() else {
        return Ok(None);
    };
    let tree = partition_tree_sql("to_regclass(n)");
    let sql = format!(
        "SELECT format('trigger %I of %s', g.tgname, g.tgrelid::regclass), CASE WHEN g.tgenabled = \
         'O' THEN format('ALTER TABLE %s DISABLE TRIGGER %I; -- enable the trigger again after the job', \
         g.tgrelid::regclass, g.tgname) ELSE \
         format('ALTER TABLE %s ENABLE TRIGGER %I', g.tgrelid::regclass, g.tgname) END FROM \
         pg_catalog.pg_trigger g WHERE ({condition}) AND g.tgname !~ '^({BLOCK_TRIGGER_PREFIX}|{ON_UPDATE_TRIGGER_PREFIX})' AND g.tgparentid = 0 AND g.tgrelid IN (SELECT \
         to_regclass(n) FROM unnest({list}) n UNION SELECT p.relid::regclass FROM unnest({list}) n, \
         {tree} p) ORDER BY 1"
    );
    let rows = checker.query_rows(&sql).await?;
    Ok((!rows.is_empty()).then_some(FiringTriggers(rows)))
}
