//! Looks at both ends and changes nothing: the catalog of the chosen tables with their cuts, the
//! source's mark, and what stands in the job's way. Serves the task and [`crate::preview`].

mod choice;
mod cut;
mod there;

use std::collections::BTreeSet;

use common::change::FollowMode;
use common::check::Check;
use common::code::{Code, Failure};
use common::fault::Fault;
use common::job::{JobSpec, Purpose, TargetMode};
use common::mapping;
use common::naming;
use common::remedy::{Remedy, StepKind};
use common::schema::{
    Catalog, EndpointFacts, Engine, InspectedTable, LogFacts, SchemaObject, TableRef, TableSchema,
    There,
};
use common::task::TaskResult;

pub(crate) use self::choice::{chosen_of, cut_dangling_keys};
use self::cut::{sample, with};
use self::there::{called_there, refuse_absent};
use crate::checks;
use crate::connector::{Connector, Error, Inspection, Occupied, Result, Role, archive, listed};
use crate::faults;
use crate::task::shaped;
use crate::unit::TaskContext;

pub async fn run(ctx: &TaskContext, slots: u32) -> Result<TaskResult> {
    let (source, target) = (ctx.source()?, ctx.target()?);
    let spec = &ctx.job.spec;
    for rule in &spec.rules {
        // A salt that isn't there is better found before the first table is made.
        shaped::salts(rule, &ctx.shared.secrets)?;
    }
    let mut seen = look(&*source, &*target, spec).await?;
    if let Some(failure) = seen.in_the_way.take() {
        return Err(Error::refused(failure));
    }
    if spec.reverse.is_some() {
        source.followable()?.identify(&seen.tables).await?;
    }
    let checking = Box::pin(async {
        let checks = seen.checks(&*source, &*target, spec).await;
        checks::in_the_way(&checks).map_or_else(|| Ok(checks::notes(&checks)), Err)
    });
    let (notes, asked) = with(checking, Box::pin(seen.ask(&*source, spec, slots))).await?;
    seen.notes.extend(notes);
    let mut catalog = seen.into_catalog(asked);
    let rehearsed = Box::pin(checks::rehearsal::check(&*target, spec, &catalog)).await;
    if let Some(error) = checks::in_the_way(rehearsed.as_slice()) {
        return Err(error);
    }
    if let Some(backup) = catalog
        .target
        .archive
        .as_mut()
        .filter(|name| name.is_empty())
    {
        *backup = archive::name_for(&ctx.job.uid, spec).await;
    }
    ctx.pins.record(&mut catalog);
    Ok(TaskResult::Inspected(Box::new(catalog)))
}

/// Whether the source's log can be followed, and how its tables are cut.
struct Asked {
    log: Option<LogFacts>,
    tables: Vec<InspectedTable>,
    notes: Vec<String>,
}

/// Both ends, before anything is sampled.
pub struct Seen {
    at_source: Inspection,
    target: EndpointFacts,
    tables: Vec<TableSchema>,
    /// Notes for a source whose log has no cascades.
    cascaded: Vec<String>,
    /// All that the target has.
    at_target: Vec<TableRef>,
    notes: Vec<String>,
    /// Of the target, about how the job will go.
    pub target_notes: Vec<String>,
    there: Option<Box<There>>,
    /// Stops a job, not a plan: tables that are at the target already.
    pub in_the_way: Option<Failure>,
}

