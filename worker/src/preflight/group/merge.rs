//! Checks that the sources of a merge fit together: tables of one name have one definition, and
//! reference tables have the same rows everywhere.

use std::collections::{BTreeMap, BTreeSet};

use common::base::error_code::Code;
use common::base::glob_pattern::is_literal;
use common::plan::naming;
use common::plan::preflight_result::{Check, CheckScope};
use common::row::batch::DigestColumn;
use common::row::digest::{Digest, RowHasher};
use common::schema::access_limits::AccessLimits;
use common::schema::{CanonicalType, CellForm, PartitionRole, SchemaObject, TableSchema};
use common::spec::group::{GroupMember, ShardMap};
use common::spec::job::{Endpoint, JobSpec};
use connector_base::shared::connection::secrets::Secrets;
use connector_base::shared::preflight::check_result_builders::{check_not_run, format_name_list};
use connector_base::{Connector, Error, ReadRequest, Result, Role, TargetTableState};

use crate::connector;
use crate::task::inspect::inventory;
use crate::task::inspect::table_selection::{
    IDLE_EXCLUSION_FIX, idle_exclusions, is_new_migration,
};

/// One member of a merge.
pub(crate) struct MergedSource<'a> {
    pub spec: &'a JobSpec,
    pub member: &'a GroupMember,
    pub map: &'a ShardMap,
    /// The sources of all members, in order.
    pub sources: &'a [Endpoint],
    pub secrets: &'a Secrets,
}

/// Returns the tables that the job selects in `source`, by full name.
pub(crate) async fn selected_tables(
    source: &dyn Connector,
    spec: &JobSpec,
) -> Result<BTreeMap<String, TableSchema>> {
    let Some((from, to)) = spec.source.engine().zip(spec.target.engine()) else {
        return Ok(BTreeMap::new());
    };
    let tables = naming::selectable_tables(source.source_tables(spec).await?, from, to);
    let chosen = spec.choose(from, &tables);
    let named = tables.into_iter().map(|table| (table.full_name(), table));
    Ok(named.filter(|(name, _)| chosen.contains(name)).collect())
}

