//! The checks of a group that moves a whole server.

use common::base::error_code::Code;
use common::cutover::Side;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableSchema;
use common::spec::group::{DatabaseSelection, GroupMember};
use common::spec::job::JobSpec;
use connector_base::Result;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};

use crate::connector;
use crate::databases::{self, NewDatabase};

/// Checks that a missing target database can be created.
pub(super) async fn check_creation(spec: &JobSpec, secrets: &Secrets) -> Option<Check> {
    let (name, end) = ("create-database", CheckScope::Target);
    if !databases::is_missing(spec, secrets).await.ok()? {
        return None;
    }
    let found = "the missing databases can be created; their definitions and grants are tried then";
    Some(match NewDatabase::prepare(spec, secrets).await {
        Ok(_) => Check::passed(name, end, found),
        Err(error) => {
            check_not_run(name, end, error).means("the job cannot start without this database")
        }
    })
}

/// Checks that the account sees all databases, and that each rule and include pattern applies to one.
pub(super) async fn check_selection(
    spec: &JobSpec,
    member: &GroupMember,
    selection: &DatabaseSelection,
    secrets: &Secrets,
) -> Result<Vec<Check>> {
    let (source, end, mut checks) = (
        connector::open(&spec.source, secrets)?,
        CheckScope::Source,
        Vec::new(),
    );
    if selection.literal_names().is_none()
        && let Some(grant) = source.database_server()?.listing_grant().await?
    {
        let found = "the account sees only the databases in which it has privileges";
        let check = Check::warning("databases", end, Code::NotVisible, found);
        checks.push(check.means("any other database is left behind").fix(grant));
    }
    if !spec.moves_database_of_server() {
        return Ok(checks);
    }
    let mut unmatched = spec.clone();
    for database in &member.members {
        if unmatched.include.is_empty() && unmatched.rules.is_empty() {
            break;
        }
        let source = connector::open(&spec.source.with_database(database), secrets)?;
        let names = Vec::from_iter(
            source
                .source_tables(spec)
                .await?
                .iter()
                .map(TableSchema::full_name),
        );
        unmatched.include = unmatched
            .select(&Vec::from_iter(names.iter().map(String::as_str)))
            .1;
        unmatched.rules.retain(|rule| !names.contains(&rule.table));
    }
    let mut names = unmatched.include;
    names.extend(unmatched.rules.into_iter().map(|rule| rule.table));
    if !names.is_empty() {
        let found = format!(
            "no table of any database matches {}",
            format_name_list(&names)
        );
        let check = Check::failed("table-patterns", end, Code::NoTableMatches, found);
        checks.push(
            check
                .means("these rules or include patterns have no effect")
                .fix("-- correct or remove them"),
        );
    }
    Ok(checks)
}

/// Fails if the `active` side has a selected database that is not in the group. `unrelated` are
/// those that the target had from the start.
pub(crate) async fn check_new_databases(
    spec: &JobSpec,
    (member, selection): (&GroupMember, &DatabaseSelection),
    (active, has_switched): (Side, bool),
    unrelated: &[String],
    secrets: &Secrets,
) -> Result<Option<Check>> {
    let (old, new, unrelated) = match active {
        Side::Source => (&spec.source, &spec.target, &[][..]),
        Side::Target => (&spec.target, &spec.source, unrelated),
    };
    let mut names = databases::list(old, selection, secrets).await?;
    names.retain(|name| !member.members.contains(name) && !unrelated.contains(name));
    if names.is_empty() {
        return Ok(None);
    }
    let (name, end) = ("new-databases", active.end());
    let found = format!(
        "these databases are not part of the group: {}",
        format_name_list(&names)
    );
    let failed = Check::failed(name, end, Code::CutoverRefused, found.clone()).means(format!(
        "they would remain on the {active} while the others move"
    ));
    if !has_switched {
        return Ok(Some(
            failed
                .fix("-- to add them, stop `sterna clone` and run it again, or run `sterna apply` again")
                .fix("-- or leave them behind, by adding --exclude-database (`databases.exclude`)"),
        ));
    }
    // The members are fixed after the first cutover.
    let moved = databases::list(new, selection, secrets).await?;
    Ok(Some(if names.iter().all(|name| moved.contains(name)) {
        Check::warning(name, end, Code::CheckFound, found)
            .means("both servers have them, but the group neither replicates nor blocks them")
    } else {
        failed.fix(format!(
            "-- copy them to the {} with a separate job, or drop them",
            active.other()
        ))
    }))
}