/// Asks both ends at once what they hold.
pub async fn look(source: &dyn Connector, target: &dyn Connector, spec: &JobSpec) -> Result<Seen> {
    let spec = &spec.known_ends();
    let at_source = async {
        let inspection = source.inspect(Role::Source, spec).await?;
        faults::point(Fault::InspectMidway).await?;
        Ok(inspection)
    };
    // Whoever only compares needs nothing that a target must have; a repair writes.
    let role = if only_reads(spec) {
        Role::Source
    } else {
        Role::Target
    };
    let inspecting = futures::future::join(at_source, target.inspect(role, spec));
    let (mut at_source, mut at_target) = match inspecting.await {
        (Ok(at_source), Ok(at_target)) => (at_source, at_target),
        (Err(first), Err(second)) => return Err(both(first, second)),
        (Err(error), _) | (_, Err(error)) => return Err(error),
    };
    at_target.facts = at_target.facts.after(&at_source.facts);
    let spec = &spec.reading(&at_source.facts);
    let mut notes = std::mem::take(&mut at_source.notes);
    let (from, to) = (at_source.facts.engine, at_target.facts.engine);
    let tables = naming::candidates(std::mem::take(&mut at_source.tables), from, to);
    notes.extend(choice::idle_excludes(spec, &tables, &at_source.objects));
    let others = choice::others(spec, from, &tables);
    let other_flavour = mapping::other_flavour(&at_source.facts, &at_target.facts);
    let carried = if from == to && !other_flavour {
        at_source.objects.len()
    } else {
        0
    };
    choice::refuse_parts(spec, from, to, &tables, &at_target.tables)?;
    let mut tables = choice::choose(spec, from, tables, carried)?;
    checks::kin::refuse(source, target, spec, &tables).await?;
    let cascaded = choice::cascaded_from_outside(&tables, &others);
    notes.extend(cut_dangling_keys(&mut tables, &others));
    let spec = &called_there(spec, &tables, &at_target.tables, from, to, &mut notes);
    let places = at_target.tables.iter().map(TableSchema::place).collect();
    let there = match (spec.purpose.is_migration(), only_reads(spec)) {
        (true, _) if from == to && !other_flavour && !was_changed(spec) => None,
        (true, _) => own_tables(target, spec, &tables, from, to, at_target.tables).await?,
        (false, true) => Some((at_target.tables, at_target.objects)),
        (false, false) => {
            let whole = target.inspect(Role::Source, spec).await?;
            Some((whole.tables, whole.objects))
        }
    };
    let there = there.map(|(tables, objects)| Box::new(There { tables, objects }));
    let in_the_way = in_the_way(target, spec, &tables, from, to).await?;
    Ok(Seen {
        at_source,
        target: at_target.facts,
        tables,
        cascaded,
        at_target: places,
        notes,
        target_notes: if spec.purpose.is_migration() {
            at_target.notes
        } else {
            Vec::new()
        },
        in_the_way,
        there,
    })
}

/// What `require-empty` refuses: tables that are there already, or aren't where rows are to go.
async fn in_the_way(
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    from: Engine,
    to: Engine,
) -> Result<Option<Failure>> {
    // Others are about what is at the target, or made beside it.
    let is_made = spec.purpose.is_migration() && spec.reload.is_none();
    if !is_made || (spec.target_mode != TargetMode::RequireEmpty && !spec.has_rows()) {
        return Ok(None);
    }
    let names: Vec<TableRef> = tables
        .iter()
        .map(|table| naming::target(spec, table, from, to))
        .collect();
    let occupied = target.writable()?.occupied(&names).await?;
    let names: Vec<String> = names.into_iter().map(|table| table.to_string()).collect();
    Ok(if spec.has_rows() {
        refuse_absent(&names, &occupied)
    } else {
        refuse_occupied(&names, &occupied)
    })
}

/// Whether the rules of a job had changed its tables before it was led back.
fn was_changed(spec: &JobSpec) -> bool {
    spec.reverse.is_some() && !spec.rules.is_empty()
}

/// The tables at the target that rows of unlike ones go to: their own types count.
async fn own_tables(
    target: &dyn Connector,
    spec: &JobSpec,
    tables: &[TableSchema],
    from: Engine,
    to: Engine,
    seen: Vec<TableSchema>,
) -> Result<Option<(Vec<TableSchema>, Vec<SchemaObject>)>> {
    let modes = [TargetMode::Append, TargetMode::Truncate];
    let filled = modes.contains(&spec.target_mode) || spec.has_rows();
    if !filled || spec.reload.is_some() {
        return Ok(None);
    }
    let names: BTreeSet<String> = { tables.iter() }
        .map(|table| naming::target(spec, table, from, to))
        .map(|there| there.name.to_ascii_lowercase())
        .collect();
    let whole = if to.facts().takes_any_value {
        // Nothing more is to be known of it, and its file may not be there yet.
        seen
    } else {
        target.inspect(Role::Source, spec).await?.tables
    };
    let is_filled = |table: &TableSchema| names.contains(&table.name.to_ascii_lowercase());
    let mut own: Vec<TableSchema> = whole.into_iter().filter(is_filled).collect();
    for table in &mut own {
        table.native_ddl = None;
    }
    Ok(Some((own, Vec::new())))
}

fn only_reads(spec: &JobSpec) -> bool {
    match &spec.purpose {
        Purpose::Migrate => false,
        Purpose::Verify(_) => true,
        Purpose::Repair(options) => options.dry_run,
    }
}

/// Two ends that fail are told of at once; what the job does about it is decided by the first.
fn both(mut first: Error, second: Error) -> Error {
    let fixes = second.failure.remedies();
    let Failure { code, what, .. } = second.failure;
    let other = format!("\nthe target also failed: {}: {what}", code.title());
    first.failure.what.push_str(&other);
    if !fixes.is_empty() && first.failure.fixes.is_empty() {
        first.failure.add_remedies([first.failure.code.remedy()]);
    }
    first.failure.add_remedies(fixes);
    first
}

