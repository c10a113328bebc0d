//! Maps the stream's Relation messages to the job's tables.
//!
//! Rows that precede a table's planned version are projected onto it. Later rows must match the plan.
//! The server sends a Relation message again after every ALTER TABLE, so the catalog is checked then.

use std::collections::{BTreeMap, BTreeSet};

use common::base::id::TableNo;
use common::schema::difference::Backfill;
use common::schema::history::ColumnId;
use connector_base::api::change_stream_and_applier::DdlEffect;
use connector_base::{Error, Result, SourceTransaction};

use super::catalog_lookup::RelationName;
use super::decode::generated_columns::GeneratedColumnRow;
use super::decode::pgoutput::{LoggedType, RelationColumn, RelationMessage};
use super::decode::tuple_decoder::{
    ColumnTypeRow, FieldSource, TupleDecoder, describe_columns, match_columns,
};
use super::schema_history::alignment::{LayoutBounds, LoggedColumn};
use super::schema_history::{TableVersion, VersionsByTable};
use super::schema_poll::includes_partitions;
use super::{PgChangeStream, RelationMapping, position, prerequisites};

/// Groups of built-in types that print equal values alike.
const SAME_TEXT_TYPES: [&[&str]; 2] = [&["text", "varchar"], &["int2", "int4", "int8"]];

/// What the schema history and the stream so far tell about the next Relation message.
#[derive(Default)]
pub(super) struct LayoutEvidence {
    tables_by_oid: BTreeMap<u32, TableNo>,
    /// The transactions that have altered columns, and those of them that the stream has passed.
    altering: BTreeSet<u32>,
    committed: BTreeSet<u32>,
    /// The highest attribute number that each table is known to have had.
    assigned: BTreeMap<TableNo, ColumnId>,
    pub types: BTreeMap<u32, LoggedType>,
}

impl LayoutEvidence {
    pub(super) fn new(tables: &VersionsByTable) -> LayoutEvidence {
        let mut evidence = LayoutEvidence::default();
        for (no, versions) in tables {
            evidence.tables_by_oid.insert(versions.planned.oid, *no);
            for version in versions.earlier.iter().chain([&versions.planned]).skip(1) {
                evidence
                    .altering
                    .extend(version.attributes.iter().map(|attribute| attribute.xmin));
            }
        }
        evidence
    }

    pub(super) fn record_commit(&mut self, xid: u32) {
        self.committed.extend(self.altering.take(&xid));
    }

    /// Returns the possible attribute numbers of each logged column.
    fn align(
        &self,
        logged: &LoggedTable<'_>,
        (before, after): (&TableVersion, &TableVersion),
    ) -> Option<Vec<Vec<ColumnId>>> {
        let columns = logged.relation.columns.iter().zip(&logged.types);
        let columns = Vec::from_iter(columns.map(|(column, found)| LoggedColumn {
            name: &column.name,
            length: found.length,
            category: found.category,
        }));
        let bounds = LayoutBounds {
            before,
            after,
            assigned: self.assigned.get(&logged.no).copied().unwrap_or(0),
            committed: &self.committed,
        };
        if before.has_reordered_partition || after.has_reordered_partition {
            bounds.align_unordered(&columns)
        } else {
            bounds.align(&columns)
        }
    }
}

/// A Relation message of a job table, or of a table partition that is read through it.
struct LoggedTable<'a> {
    no: TableNo,
    relation: &'a RelationMessage,
    is_partition: bool,
    origin: SourceTransaction,
    generated: Vec<GeneratedColumnRow>,
    /// The types of the logged columns, the generated columns and, if the rows need a projection, the
    /// planned columns.
    types: Vec<ColumnTypeRow>,
}