impl MergedSource<'_> {
    fn open(&self, index: usize) -> Result<Box<dyn Connector>> {
        let missing = || Error::permanent(Code::Internal, "a member of the merge is missing");
        connector::open(self.sources.get(index).ok_or_else(missing)?, self.secrets)
    }

    /// Compares this source with the earlier ones and with the target.
    pub(super) async fn check(&self) -> Result<Vec<Check>> {
        let own = selected_tables(&*self.open(self.member.index)?, self.spec).await?;
        let mut checks = Vec::from_iter(self.check_target_empty(&own).await?);
        checks.extend(Box::pin(self.check_exclusions()).await?);
        let (mut pending, mut differences) = (Vec::from_iter(&own), Vec::new());
        // The primary, and each source that is the first to have one of these tables.
        let mut compared = Vec::new();
        for index in 0..self.member.index {
            if pending.is_empty() {
                break;
            }
            let earlier = selected_tables(&*self.open(index)?, self.spec).await?;
            for (name, table) in &pending {
                let difference = match earlier.get(*name) {
                    Some(other) => find_difference(table, other),
                    None => (index == 0 && self.map.is_reference(name))
                        .then(|| "a missing reference table".to_owned()),
                };
                let other = &self.member.members[index];
                differences.extend(
                    difference.map(|difference| format!("from {other} in {name} ({difference})")),
                );
            }
            if index == 0 || pending.iter().any(|(name, _)| earlier.contains_key(*name)) {
                compared.push(index);
            }
            pending.retain(|(name, _)| !earlier.contains_key(*name));
        }
        let (name, end) = ("merge-schemas", CheckScope::Source);
        if differences.is_empty() {
            let tables = Vec::from_iter(own.values());
            checks.extend(self.check_reference_tables(&tables).await?);
            let engine = self.spec.source.engine();
            let has_schemas = engine.is_some_and(|engine| engine.facts().has_schemas);
            for index in compared {
                match Box::pin(self.check_definitions(&own, index)).await {
                    Ok(check) => checks.extend(check),
                    // Only an engine with schemas has row-level security, which must be compared.
                    Err(error) if has_schemas => checks.push(check_not_run(name, end, error)),
                    Err(Error { failure, .. }) => {
                        let found = format!("not checked: {}", failure.what);
                        checks.push(Check::warning(
                            "merge-definitions",
                            end,
                            failure.code,
                            found,
                        ));
                    }
                }
            }
        } else {
            let found = format!(
                "{} differs {}",
                self.member.label(),
                format_name_list(&differences)
            );
            checks.push(
                Check::failed(name, end, Code::TargetDiffers, found)
                    .means("one target table cannot have both definitions")
                    .fix(
                        "-- give these tables the same definition in all sources, or exclude them",
                    ),
            );
        }
        Ok(checks)
    }

    /// Fails if a plain exclude name matches nothing in any source, because a typo would copy the table.
    async fn check_exclusions(&self) -> Result<Option<Check>> {
        if !self.member.is_primary() || !is_new_migration(self.spec) {
            return Ok(None);
        }
        let mut names = self.spec.exclude.clone();
        names.retain(|pattern| is_literal(pattern));
        for index in 0..self.sources.len() {
            if names.is_empty() {
                break;
            }
            let source = self.open(index)?;
            let (seen, left_out) = source.inspect_source(self.spec).await?;
            let inventory = Box::pin(inventory::take(&*source, self.spec, &seen, left_out)).await?;
            let idle = idle_exclusions(self.spec, &seen.tables, (&seen.objects, &inventory.items));
            names.retain(|name| idle.contains(name));
        }
        let found = format!("no table of any source matches {}", names.join(", "));
        let check = Check::failed(
            "table-patterns",
            CheckScope::Source,
            Code::NoTableMatches,
            found,
        )
        .means("these exclude patterns have no effect")
        .fix(format!("-- {IDLE_EXCLUSION_FIX}"));
        Ok((!names.is_empty()).then_some(check))
    }

    /// Warns of the definitions that differ from those of source `index` without affecting the copied
    /// rows, and fails if the two differ in row-level security.
    async fn check_definitions(
        &self,
        own: &BTreeMap<String, TableSchema>,
        index: usize,
    ) -> Result<Option<Check>> {
        let (earlier, source) = (self.open(index)?, self.open(self.member.index)?);
        let (mut names, mut shared) = (BTreeSet::new(), Vec::new());
        for (name, other) in selected_tables(&*earlier, self.spec).await? {
            if let Some(table) = own.get(&name) {
                shared.push(table);
                let (one, other) = (rules_for_writes(table), rules_for_writes(&other));
                names.extend(
                    one.symmetric_difference(&other)
                        .map(|(rule, _)| format!("{rule} of {name}")),
                );
            }
        }
        let objects = earlier.inspect(Role::Source, self.spec).await?.objects;
        let own_objects = source.inspect(Role::Source, self.spec).await?.objects;
        let both = [objects.as_slice(), own_objects.as_slice()];
        if let Some(check) = self.check_row_security(&shared, both, index) {
            return Ok(Some(check));
        }
        let [one, other] = both.map(|objects| {
            let acting = self.triggers_and_policies(&shared, objects);
            BTreeSet::from_iter(acting.into_iter().map(SchemaObject::title))
        });
        names.extend(one.symmetric_difference(&other).cloned());
        let objects = BTreeMap::from_iter(
            objects
                .into_iter()
                .map(|object| (object.title(), object.statements)),
        );
        for object in own_objects {
            // The sources must have different sequences, or their keys would overlap.
            let is_compared = !object.is_state()
                && object.kind != "sequence"
                && self.spec.selects_object(&object);
            let differs = objects
                .get(&object.title())
                .is_some_and(|statements| *statements != object.statements);
            names.extend((is_compared && differs).then(|| object.title()));
        }
        let (label, names) = (self.member.label(), Vec::from_iter(names));
        let found = format!(
            "{label} differs from {} in {}",
            self.member.members[index],
            format_name_list(&names)
        );
        let check = Check::warning(
            "merge-definitions",
            CheckScope::Source,
            Code::TargetDiffers,
            found,
        )
        .means("the target gets the definition of only one source, or the job stops")
        .fix("-- make them equal, or exclude the objects and define them on the target");
        Ok((!names.is_empty()).then_some(check))
    }

    /// Fails if the `objects` of this source and of source `index` protect the rows of `tables`
    /// differently.
    fn check_row_security(
        &self,
        tables: &[&TableSchema],
        objects: [&[SchemaObject]; 2],
        index: usize,
    ) -> Option<Check> {
        let [one, other] = objects.map(|objects| {
            let limits = AccessLimits::default().with_row_security(objects, self.spec);
            let mut secured = tables.to_vec();
            secured.retain(|table| limits.has_row_security(table));
            let acting = self.triggers_and_policies(&secured, objects).into_iter();
            // A policy's further statement is its comment.
            let policies = acting.filter(|object| object.kind == "policy");
            let policies =
                policies.map(|policy| (policy.title(), policy.statements.first().cloned()));
            let enabled = secured.iter().map(|table| (table.full_name(), None));
            BTreeSet::from_iter(enabled.chain(policies))
        });
        let names = one
            .symmetric_difference(&other)
            .map(|(name, _)| name.clone());
        let mut names = Vec::from_iter(names);
        names.dedup();
        let found = format!(
            "{} and {} differ in the row-level security of {}",
            self.member.members[index],
            self.member.label(),
            format_name_list(&names)
        );
        let check = Check::failed(
            "merge-schemas",
            CheckScope::Source,
            Code::TargetDiffers,
            found,
        )
        .means(
            "on the target, the policies of one source would hide or expose the rows of the other",
        )
        .fix("-- give these tables the same row-level security in all sources, or exclude them");
        (!names.is_empty()).then_some(check)
    }

    /// Returns the `objects` that would act on all sources' rows in `tables`.
    fn triggers_and_policies<'a>(
        &self,
        tables: &[&TableSchema],
        objects: &'a [SchemaObject],
    ) -> Vec<&'a SchemaObject> {
        let tables = BTreeSet::from_iter(tables.iter().map(|table| table.full_name()));
        let acting = objects.iter().filter(|object| {
            // An object whose name ends with its table need not list that table in `needs`.
            let named = object
                .name
                .rsplit_once(" on ")
                .map(|(_, table)| table.replace('"', ""));
            ["trigger", "policy", "rule"].contains(&object.kind.as_str())
                && object
                    .needs
                    .iter()
                    .chain(&named)
                    .any(|name| tables.contains(name))
                && self.spec.selects_object(object)
        });
        acting.collect()
    }

    /// Every member appends, so its own checks accept the rows of an earlier run.
    async fn check_target_empty(
        &self,
        own: &BTreeMap<String, TableSchema>,
    ) -> Result<Option<Check>> {
        let engines = self.spec.source.engine().zip(self.spec.target.engine());
        let Some((from, to)) = engines.filter(|_| !self.map.keeps_target_rows) else {
            return Ok(None);
        };
        let names = Vec::from_iter(
            own.values()
                .map(|table| naming::target_table_ref(self.spec, table, from, to)),
        );
        let target = connector::open(&self.spec.target, self.secrets)?;
        let states = target.writable()?.occupied(&names).await?;
        let filled = names
            .iter()
            .zip(states)
            .filter(|occupancy| occupancy.1 == TargetTableState::HoldsRows);
        let filled = Vec::from_iter(filled.map(|(name, _)| name.to_string()));
        let found = format!("the target has rows in {}", format_name_list(&filled));
        let check = Check::failed(
            "merge-target",
            CheckScope::Target,
            Code::TargetNotEmpty,
            found,
        )
        .means("the merge could add some of these rows a second time")
        .fix("-- empty these tables, or keep their rows with --target-mode append");
        Ok((!filled.is_empty()).then_some(check))
    }

    /// Compares the reference tables among this source's `tables` with those of the primary.
    pub(crate) async fn check_reference_tables(
        &self,
        tables: &[&TableSchema],
    ) -> Result<Option<Check>> {
        if self.member.is_primary() || self.map.reference.is_empty() {
            return Ok(None);
        }
        let (primary, own) = (self.open(0)?, self.open(self.member.index)?);
        let mut tables = tables.to_vec();
        tables.retain(|table| self.map.is_reference(&table.full_name()));
        let names = differing_tables(&*primary, &*own, &tables).await?;
        let (own, primary) = (self.member.label(), &self.member.members[0]);
        let found = format!(
            "{own} and {primary} have different rows in {}",
            format_name_list(&names)
        );
        let check = Check::failed(
            "reference-tables",
            CheckScope::Source,
            Code::CheckFailed,
            found,
        )
        .means(format!(
            "the target gets the rows of a reference table only from {primary}"
        ))
        .fix("-- make the tables equal; `sterna verify` with the two sources lists the rows");
        Ok((!names.is_empty()).then_some(check))
    }
}

