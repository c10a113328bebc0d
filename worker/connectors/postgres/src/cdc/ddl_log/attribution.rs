//! Attributes the writes of catalog rows to the parts of definitions. Performs no I/O.
//!
//! The catalog identifies a row that still exists. A deleted row is attributed to every table that its
//! transaction invalidated, or else only to a kind of object.

use std::collections::{BTreeMap, BTreeSet};

use common::archive::ddl_log::{COMMENT_KIND, DdlCommit, DdlSubject, DefinitionPart as Part};
use common::schema::history::TableHistory;

use super::catalog_history::{Catalog, CatalogHistory, NewRelation, RowHistory};
use super::catalog_rows::{CatalogRow, CurrentCatalog, RowRole};
use crate::cdc::position::lsn_position;

/// The kinds of objects whose drop deletes a row of each catalog.
pub(crate) const OBJECT_KINDS: &[(Catalog, &[&str])] = &[
    (Catalog::Type, &["type", "domain"]),
    (Catalog::Enum, &["type"]),
    (Catalog::Constraint, &["check"]),
    (
        Catalog::Description,
        &[COMMENT_KIND, "comment on index", "comment on constraint"],
    ),
    (Catalog::Sequence, &["sequence"]),
    (Catalog::Rewrite, &["view", "materialized view", "rule"]),
    (Catalog::Proc, &["function", "procedure", "aggregate"]),
    (Catalog::Trigger, &["trigger"]),
    (Catalog::Policy, &["policy"]),
    (Catalog::Namespace, &["schema"]),
    (Catalog::Extension, &["extension"]),
    (Catalog::StatisticExt, &["statistics"]),
];

struct Attribution<'a> {
    catalog: &'a CurrentCatalog,
    history: &'a CatalogHistory,
    /// The tables at the start, by OID.
    base: BTreeMap<u32, (&'a String, &'a TableHistory)>,
    /// The earlier name of each renamed table, and the commit that changed it.
    renamed: BTreeMap<u32, (String, u64)>,
    /// The commits that wrote a current row outside `pg_class`.
    defining: BTreeSet<u64>,
    /// The catalog and the first and last commit of each deleted row.
    lifetimes: BTreeSet<(Catalog, u64, u64)>,
    end: u64,
    periods: u64,
    parts: BTreeMap<(u64, DdlSubject), BTreeSet<Part>>,
}

/// Returns the commits of `history` up to `end`. `tables` has the identities at its start.
pub(crate) fn attribute(
    catalog: &CurrentCatalog,
    history: &CatalogHistory,
    tables: &BTreeMap<String, TableHistory>,
    end: u64,
) -> Vec<DdlCommit> {
    let rows = Vec::from_iter(catalog.rows.iter().filter_map(|row| {
        let written = history.current.get(&row.version())?;
        (!written.commits.is_empty()).then_some((row, written))
    }));
    let defining = rows.iter().filter(|(row, _)| row.catalog != Catalog::Class);
    let base = tables
        .iter()
        .filter_map(|table| Some((table.1.table_id? as u32, table)));
    let mut attribution = Attribution {
        catalog,
        history,
        base: base.collect(),
        renamed: BTreeMap::new(),
        defining: defining
            .flat_map(|(_, written)| written.commits.clone())
            .collect(),
        end,
        lifetimes: history
            .deleted
            .iter()
            .filter_map(|(catalog, row)| {
                Some((*catalog, *row.commits.first()?, *row.commits.last()?))
            })
            .collect(),
        periods: 0,
        parts: BTreeMap::new(),
    };
    attribution.add_renames(&rows);
    for (row, written) in rows {
        attribution.add_current_row(row, written);
    }
    attribution.add_dropped_tables();
    for (catalog, row) in &history.deleted {
        attribution.add_deleted_row(*catalog, row);
    }
    attribution.resolve_reused_names();
    Vec::from_iter(
        attribution
            .parts
            .into_iter()
            .map(|((lsn, subject), parts)| {
                DdlCommit::new(lsn_position(lsn), history.commits[&lsn].at, subject, parts)
            }),
    )
}