impl PgChangeStream {
    /// Maps a Relation message to a job table, and its columns to the planned ones.
    pub(super) async fn resolve_relation(
        &mut self,
        relation: &RelationMessage,
    ) -> Result<RelationMapping> {
        let Some((no, is_partition)) = self.find_table(relation).await? else {
            return self.resolve_unplanned(relation).await;
        };
        // A DBA's publication may include a deferred table.
        if !prerequisites::is_logged(&self.tables[no.0 as usize].source) {
            return Ok(RelationMapping::Skipped);
        }
        let origin = self.transaction.as_ref().map(|open| open.origin.clone());
        let origin = origin.unwrap_or_default();
        let versions = self.poller.versions.get(&no);
        let is_traced = versions.is_some_and(|versions| versions.around(&origin).is_some());
        let is_other = !is_partition && versions.is_some_and(|all| all.planned.oid != relation.oid);
        let polled = self
            .poller
            .poll_up_to(&mut self.catalog, &self.tables, relation.oid, &origin);
        polled.await?;
        let mut logged = LoggedTable {
            no,
            relation,
            is_partition,
            origin,
            generated: Vec::new(),
            types: Vec::new(),
        };
        self.read_types(&mut logged, is_traced).await?;
        let sources = if is_other {
            Err("the table was replaced by another table with the same name".to_owned())
        } else if is_traced {
            let unknown = || "rows were logged with columns that cannot be identified".to_owned();
            self.project(&logged).ok_or_else(unknown)
        } else {
            self.match_plan(&logged)
        };
        let plan = &self.tables[no.0 as usize];
        let name = plan.source.full_name();
        let decoder = sources.map(|sources| {
            let columns = (&logged.types[..], sources);
            TupleDecoder::new(no, plan, relation, columns, is_partition, self.money_digits)
        });
        let statement = match decoder {
            Ok(Ok(mut table)) => {
                table.floats = self.catalog.float_columns(&relation.columns).await?;
                if let Some(versions) = self.poller.versions.get(&no) {
                    table.project_labels(versions);
                }
                let computed = table.missing_generated(logged.generated);
                if self.register_generated(no, is_partition, computed) {
                    return Ok(RelationMapping::Table(Box::new(table)));
                }
                "its table partitions use different expressions for generated columns".to_owned()
            }
            Ok(Err(error)) => return Ok(RelationMapping::Unsupported(error)),
            Err(statement) => statement,
        };
        let effect = if is_traced {
            DdlEffect::Rows
        } else {
            DdlEffect::Columns
        };
        Ok(RelationMapping::Drifted {
            table: Some(no),
            name,
            statement,
            effect,
        })
    }

    /// Returns the relation's job table, and whether the relation is one of its table partitions.
    /// Fails if the job excludes that table partition.
    async fn find_table(&mut self, relation: &RelationMessage) -> Result<Option<(TableNo, bool)>> {
        if let Some(no) = self.layouts.tables_by_oid.get(&relation.oid) {
            return Ok(Some((*no, false)));
        }
        let logged_name = RelationName {
            schema: relation.schema.clone(),
            name: relation.name.clone(),
        };
        if let Some(at) = self.table_indexes.get(&logged_name) {
            return Ok(Some((TableNo(*at as u32), false)));
        }
        let ancestors = self.catalog.partition_ancestors(relation.oid).await?;
        let planned = ancestors
            .iter()
            .filter_map(|ancestor| self.table_indexes.get(ancestor));
        let root = planned
            .filter(|at| includes_partitions(&self.tables[**at]))
            .min();
        if let Some((at, spec)) = root.zip(self.choice.as_ref()) {
            let root = self.tables[*at].source.full_name();
            for RelationName { schema, name } in ancestors.iter().chain([&logged_name]) {
                let name = match *schema == self.host.schema {
                    true => name.clone(),
                    false => format!("{schema}.{name}"),
                };
                spec.ensure_partition_included(&name, &root)
                    .map_err(Error::refused)?;
            }
        }
        Ok(root.map(|at| (TableNo(*at as u32), true)))
    }

    /// Looks up the generated columns and the types. A type that has since been renamed or dropped
    /// keeps its planned name if the history or a Type message identifies it.
    async fn read_types(&mut self, logged: &mut LoggedTable<'_>, is_traced: bool) -> Result<()> {
        let table = &self.tables[logged.no.0 as usize].source;
        let planned = self
            .poller
            .versions
            .get(&logged.no)
            .map(|versions| &versions.planned);
        let planned = planned
            .map(|version| Vec::from_iter(version.columns()))
            .unwrap_or_default();
        let mut columns = logged.relation.columns.clone();
        if columns.len() != table.copied_columns().count()
            || planned.iter().any(|attribute| attribute.is_generated)
        {
            logged.generated = self.catalog.generated_columns(logged.relation.oid).await?;
        }
        columns.extend(
            logged
                .generated
                .iter()
                .map(GeneratedColumnRow::to_relation_column),
        );
        if is_traced {
            columns.extend(
                planned
                    .iter()
                    .map(|attribute| RelationColumn::from(*attribute)),
            );
        }
        logged.types = self.catalog.column_types(&columns).await?;
        for (column, found) in columns.iter().zip(&mut logged.types) {
            let Some(sent) = self.layouts.types.get(&column.type_oid) else {
                continue;
            };
            let is_dropped_domain = found.length.is_none() && sent.is_builtin;
            if is_dropped_domain {
                found.base = Some(sent.name.clone());
            }
            let name = if planned.is_empty() {
                let name = table.column(&column.name).map(|column| &column.native_type);
                name.filter(|name| is_dropped_domain || catalog_type_name(name) == sent.name)
            } else {
                let key = (column.type_oid, column.modifier);
                let same = planned
                    .iter()
                    .find(|attribute| (attribute.type_oid, attribute.modifier) == key);
                same.map(|attribute| &attribute.type_name)
            };
            found.r#type = name.cloned().or(found.r#type.take());
        }
        Ok(())
    }

