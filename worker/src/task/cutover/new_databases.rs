//! Keeps a switch from leaving behind a database of a job whose schemas are databases. These steps
//! run in the replication job, whose source is the old side.

use std::collections::BTreeSet;

use common::base::error_code::{Code, Failure};
use common::base::id::TableNo;
use common::cdc::refresh_planned_objects::revises_objects;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::SchemaObject;
use common::schema::inventory::Item;
use common::schema::inventory::reconcile::names_item;
use common::spec::job::JobSpec;
use connector_base::shared::preflight::check_result_builders::format_name_list;
use connector_base::{Error, Result, Role};

use crate::connector;
use crate::runtime::work_unit_context::TaskContext;

/// Names the objects that only the old side has, if reverse replication does not mirror them.
pub(super) async fn check_objects(ctx: &TaskContext) -> Option<Check> {
    let spec = &ctx.job.spec;
    if spec.source.databases().is_none() || !spec.is_reverse() || spec.mirrors_schema() {
        return None;
    }
    let (code, found) = match find_missing_objects(ctx).await {
        Ok(names) if names.is_empty() => return None,
        Ok(names) => (
            Code::SchemaDrift,
            format!("only the active side has {}", format_name_list(&names)),
        ),
        Err(error) => (error.failure.code, error.failure.what),
    };
    let check = Check::warning("objects-left-behind", CheckScope::Both, code, found)
        .means("new views, routines and other objects are not replicated between these servers");
    Some(check.fix("-- create those that applications need on the inactive side"))
}

async fn find_missing_objects(ctx: &TaskContext) -> Result<Vec<String>> {
    // An inspection skips the objects of unselected and transformed tables.
    let spec = Box::new(JobSpec {
        include: Vec::new(),
        rules: Vec::new(),
        ..ctx.job.spec.clone()
    });
    let mut objects = ctx.source()?.inspect(Role::Source, &spec).await?.objects;
    let existing = ctx.target()?.inspect(Role::Source, &spec).await?.objects;
    let existing = BTreeSet::from_iter(existing.iter().map(SchemaObject::title));
    objects.retain(|object| {
        let is_created = object.kind == SchemaObject::DATABASE && spec.translates_schema();
        !is_created
            && !object.is_state()
            && spec.excluding(object).is_none()
            && !existing.contains(&object.title())
    });
    Ok(objects.iter().map(SchemaObject::title).collect())
}

/// While writes are blocked, accounts for the databases that the new side lacks. A job that migrates
/// objects fails, because only its next attempt can create their contents.
pub(super) async fn settle(ctx: &TaskContext) -> Result<()> {
    let (plan, spec) = (ctx.plan()?, &ctx.job.spec);
    let Some(selection) = spec.source.databases() else {
        return Ok(());
    };
    if !(spec.translates_schema() || plan.strategy.ports_objects || revises_objects(plan, spec)) {
        return Ok(());
    }
    let (source, target) = (ctx.source()?, ctx.target()?);
    let (old, new) = (source.database_server()?, target.database_server()?);
    let (mut missing, existing) = tokio::try_join!(old.list_databases(), new.list_databases())?;
    let names = &plan.target.engine.facts().names;
    let folded = |name: &String| names.folded_table(name, plan.target.folds_names);
    let existing = BTreeSet::from_iter(existing.iter().map(folded));
    missing.retain(|name| selection.selects(name) && !is_excluded(spec, name));
    if spec.translates_schema() {
        // CDC creates the database of a new table with the server's defaults.
        let implicit = databases_of_new_tables(ctx)?;
        missing.retain(|name| !existing.contains(name) || implicit.contains(name));
        for name in &missing {
            let database = connector::open(&spec.source.with_database(name), &ctx.shared.secrets)?;
            let locale = database.locale(spec).await?;
            ctx.lease_check().still_ours().await?;
            new.create_database(name, locale.as_ref()).await?;
        }
        return Ok(());
    }
    missing.retain(|name| !existing.contains(&folded(name)));
    if missing.is_empty() {
        return Ok(());
    }
    let what = format!(
        "these databases would be left behind: {}",
        format_name_list(&missing)
    );
    let failure = Failure::new(Code::SchemaDrift, what)
        .fix("if they were created during the switch, run the command again")
        .fix("otherwise give the accounts access to them, or create them on the inactive side");
    Err(Error::refused(failure))
}

fn is_excluded(spec: &JobSpec, database: &str) -> bool {
    let item = Item::migrated(SchemaObject::DATABASE, database);
    spec.excludes_database(database)
        || spec
            .exclude
            .iter()
            .any(|pattern| names_item(pattern, &item))
}

/// Returns the databases in which the job has created every table.
fn databases_of_new_tables(ctx: &TaskContext) -> Result<BTreeSet<String>> {
    let (plan, mut new, mut old) = (
        ctx.plan()?,
        BTreeSet::<String>::new(),
        BTreeSet::<String>::new(),
    );
    for (no, table) in (0u32..).map(TableNo).zip(&plan.tables) {
        if plan.has_created(&ctx.job.spec, no) {
            new.extend(table.source.schema.clone());
        } else {
            old.extend(table.source.schema.clone());
        }
    }
    Ok(&new - &old)
}