impl Seen {
    /// What `sterna check` would say of these ends and tables; only what is hidden where the job only reads.
    pub async fn checks(
        &self,
        source: &dyn Connector,
        target: &dyn Connector,
        spec: &JobSpec,
    ) -> Vec<Check> {
        if only_reads(spec) {
            return checks::before_comparison(source, target, spec, &self.tables).await;
        }
        let (from, to) = (&self.at_source.facts, &self.target);
        let there = self.there.as_ref();
        let there = there.map_or(&[][..], |there| &there.tables);
        let tables: Vec<&TableSchema> = self.tables.iter().collect();
        let spec = &naming::onto(
            &spec.reading(from),
            &tables,
            there,
            (from.engine, to.engine),
        );
        let objects = &self.at_source.objects;
        let tables = (&self.tables[..], &self.at_target[..]);
        checks::before_job((source, from), (target, to), spec, tables, objects).await
    }

    /// See [`Connector::check_rows`].
    pub async fn check_rows(&self, source: &dyn Connector) -> Vec<Check> {
        let to = self.target.engine;
        source.check_rows(self.tables.clone(), to).await
    }

    /// What the plan is made from: the chosen tables with their cuts.
    pub async fn catalog(
        self,
        source: &dyn Connector,
        spec: &JobSpec,
        slots: u32,
    ) -> Result<Catalog> {
        let asked = self.ask(source, spec, slots).await?;
        Ok(self.into_catalog(asked))
    }

    /// What is asked of the source once its tables are known.
    async fn ask(&self, source: &dyn Connector, spec: &JobSpec, slots: u32) -> Result<Asked> {
        let log = match spec.follow {
            _ if !spec.purpose.is_migration() => None,
            // An archive doesn't change.
            _ if self.at_source.facts.archive.is_some() => None,
            FollowMode::Off => None,
            // No change of a table is to be replayed.
            _ if self.tables.is_empty() => None,
            FollowMode::Auto if spec.snapshot.always => Some(LogFacts::OnRequest),
            _ => Some(match source.followable() {
                Ok(log) => log.log_facts(&self.tables, spec).await?,
                Err(error) => LogFacts::Unusable(error.failure),
            }),
        };
        let mut notes = self.cascaded.clone();
        if log != Some(LogFacts::Usable)
            || notes.is_empty()
            || source.followable()?.logs_cascades().await?
        {
            notes.clear();
        }
        Ok(Asked {
            log,
            notes,
            tables: sample(source, self.tables.clone(), spec, slots).await?,
        })
    }

    fn into_catalog(self, asked: Asked) -> Catalog {
        let mut notes = self.notes;
        notes.extend(asked.notes.into_iter().chain(self.target_notes));
        Catalog {
            log: asked.log,
            there: self.there,
            source: self.at_source.facts,
            target: self.target,
            tables: asked.tables,
            objects: self.at_source.objects,
            mark: self.at_source.mark,
            notes,
            servers: None,
        }
    }
}

/// A table that is there is in the way even if it is empty: its columns may be others.
fn refuse_occupied(names: &[String], occupied: &[Occupied]) -> Option<Failure> {
    let there: Vec<(&String, Occupied)> = names
        .iter()
        .zip(occupied.iter().copied())
        .filter(|(_, occupied)| *occupied != Occupied::Absent)
        .collect();
    if there.is_empty() {
        return None;
    }
    let shown = there.iter().map(|(name, occupied)| match occupied {
        Occupied::HoldsRows => format!("{name} (holds rows)"),
        Occupied::Empty | Occupied::Absent => format!("{name} (empty)"),
    });
    let what = listed(&shown.collect::<Vec<_>>());
    let mut failure = Failure::new(Code::TargetNotEmpty, what);
    if there
        .iter()
        .all(|(_, occupied)| *occupied == Occupied::Empty)
    {
        failure = failure
            .fix("--target-mode truncate: keeps the definitions of the empty tables and loads \
                 rows into them")
            .remedy(Remedy::new(
                StepKind::RecreateTables,
                "--target-mode recreate: drops the tables and recreates them from the \
                 source's definitions",
            ));
    }
    Some(failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_that_are_there_are_named_up_to_ten() {
        let names: Vec<String> = (0..12).map(|no| format!("t{no}")).collect();
        assert_eq!(refuse_occupied(&names, &[Occupied::Absent; 12]), None);
        let failure = refuse_occupied(&names, &[Occupied::HoldsRows; 12]).expect("occupied");
        assert_eq!(failure.code, Code::TargetNotEmpty);
        assert!(
            failure.what.ends_with("t9 (holds rows) and 2 more"),
            "{failure}"
        );
        assert!(failure.fixes.is_empty());
        let mut one = [Occupied::Absent; 12];
        one[3] = Occupied::Empty;
        let failure = refuse_occupied(&names, &one).expect("occupied");
        assert_eq!(failure.what, "t3 (empty)");
        assert_eq!(failure.fixes.len(), 2);
    }
}