    /// Returns the source of each copied column for rows that precede the planned version, or `None`
    /// if one is uncertain.
    fn project(&mut self, logged: &LoggedTable<'_>) -> Option<Vec<FieldSource>> {
        let versions = self.poller.versions.get(&logged.no)?;
        let numbers = self
            .layouts
            .align(logged, versions.around(&logged.origin)?)?;
        let assigned = self.layouts.assigned.entry(logged.no).or_default();
        *assigned = numbers
            .iter()
            .filter_map(|candidates| candidates.first().copied())
            .fold(*assigned, u32::max);
        let columns = &self.tables[logged.no.0 as usize].source.columns;
        let planned = versions.planned.columns().zip(columns);
        let mut sources = Vec::new();
        for (planned_at, (attribute, column)) in
            (numbers.len() + logged.generated.len()..).zip(planned)
        {
            if column.generated.is_some() {
                continue;
            }
            let found = numbers
                .iter()
                .position(|candidates| candidates.contains(&attribute.number));
            let source = if let Some(at) = found {
                let has_same_text = logged.relation.columns[at].type_oid == attribute.type_oid
                    || prints_alike(&logged.types[at], &logged.types[planned_at]);
                (numbers[at].len() == 1 && has_same_text).then_some(FieldSource::Column(at))?
            } else if attribute.is_generated {
                let at = logged
                    .generated
                    .iter()
                    .position(|generated| generated.name == column.name)?;
                FieldSource::Column(numbers.len() + at)
            } else {
                match versions.backfills.get(&attribute.number)? {
                    Backfill::Null => FieldSource::Backfill(planned_at, None),
                    Backfill::Value(cell) => FieldSource::Backfill(planned_at, Some(cell.clone())),
                    _ => return None,
                }
            };
            sources.push(source);
        }
        Some(sources)
    }