impl Attribution<'_> {
    fn add(&mut self, lsn: u64, subject: DdlSubject, part: Part) {
        if lsn <= self.end {
            self.parts.entry((lsn, subject)).or_default().insert(part);
        }
    }

    fn add_to_table(&mut self, lsn: u64, oid: u32, part: Part) {
        let earlier = self.renamed.get(&oid).filter(|(_, until)| lsn < *until);
        let name = earlier
            .map(|(name, _)| name)
            .or(self.catalog.tables.get(&oid));
        if let Some(name) = name.cloned() {
            self.add(lsn, DdlSubject::Table(name), part);
        }
    }

    /// Returns the part for both ends of a period of unknown definition that ends with commit `last`.
    fn new_period(&mut self, last: u64) -> Part {
        self.periods += 1;
        if last <= self.end {
            Part::Overwritten(self.periods)
        } else {
            Part::Unknown
        }
    }

    fn full_name(&self, relation: &NewRelation) -> String {
        match self.catalog.schema_prefixes.get(&relation.schema) {
            Some(prefix) => format!("{prefix}{}", relation.name),
            None => format!("oid_{}.{}", relation.schema, relation.name),
        }
    }

    /// Returns whether a commit only replaced files, as TRUNCATE and REINDEX do.
    fn only_rewrites(&self, lsn: u64) -> bool {
        self.history.commits[&lsn].drops_files && !self.defining.contains(&lsn)
    }

    /// Returns whether a commit wrote `pg_class` for the sake of an option or a privilege.
    fn sets_options(&self, lsn: u64) -> bool {
        let commit = &self.history.commits[&lsn];
        !commit.drops_files
            && commit
                .catalogs
                .iter()
                .all(|catalog| *catalog == Catalog::Class)
    }

    fn add_renames(&mut self, rows: &[(&CatalogRow, &RowHistory)]) {
        let classes = rows.iter().filter(|(row, _)| row.role == RowRole::Options);
        let first_names = BTreeMap::from_iter(classes.filter(|(_, written)| written.is_new).map(
            |(row, written)| {
                let name = written.relation.as_ref().map(|new| self.full_name(new));
                (
                    row.relation,
                    name.unwrap_or(format!("oid_{}", row.relation)),
                )
            },
        ));
        for (row, written) in rows.iter().filter(|(row, _)| row.role == RowRole::Name) {
            let (oid, updates) = (
                row.relation,
                &written.commits[usize::from(written.is_new)..],
            );
            let (Some(&first), Some(&last)) = (updates.first(), updates.last()) else {
                continue;
            };
            let old = self
                .base
                .get(&oid)
                .map(|table| table.0)
                .or(first_names.get(&oid));
            let new = self.catalog.tables.get(&oid);
            if let Some(old) = old
                .filter(|old| new.is_some_and(|new| new != *old))
                .cloned()
            {
                self.add(first, DdlSubject::Table(old.clone()), Part::Dropped);
                self.add_to_table(first, oid, Part::Created);
                self.renamed.insert(oid, (old, first));
            }
            if first < last {
                let period = self.new_period(last);
                self.add_to_table(first, oid, period.clone());
                self.add_to_table(last, oid, period);
            }
        }
    }

    fn add_current_row(&mut self, row: &CatalogRow, written: &RowHistory) {
        let oid = row.relation;
        let title = self.catalog.other_relations.get(&oid);
        let title = title
            .or((row.role == RowRole::Object).then_some(&row.name))
            .cloned();
        let ids = self
            .base
            .get(&oid)
            .into_iter()
            .flat_map(|table| &table.1.column_ids);
        let old_names = ids
            .filter(|(_, id)| **id == row.number)
            .map(|(name, _)| name);
        let columns = Vec::from_iter(old_names.chain([&row.name]).cloned().map(Part::Column));
        for (no, &lsn) in written.commits.iter().enumerate() {
            let creates = written.is_new && no == 0;
            let is_rewrite = row.catalog == Catalog::Class && !creates && self.only_rewrites(lsn);
            if let Some(title) = &title {
                // A view's text does not follow from the types of its columns.
                if !is_rewrite
                    && row.role != RowRole::Dependency
                    && (oid == 0 || row.catalog != Catalog::Enum)
                {
                    let is_member = matches!(
                        row.catalog,
                        Catalog::Enum
                            | Catalog::Constraint
                            | Catalog::Description
                            | Catalog::Attribute
                    );
                    let part = if creates && !is_member {
                        Part::Created
                    } else {
                        Part::Other
                    };
                    self.add(lsn, DdlSubject::Object(title.clone()), part);
                }
                continue;
            }
            let parts = match row.role {
                RowRole::Options if self.sets_options(lsn) => vec![Part::Other],
                RowRole::Options => vec![Part::Incidental],
                _ if is_rewrite => continue,
                RowRole::Creation if creates => vec![Part::Created],
                RowRole::Column | RowRole::Dependency
                    if row.role == RowRole::Column || !creates =>
                {
                    if row.number == 0 {
                        vec![Part::Other]
                    } else {
                        columns.clone()
                    }
                }
                RowRole::Key if creates || !self.history.is_complete => {
                    vec![Part::Key(row.name.clone())]
                }
                // The key may have had another name.
                RowRole::Key => vec![Part::Key(row.name.clone()), Part::DroppedKey],
                _ => continue,
            };
            for part in parts {
                self.add_to_table(lsn, oid, part);
            }
        }
    }

    /// The last commit that invalidated a missing table has dropped it.
    fn add_dropped_tables(&mut self) {
        // The commits that altered a row, each with the commit that deleted the row.
        let (history, mut writes) = (self.history, BTreeSet::new());
        let (mut table_drops, mut key_drops) = (BTreeSet::new(), BTreeSet::new());
        for (catalog, row) in &history.deleted {
            let last = row.commits.last().copied().unwrap_or_default();
            match catalog {
                Catalog::Type => table_drops.extend([last]),
                Catalog::Index | Catalog::Constraint => key_drops.extend([last]),
                _ => {}
            }
            let altering = row.commits.iter().filter(|lsn| match catalog {
                Catalog::Class => self.sets_options(**lsn),
                Catalog::Trigger => false,
                _ => true,
            });
            writes.extend(altering.map(|lsn| (*lsn, last)));
        }
        let mut dropped = BTreeMap::new();
        for (&lsn, commit) in history.commits.iter().rev() {
            for oid in &commit.invalidated {
                let missing = self
                    .base
                    .get(oid)
                    .filter(|_| !self.catalog.tables.contains_key(oid));
                let Some(subject) = missing.map(|table| DdlSubject::Table(table.0.clone())) else {
                    continue;
                };
                let last = *dropped.entry(*oid).or_insert(lsn);
                if last == lsn && table_drops.contains(&lsn) {
                    self.add(lsn, subject, Part::Dropped);
                } else if writes.contains(&(lsn, last)) || key_drops.contains(&lsn) {
                    self.add(lsn, subject, Part::Unknown);
                }
            }
        }
    }

    /// A dropped table is listed under its first name, which another table may have taken before the
    /// drop. The name is then replaced at that time, and outlives the drop.
    fn resolve_reused_names(&mut self) {
        let mut holders =
            BTreeMap::from_iter(self.base.values().map(|table| (table.0.clone(), 1u32)));
        for ((_, subject), parts) in &mut self.parts {
            let DdlSubject::Table(name) = subject else {
                continue;
            };
            let count: &mut u32 = holders.entry(name.clone()).or_default();
            *count = count.saturating_sub(u32::from(parts.contains(&Part::Dropped)));
            if parts.contains(&Part::Created) {
                parts.extend((*count > 0).then_some(Part::Dropped));
                *count += 1;
            } else if *count > 0 && parts.remove(&Part::Dropped) {
                parts.insert(Part::Unknown);
            }
        }
    }

    fn add_deleted_row(&mut self, catalog: Catalog, row: &RowHistory) {
        let (Some(&first), Some(&last)) = (row.commits.first(), row.commits.last()) else {
            return;
        };
        let history = self.history;
        let (writer, dropper) = (&history.commits[&first], &history.commits[&last]);
        let period = self.new_period(last);
        // A renamed table has a name that the row's creation does not show.
        let may_be_renamed = catalog == Catalog::Type && row.commits.len() > 2;
        if (catalog == Catalog::Class || may_be_renamed)
            && row.is_new
            && let Some(name) = self.short_lived_table(row, first, last)
        {
            self.add(first, DdlSubject::Table(name.clone()), Part::Created);
            self.add(last, DdlSubject::Table(name), Part::Dropped);
        }
        for &oid in &dropper.invalidated {
            if matches!(catalog, Catalog::Index | Catalog::Constraint) {
                if !row.is_new {
                    self.add_to_table(last, oid, Part::DroppedKey);
                }
                if first < last && writer.invalidated.contains(&oid) {
                    self.add_to_table(first, oid, period.clone());
                    self.add_to_table(last, oid, period.clone());
                }
            }
        }
        // Such rows also belong to foreign keys and to relations, which have their own entries.
        let lives_with = |owner: Catalog| self.lifetimes.contains(&(owner, first, last));
        let is_dependent = match catalog {
            Catalog::Trigger => lives_with(Catalog::Constraint),
            Catalog::Type => lives_with(Catalog::Class) || !row.is_new,
            Catalog::Description | Catalog::Sequence => lives_with(Catalog::Type),
            Catalog::Constraint => true,
            _ => false,
        };
        let is_temporary =
            writer.creates_temporary && lives_with(Catalog::Class) && !dropper.drops_files;
        let is_transient = first < last && !is_dependent && !is_temporary;
        let kinds = OBJECT_KINDS.iter().filter(|listing| listing.0 == catalog);
        for (no, kind) in kinds.flat_map(|listing| listing.1).enumerate() {
            let subject = DdlSubject::Kind((*kind).to_owned());
            if !row.is_new {
                self.add(last, subject.clone(), Part::Dropped);
            }
            if no == 0 && is_transient {
                self.add(first, subject.clone(), period.clone());
                self.add(last, subject, period.clone());
            }
        }
    }

    /// Returns the table that a `pg_class` row may have defined between two commits.
    fn short_lived_table(&self, row: &RowHistory, first: u64, last: u64) -> Option<String> {
        if let Some(new) = &row.relation {
            return (new.is_table && !new.is_temporary).then(|| self.full_name(new));
        }
        let [creator, dropper] = [first, last].map(|lsn| &self.history.commits[&lsn]);
        let has_row_type = [creator, dropper]
            .iter()
            .all(|commit| commit.catalogs.contains(&Catalog::Type));
        let oid = creator
            .invalidated
            .intersection(&dropper.invalidated)
            .find(|oid| {
                self.history.created_files.contains(*oid) && !self.catalog.tables.contains_key(*oid)
            })?;
        has_row_type.then(|| format!("oid_{oid}"))
    }
}