/// Returns the names of the `tables` whose rows differ between two databases of one engine.
pub(crate) async fn differing_tables(
    one: &dyn Connector,
    other: &dyn Connector,
    tables: &[&TableSchema],
) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for table in tables {
        let (expected, actual) =
            tokio::try_join!(Box::pin(digest(one, table)), Box::pin(digest(other, table)))?;
        names.extend((expected != actual).then(|| table.full_name()));
    }
    Ok(names)
}

async fn digest(database: &dyn Connector, table: &TableSchema) -> Result<Digest> {
    let mut request = ReadRequest::all_rows(table);
    request.form = CellForm::Native;
    digest_rows(database, request, table).await
}

/// Digests the requested rows, whose columns correspond to those of `table`.
pub(crate) async fn digest_rows(
    database: &dyn Connector,
    request: ReadRequest,
    table: &TableSchema,
) -> Result<Digest> {
    digest_first_rows(database, request, table, u64::MAX).await
}

/// Stops after the batch with which the digest exceeds `rows_max`.
pub(crate) async fn digest_first_rows(
    database: &dyn Connector,
    mut request: ReadRequest,
    table: &TableSchema,
    rows_max: u64,
) -> Result<Digest> {
    // This includes the rows of a partitioned table's partitions.
    request
        .canonical
        .member
        .take_if(|role| *role == PartitionRole::Root);
    let columns = Vec::from_iter(
        table
            .copied_columns()
            .map(|column| DigestColumn::as_it_is(&column.canonical)),
    );
    let (mut reader, mut digest) = (database.read(request).await?, Digest::default());
    while digest.rows <= rows_max
        && let Some(batch) = reader.next().await?
    {
        batch.digest_into(&columns, &mut RowHasher::default(), &mut digest);
    }
    Ok(digest)
}

