//! Tests the planned DDL on the target before the job creates anything.
//!
//! Engines and server versions differ in the definitions that they accept, and only the target
//! server can say which it rejects.

use common::base::error_code::Code;
use common::plan::build_plan;
use common::plan::naming::shell_word;
use common::plan::preflight_result::{Check, CheckScope};
use common::schema::{Catalog, EndpointFacts, SchemaObject, TableSchema};
use common::spec::job::{self, JobSpec};
use connector_base::shared::preflight::check_result_builders::{
    check_not_run, format_name_list, with_fixes,
};
use connector_base::{Connector, RejectedDefinition};

const NAME: &str = "definitions";
const CHANGE_SOURCE: &str =
    "-- change these definitions on the source so that the target accepts them";
/// Replaces [`CHANGE_SOURCE`] in a restore. An existing object that differs from the backup's is
/// refused unless it is excluded.
const REPLACE_ON_TARGET: &str = "-- a backup cannot be changed: if a function or another object \
    causes the error, create a corrected version on the target, with the schemas and extensions \
    that it needs, and exclude the backup's version, as in -x 'function NAME(*)'; `sterna plan \
    --ddl` with the following exclusions prints the backup's other definitions";

/// Returns whether the DDL must be tested: the job creates tables on a different engine, flavor or
/// version, or excludes some of the source's `objects`, on which others may depend.
pub(crate) fn is_required(
    spec: &JobSpec,
    (from, to): (&EndpointFacts, &EndpointFacts),
    objects: &[SchemaObject],
) -> bool {
    let excludes = objects
        .iter()
        .any(|object| spec.excluding(object).is_some());
    creates_tables(spec, to) && (from.engine != to.engine || from.version != to.version || excludes)
}

/// Returns whether the DDL must be tested because some of `tables` are loaded in another storage engine.
fn changes_storage_engine<'a>(
    spec: &JobSpec,
    to: &EndpointFacts,
    mut tables: impl Iterator<Item = &'a TableSchema>,
) -> bool {
    creates_tables(spec, to) && tables.any(|table| table.non_transactional)
}

fn creates_tables(spec: &JobSpec, to: &EndpointFacts) -> bool {
    spec.is_users_copy() && spec.makes_tables() && to.archive.is_none()
}

/// Tests the planned DDL on the target. Returns `None` if no test is needed or possible, or if
/// planning fails, which is reported elsewhere.
pub(crate) async fn check(
    target: &dyn Connector,
    spec: &JobSpec,
    catalog: &Catalog,
) -> Option<Check> {
    let tables = catalog.tables.iter().map(|table| &table.schema);
    if !changes_storage_engine(spec, &catalog.target, tables)
        && !is_required(spec, (&catalog.source, &catalog.target), &catalog.objects)
    {
        return None;
    }
    let mut plan = build_plan(catalog.clone(), &spec.accepting_all(), 0, 1).ok()?;
    if spec.grants {
        // Policies refer to roles that the job has not created yet.
        plan.objects.retain(|object| object.kind != "policy");
    }
    let dry_run = match target.writable().ok()?.schema().rehearse(&plan).await {
        Ok(dry_run) => dry_run?,
        Err(error) => return Some(check_not_run(NAME, CheckScope::Target, error)),
    };
    let (from, to) = (&plan.source, &plan.target);
    if dry_run.refused.is_empty() {
        let found = match dry_run.untried {
            None => format!("{to} accepted all definitions from {from} in a DDL dry run"),
            Some(why) => format!(
                "{to} accepted the definitions that were tested, but not all could be tested: \
                 {why}"
            ),
        };
        return Some(Check::passed(NAME, CheckScope::Target, found));
    }
    let found = Vec::from_iter(dry_run.refused.iter().map(|rejected| rejected.what.clone()));
    let check = Check::failed(
        NAME,
        CheckScope::Target,
        Code::CheckFound,
        format_name_list(&found),
    );
    let check = check.means(format!("{to} rejects these definitions from {from}"));
    let fixes = rejection_remedies(spec, &dry_run.refused);
    Some(with_fixes(check, fixes))
}

fn rejection_remedies(spec: &JobSpec, refused: &[RejectedDefinition]) -> Vec<String> {
    let (mut fixes, mut left_out) = (Vec::new(), Vec::new());
    for one in refused {
        push_unique(
            &mut left_out,
            format!("-x {}", shell_word(&job::exact_pattern(&one.name))),
        );
        for fix in &one.fixes {
            push_unique(&mut fixes, format!("-- {fix}"));
        }
    }
    let correction = if spec.source.is_archive() {
        REPLACE_ON_TARGET
    } else {
        CHANGE_SOURCE
    };
    fixes.push(correction.to_owned());
    fixes.push(format!(
        "-- or exclude these objects and create them on the target manually: {}",
        left_out.join(" ")
    ));
    fixes
}

fn push_unique(all: &mut Vec<String>, one: String) {
    if !all.contains(&one) {
        all.push(one);
    }
}