    /// Returns the source of each copied column if the rows have the planned layout, and otherwise a
    /// description of the change.
    fn match_plan(
        &self,
        logged: &LoggedTable<'_>,
    ) -> std::result::Result<Vec<FieldSource>, String> {
        let (plan, relation) = (&self.tables[logged.no.0 as usize], logged.relation);
        let types = (&logged.types[..], &logged.generated[..]);
        let indexes = match_columns(plan, relation, types, logged.is_partition);
        let Some(indexes) = indexes.or_else(|| self.match_dropped_table(logged)) else {
            let types = logged
                .types
                .iter()
                .map(|column| column.r#type.as_deref().unwrap_or("?"));
            return Err(describe_columns(
                relation
                    .columns
                    .iter()
                    .map(|column| &*column.name)
                    .zip(types),
            ));
        };
        let pending = self
            .poller
            .pending_changes()
            .find(|change| change.no == logged.no);
        if let Some(change) = pending.filter(|_| self.poller.may_follow_change(&logged.origin)) {
            let schema = self.host.schema_of(plan.source.schema.as_deref());
            let is_renamed = relation.name != plan.source.name || relation.schema != schema;
            // The planned names may belong to other columns.
            let versions = change.planned.as_ref().zip(change.current.as_ref());
            let is_uncertain = versions.is_some_and(|(before, after)| {
                // A backup copies a table with a re-added or replaced column, and restores these rows
                // only up to the time of that change.
                let has_readded_column = after.columns().any(|column| {
                    before.column(column.number).is_none()
                        && before.column_named(&column.name).is_some()
                });
                if self.keeps_history
                    && (has_readded_column || before.has_last_column_replaced_in(after))
                {
                    return false;
                }
                let numbers = self.layouts.align(logged, (before, after));
                numbers.is_none_or(|numbers| {
                    relation
                        .columns
                        .iter()
                        .zip(numbers)
                        .any(|(column, numbers)| {
                            let planned = before.column_named(&column.name);
                            planned.is_some_and(|attribute| numbers != [attribute.number])
                        })
                })
            });
            if is_uncertain
                || (is_renamed && !logged.is_partition)
                || (!self.keeps_history && self.poller.omits_rows_of(change))
            {
                return Err(change.statement());
            }
        }
        Ok(indexes.into_iter().map(FieldSource::Column).collect())
    }

    /// Matches rows of a dropped table that have further columns. A backup keeps their planned columns,
    /// which a restore uses if the user accepts the earlier definition.
    fn match_dropped_table(&self, logged: &LoggedTable<'_>) -> Option<Vec<usize>> {
        let plan = &self.tables[logged.no.0 as usize];
        let change = self
            .poller
            .pending_changes()
            .find(|change| change.no == logged.no)?;
        let mut relation = logged.relation.clone();
        let key = &plan.source.primary_key;
        let keeps_key = relation
            .columns
            .iter()
            .all(|column| column.is_identity == key.contains(&column.name));
        relation.columns.truncate(plan.source.columns.len());
        match_columns(
            plan,
            &relation,
            (&logged.types[..], &logged.generated[..0]),
            false,
        )
        .filter(|_| self.keeps_history && change.is_dropped && keeps_key)
    }

    /// Classifies a replicated relation that is neither a job table nor currently a partition of
    /// one.
    ///
    /// The WAL records a relation's name but not its parent. If it held rows of the job before it
    /// was dropped, renamed or detached, a catalog poll finds that a job table has changed.
    async fn resolve_unplanned(&mut self, relation: &RelationMessage) -> Result<RelationMapping> {
        let job_tables = self.job_table_oids.as_ref();
        if job_tables.is_some_and(|oids| !oids.contains(&relation.oid)) {
            return self.resolve_other_published_table().await;
        }
        let name = format!("{}.{}", relation.schema, relation.name);
        let dropped = self.is_dropped(relation.oid).await?;
        if dropped || !self.is_outside_job(&name) {
            let changed = self.poller.first_changed_table(
                &mut self.catalog,
                &self.tables,
                self.keeps_history,
            );
            if let Some((no, name, statement)) = changed.await? {
                return Ok(RelationMapping::Drifted {
                    effect: DdlEffect::Columns,
                    table: Some(no),
                    name,
                    statement,
                });
            }
        }
        // The relation was created and dropped since the last poll, or its table is already
        // suspended, so its rows can be skipped. A backup must record that it lacks them.
        if dropped && !self.keeps_history {
            return Ok(RelationMapping::Skipped);
        }
        Ok(RelationMapping::Drifted {
            effect: DdlEffect::Columns,
            table: None,
            name,
            statement:
                "the table is not part of the job; it was created, renamed or attached after \
                 planning"
                    .to_owned(),
        })
    }

    /// Skips a table that is only in a DBA's publication, unless it may be a former table partition
    /// of a job table. New tables that match the job's patterns are found in the catalog.
    async fn resolve_other_published_table(&mut self) -> Result<RelationMapping> {
        if !self.tables.iter().any(includes_partitions) {
            return Ok(RelationMapping::Skipped);
        }
        let changed = self
            .poller
            .first_changed_table(&mut self.catalog, &self.tables, true);
        Ok(match changed.await? {
            Some((no, name, statement)) => RelationMapping::Drifted {
                effect: DdlEffect::Columns,
                table: Some(no),
                name,
                statement,
            },
            None => RelationMapping::Skipped,
        })
    }

    /// Returns whether the table is known to be outside the job.
    pub(super) fn is_outside_job(&self, name: &str) -> bool {
        let default = format!("{}.", self.host.schema);
        let bare = name.strip_prefix(&default).unwrap_or(name);
        [name, bare]
            .iter()
            .any(|name| self.ignored_tables.contains(*name))
    }

    /// Returns whether the relation has been dropped. Absence from the catalog counts only if the
    /// current transaction is already visible, because a commit reaches the WAL before other
    /// sessions see it.
    async fn is_dropped(&mut self, oid: u32) -> Result<bool> {
        let snapshot = self.catalog.snapshot_if_absent(oid).await?;
        match (&self.transaction, snapshot) {
            (Some(open), Some(snapshot)) => position::snapshot_contains(&open.origin, &snapshot),
            _ => Ok(false),
        }
    }
}

fn prints_alike(logged: &ColumnTypeRow, planned: &ColumnTypeRow) -> bool {
    let bases = logged.base.as_deref().zip(planned.base.as_deref());
    bases.is_some_and(|(a, b)| {
        a == b
            || SAME_TEXT_TYPES
                .iter()
                .any(|types| types.contains(&a) && types.contains(&b))
    })
}

/// Returns the `typname` of a user-defined type that is written as `sql`.
fn catalog_type_name(sql: &str) -> String {
    let name = sql.rsplit('.').next().unwrap_or(sql).replace('"', "");
    match name.strip_suffix("[]") {
        Some(element) => format!("_{element}"),
        None => name,
    }
}