/// Returns the name and definition of each default, CHECK constraint and foreign key.
fn rules_for_writes(table: &TableSchema) -> BTreeSet<(String, String)> {
    let defaults = table.columns.iter().filter(|column| !column.auto_increment);
    let defaults = defaults.map(|column| {
        (
            format!("the default of {}", column.name),
            format!("{:?}", column.default),
        )
    });
    let checks = table
        .checks
        .iter()
        .map(|check| (format!("CHECK {}", check.name), check.expression.clone()));
    let keys = table.foreign_keys.iter().map(|key| {
        let definition = (
            &key.columns,
            &key.references_table,
            &key.on_delete,
            &key.on_update,
        );
        (
            format!("the foreign key on {}", key.columns.join(", ")),
            format!("{definition:?}"),
        )
    });
    defaults.chain(checks).chain(keys).collect()
}

/// Names the first column or key that the two tables do not share. The order of columns may differ.
fn find_difference(one: &TableSchema, other: &TableSchema) -> Option<String> {
    let parts = |table: &TableSchema| {
        let columns = table.columns.iter().map(|column| {
            let labels =
                matches!(column.canonical, CanonicalType::Enum { .. }).then_some(&column.canonical);
            let definition = (
                &column.native_type,
                labels,
                column.nullable,
                &column.collation,
                &column.generated,
            );
            (format!("column {}", column.name), format!("{definition:?}"))
        });
        let unique = table.indexes.iter().filter(|index| index.unique);
        let unique = unique.map(|index| {
            (
                format!("unique key {}", index.name),
                format!("{:?}", (&index.columns, &index.partial)),
            )
        });
        let key = ("primary key".to_owned(), table.primary_key.join(","));
        BTreeSet::from_iter(columns.chain(unique).chain([key]))
    };
    let (one, other) = (parts(one), parts(other));
    one.symmetric_difference(&other)
        .next()
        .map(|(name, _)| name.clone())
}
