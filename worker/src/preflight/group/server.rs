//! The checks of a group that moves a whole server.

use common::base::error_code::Code;
use common::base::glob_pattern::is_literal;
use common::cutover::Side;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::TableSchema;
use common::spec::group::{DatabaseSelection, GroupMember};
use common::spec::job::{FollowMode, JobSpec};
use connector_base::Result;
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};

use crate::connector;
use crate::databases::{self, NewDatabase};
use crate::task::inspect::table_selection::is_new_migration;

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

/// Warns that each database with a job of its own adds to the write downtime of all.
pub(super) fn check_downtime(spec: &JobSpec, member: &GroupMember) -> Option<Check> {
    let count = member.members.len();
    if spec.follow != FollowMode::Live || !spec.moves_database_of_server() || count < 2 {
        return None;
    }
    let found = format!("{count} databases switch together, each with its own sessions");
    Some(
        Check::warning("group-downtime", CheckScope::Both, Code::CheckFound, found)
            .means("the write downtime of a cutover or failback grows with the number of databases")
            .fix("-- measure it on staging servers: sterna drill run live-baseline SOURCE TARGET --databases N")
            .fix("-- to shorten it, move independent databases in separate groups, with --database (`databases.include`)")
            .fix("-- to allow a longer one, raise `cutover.max_write_stop`"),
    )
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
    if member.is_primary()
        && selection.literal_names().is_none()
        && let Some(grant) = source.database_server()?.listing_grant().await?
    {
        let found = "the account sees only the databases in which it has privileges";
        let check = Check::warning("databases", end, Code::NotVisible, found);
        checks.push(check.means("any other database is left behind").fix(grant));
    }
    if !spec.moves_database_of_server() {
        return Ok(checks);
    }
    let mut unmatched = Box::pin(find_unmatched(spec, member, secrets)).await?;
    let mut names = unmatched.include;
    if is_new_migration(spec) {
        names.extend(
            unmatched
                .exclude
                .extract_if(.., |pattern| is_literal(pattern)),
        );
    }
    if !unmatched.exclude.is_empty() {
        let found = format!(
            "no table of any database matches {}",
            format_name_list(&unmatched.exclude)
        );
        let check = Check::warning("exclude-patterns", end, Code::NoTableMatches, found);
        checks.push(check.means("these exclude patterns have no effect"));
    }
    names.extend(unmatched.rules.into_iter().map(|rule| rule.table));
    if !names.is_empty() {
        let found = format!(
            "no table of any database matches {}",
            format_name_list(&names)
        );
        let check = Check::failed("table-patterns", end, Code::NoTableMatches, found);
        checks.push(
            check
                .means("these rules or patterns have no effect")
                .fix("-- correct or remove them"),
        );
    }
    Ok(checks)
}

/// Returns the job with only the rules and table patterns that match in no database. Every member
/// checks the rules, because a misspelled one would let it copy a table unmasked.
async fn find_unmatched(
    spec: &JobSpec,
    member: &GroupMember,
    secrets: &Secrets,
) -> Result<JobSpec> {
    let mut unmatched = spec.clone();
    unmatched.include.retain(|_| member.is_primary());
    // A space marks the pattern of an object.
    unmatched
        .exclude
        .retain(|pattern| member.is_primary() && !pattern.contains(' '));
    let (earlier, from_own) = member
        .members
        .split_at(member.index.min(member.members.len()));
    for database in from_own.iter().chain(earlier) {
        if unmatched.include.is_empty()
            && unmatched.exclude.is_empty()
            && unmatched.rules.is_empty()
        {
            break;
        }
        let source = connector::open(&spec.source.with_database(database), secrets)?;
        let tables = source.source_tables(spec).await?;
        let owned = Vec::from_iter(tables.iter().map(TableSchema::full_name));
        let names = Vec::from_iter(owned.iter().map(String::as_str));
        unmatched.include = unmatched.select(&names).1;
        unmatched.exclude = unmatched.idle_excludes(&names);
        unmatched.rules.retain(|rule| !owned.contains(&rule.table));
    }
    Ok(unmatched)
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
