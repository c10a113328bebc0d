//! Does at the target what the source's foreign keys have done and its log doesn't tell: see
//! [`common::change::cascade`]. Children are looked for in the target's open transaction, and changed like any rows.
//!
//! What follows from deleted parents is done after a whole set of changes, for all of them at once. Later changes of
//! children overtake it. That is right unless they give a value anew that it is about: a parent's is seen here, a
//! child's key is refused by the target, and the set is read again with that table's changes in the log's order.
//!
//! Over a copy nothing is looked for when a parent is deleted: no index is there yet, and a child that was gone when it was to
//! be copied leads to none of its own. Their children are left to [`super::orphans`]; only those of a parent whose
//! values come back, which are no orphans then, are looked for at that moment.

use std::collections::{BTreeSet, HashSet};
use std::hash::BuildHasher;

use common::change::Op;
use common::change::cascade::{self, Cascade, Cascades, Due, Fate, cells};
use common::change::net::{NetChanges, Row};
use common::code::Code;
use common::id::TableNo;
use common::limits;
use common::plan::TablePlan;
use common::schema::{CanonicalType, TableSchema};
use common::value::RowBatch;

use super::{Image, Set, Table, about};
use crate::connector::search::{Among, Search, columns_at};
use crate::connector::{Connector, Error, Result};
use crate::meter::Wait;
use crate::unit::TaskContext;

/// Values that are asked for at once.
pub(super) const VALUES_MAX: usize = 1_000;
/// Rows that are read at first: their keys, or all of them, which may be large.
const FIRST_KEYS: usize = 10_000;
const FIRST_ROWS: usize = 16;
/// Values of parents that are remembered; what becomes of more is found by the proof.
const GONE_MAX: usize = 2_000_000;

/// The keys whose work the source's log doesn't tell; none if it does.
pub async fn unlogged(ctx: &TaskContext, tables: &[TablePlan]) -> Result<Cascades> {
    let cascades = Cascades::of(tables);
    if cascades.keys().is_empty() || ctx.source()?.followable()?.logs_cascades().await? {
        return Ok(Cascades::default());
    }
    Ok(cascades)
}

/// What is yet to be done.
#[derive(Default)]
pub struct Pending {
    /// After the changes that are gathered.
    due: Due,
    /// Tables that it may change.
    reached: BTreeSet<TableNo>,
    /// Hashes of keys' numbers and values whose children were left for later.
    gone: HashSet<u64>,
    /// The same of values that a parent gave up over a copy, by any change.
    vacated: HashSet<u64>,
}

impl Pending {
    /// Notes the values that `follows` takes from their children.
    fn vacate(&mut self, follows: &Due) {
        let vacated = &mut self.vacated;
        for ((number, _), values) in follows {
            for values in values.iter().take(GONE_MAX.saturating_sub(vacated.len())) {
                vacated.insert(vacated.hasher().hash_one((number, values)));
            }
        }
    }

    /// Whether another parent had these values of a key before, since the copy began.
    pub(super) fn was_vacated(&self, number: usize, values: &Row) -> bool {
        let vacated = &self.vacated;
        vacated.contains(&vacated.hasher().hash_one((&number, values)))
    }

    pub fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Whether what is due may change rows of the table.
    pub fn reaches(&self, table: TableNo) -> bool {
        self.reached.contains(&table)
    }
}

impl Set<'_> {
    /// Whether other keys change the rows of a table `now` than `before`, unlogged: the catalogue doesn't say since
    /// when, so only a new copy is right.
    pub fn cascades_differ(&self, before: &TableSchema, now: &TableSchema) -> bool {
        !self.cascades.keys().is_empty() && cascade::differ(before, now)
    }

    /// Gathers a change and what follows from it. `checked`: the source's foreign keys were on for it.
    pub(super) async fn with_cascades(
        &mut self,
        source: &dyn Connector,
        no: TableNo,
        image: Image,
        checked: bool,
    ) -> Result<()> {
        if self.waits(no, &image, checked) {
            self.apply().await?;
        }
        let mut follows = Due::new();
        if let Some(old) = image.old.as_ref().filter(|_| checked) {
            let change = (old, image.new.as_ref());
            self.cascades.follow(no, change, &mut follows);
        }
        let (op, back) = (image.op, self.come_back(no, image.new.as_ref()));
        let gathered = self.image(no, image).await;
        if gathered.is_err() && self.pending.reaches(no) && !self.in_order.contains(&no) {
            self.tangled.get_or_insert(no);
        }
        gathered?;
        self.make_due(back);
        // A copy that was read in one snapshot may have it.
        let keys = self.cascades.keys();
        follows.retain(|(number, _), _| !self.skipped.contains(&keys[*number].child));
        if let Some((number, _)) = follows.keys().next().filter(|_| self.clock.is_some()) {
            return Err(self.in_archive(&keys[*number]));
        }
        if !self.strict {
            self.pending.vacate(&follows);
        }
        if op == Op::Delete {
            follows.retain(|(number, _), values| !self.defers(*number, values));
            self.make_due(follows);
        } else if !follows.is_empty() {
            // Children may get other keys, by which the next changes name them.
            self.apply().await?;
            self.cascade(follows.clone()).await?;
            if !self.strict {
                self.read_moved(source.followable()?, &follows).await?;
            }
        }
        Ok(())
    }

    /// Whether what is due must be done before this change.
    fn waits(&self, no: TableNo, image: &Image, checked: bool) -> bool {
        if image
            .new
            .as_ref()
            .is_some_and(|new| self.is_due_for(no, new))
        {
            return true;
        }
        if !self.pending.reaches(no) {
            return false;
        }
        let key = &self.tables[&no].key;
        let is_keyed = !key.is_empty();
        // Only then the target refuses a row that its children would take for one that is to go.
        let refers_to_key =
            |own: &Cascade| is_keyed && key.iter().all(|at| own.referenced.contains(at));
        let may_overtake = self.strict
            && checked
            && !self.in_order.contains(&no)
            && self.cascades.to(no).all(|(_, own)| refers_to_key(own));
        match (&image.old, &image.new) {
            // It was there until then, whatever had happened to it.
            (Some(_), None) => !is_keyed,
            (Some(old), Some(new)) => {
                !(may_overtake && is_keyed && cells(old, key) == cells(new, key))
            }
            (None, _) => !may_overtake,
        }
    }

    /// Whether children of this parent would be taken for those of one that was deleted.
    fn is_due_for(&self, no: TableNo, parent: &Row) -> bool {
        let is_due = |(number, key): (usize, &Cascade)| {
            let (fate, values) = key.after(parent, None)?;
            let due = self.pending.due.get(&(number, fate))?;
            let is_alike = |one: &Row| {
                one.iter()
                    .flatten()
                    .zip(values.iter().flatten())
                    .all(may_be_equal)
            };
            Some(due.contains(&values) || (self.has_text(key) && due.iter().any(is_alike)))
        };
        self.pending.is_due() && self.cascades.to(no).any(|key| is_due(key) == Some(true))
    }

    /// An archive finds no rows by their values.
    fn in_archive(&self, key: &Cascade) -> Error {
        let [parent, child] = [key.parent, key.child].map(|no| &self.tables[&no].plan.source.name);
        let what = format!(
            "a row of {parent} was deleted or got another key, and what the foreign key {} did to {child} isn't in the log",
            key.key.name
        );
        let mut error = Error::permanent(Code::SourceChanged, what);
        let fix = "cancel this backup (the same command with --cancel) and create a full one with --snapshot";
        error.failure = error.failure.fix(fix);
        error
    }

    fn make_due(&mut self, due: Due) {
        for ((number, fate), values) in due {
            let child = self.cascades.keys()[number].child;
            self.cascades.reach(child, &mut self.pending.reached);
            let held = values.iter().flatten().flatten();
            self.bytes += held
                .map(|cell| cell.len() + size_of::<Row>())
                .sum::<usize>();
            let due = self.pending.due.entry((number, fate)).or_default();
            due.extend(values);
        }
    }

    /// Leaves the children of deleted parents for later, where their rows may be newer than the change.
    fn defers(&mut self, number: usize, values: &BTreeSet<Row>) -> bool {
        if self.strict {
            return false;
        }
        let child = self.cascades.keys()[number].child;
        self.cascades.reach(child, &mut self.next.orphaned);
        // A row without a key is named by all its cells, as they are by then.
        if self.snapshots.contains_key(&child) {
            return false;
        }
        let gone = &mut self.pending.gone;
        for values in values.iter().take(GONE_MAX.saturating_sub(gone.len())) {
            gone.insert(gone.hasher().hash_one((number, values)));
        }
        true
    }

    /// What was left for later of parents that had the values of this one.
    fn come_back(&mut self, no: TableNo, new: Option<&Row>) -> Due {
        let (gone, mut due) = (&mut self.pending.gone, Due::new());
        let Some(new) = new.filter(|_| !gone.is_empty()) else {
            return due;
        };
        for (number, key) in self.cascades.to(no) {
            if let Some((fate, values)) = key.after(new, None)
                && gone.remove(&gone.hasher().hash_one((number, &values)))
            {
                due.entry((number, fate)).or_default().insert(values);
            }
        }
        due
    }

    /// Does what is due. Nothing is gathered by now.
    pub(super) async fn cascade_due(&mut self) -> Result<()> {
        self.pending.reached.clear();
        let due = std::mem::take(&mut self.pending.due);
        self.cascade(due).await
    }

    /// Depth first and page by page: one parent may have millions below it.
    async fn cascade(&mut self, due: Due) -> Result<()> {
        let mut steps = self.steps(due);
        while let Some((key, fate, mut search)) = steps.pop() {
            let (rows, is_all) = self.page(&mut search).await?;
            if !is_all {
                // To the target a text may be equal to the one that it becomes: then the same rows are found again.
                if fate.is_moved() && self.has_text(&key) {
                    search.limit = search.limit.max(rows.len() * 2);
                }
                steps.push((key.clone(), fate.clone(), search));
            }
            let follows = self.change(&key, &fate, rows).await?;
            steps.extend(self.steps(follows));
        }
        Ok(())
    }

    fn steps(&self, due: Due) -> Vec<(Cascade, Fate, Search)> {
        let mut steps = Vec::new();
        for ((number, fate), values) in due {
            let key = &self.cascades.keys()[number];
            let mut keys = vec![key.clone()];
            // A copy that has the new values leads to none below it that has the old ones.
            if !self.strict && fate.is_moved() {
                keys.extend(self.cascades.below(key));
            }
            keys.retain(|key| !self.next.apart.aside.contains_key(&key.child));
            for some in Vec::from_iter(values).chunks(VALUES_MAX) {
                for key in &keys {
                    let among = Among::Values(batch(key.columns.len(), some));
                    steps.push((key.clone(), fate.clone(), self.search(key, &fate, among)));
                }
            }
        }
        steps
    }

    fn has_text(&self, key: &Cascade) -> bool {
        let columns = columns_at(self.tables[&key.child].plan.rows(), &key.columns);
        { columns.iter() }.any(|one| matches!(one.canonical, CanonicalType::Text { .. }))
    }

    /// Of rows that go by their key nothing is needed but that, and what foreign keys are about.
    pub(super) fn search(&self, key: &Cascade, fate: &Fate, among: Among) -> Search {
        let table = &self.tables[&key.child];
        let (wanted, limit) = if *fate == Fate::Deleted && !table.key.is_empty() {
            let referenced = self
                .cascades
                .to(key.child)
                .flat_map(|(_, own)| &own.referenced);
            let needed = referenced.chain(&table.key).chain(&key.columns);
            (needed.copied().collect::<BTreeSet<usize>>(), FIRST_KEYS)
        } else {
            ((0..table.columns).collect(), FIRST_ROWS)
        };
        Search {
            table: key.child,
            wanted: wanted.into_iter().collect(),
            by: key.columns.clone(),
            among,
            limit,
        }
    }

    /// Rows that are found, with NULL where nothing was read, and whether they are all. The next search is for as many
    /// as may fit.
    pub(super) async fn page(&mut self, search: &mut Search) -> Result<(Vec<Row>, bool)> {
        let searching = self.applier.search(search);
        let found = self.meter.timed(Wait::Target, searching).await;
        let table = &self.tables[&search.table];
        let found = found.map_err(|error| about(self.job, &table.plan, error))?;
        let is_all = found.rows() < search.limit;
        let held = found.bytes() + found.rows() * table.columns * size_of::<Row>();
        if held < limits::FOLLOW_SET_BYTES / 4 {
            search.limit *= 4;
        }
        let widened = |read: Row| {
            let mut row = vec![None; table.columns];
            for (place, cell) in search.wanted.iter().zip(read) {
                row[*place] = cell;
            }
            row
        };
        Ok((rows(&found).map(widened).collect(), is_all))
    }

    /// Gives children their fate. What follows from that for theirs.
    pub(super) async fn change(
        &mut self,
        key: &Cascade,
        fate: &Fate,
        old: Vec<Row>,
    ) -> Result<Due> {
        let mut follows = Due::new();
        if old.is_empty() {
            return Ok(follows);
        }
        let mut new = Vec::new();
        for old in &old {
            if let Fate::Set(cells) = fate {
                let mut row = old.clone();
                for (place, cell) in key.columns.iter().zip(cells) {
                    row[*place].clone_from(cell);
                }
                new.push(row);
            }
            self.cascades
                .follow(key.child, (old, new.last()), &mut follows);
        }
        let table = &self.tables[&key.child];
        let applying = self
            .applier
            .apply(replacing(table, &old, &new, self.strict));
        let applied = self.meter.timed(Wait::Target, applying).await;
        applied.map_err(|error| about(self.job, &table.plan, error))?;
        self.open = true;
        self.next.touched.insert(key.child);
        Ok(follows)
    }
}

/// By some collation.
fn may_be_equal<T: AsRef<[u8]>>((one, two): (&T, &T)) -> bool {
    let [one, two] = [one, two].map(|text| text.as_ref().trim_ascii_end());
    one.eq_ignore_ascii_case(two) || !one.is_ascii() || !two.is_ascii()
}

/// No update: a column of the target may change by itself with one, as the source's hasn't. Where the target isn't
/// `exact`, its copy may have a row under the new key too.
pub(super) fn replacing(table: &Table, old: &[Row], new: &[Row], exact: bool) -> NetChanges {
    let strict = exact || new.is_empty() || table.key.is_empty();
    let deletes = if table.key.is_empty() {
        batch(table.columns, old)
    } else {
        let going = old.iter().chain(new.iter().filter(|_| !strict));
        let keys: BTreeSet<Row> = going.map(|row| cells(row, &table.key)).collect();
        batch(table.key.len(), &keys)
    };
    NetChanges {
        table: table.no,
        truncate: false,
        deletes,
        inserts: batch(table.columns, new),
        patches: Vec::new(),
        strict,
    }
}

pub(super) fn batch<'a>(columns: usize, rows: impl IntoIterator<Item = &'a Row>) -> RowBatch {
    let mut batch = RowBatch::new(columns);
    for cell in rows.into_iter().flatten() {
        match cell {
            Some(cell) => batch.push(cell),
            None => batch.push_null(),
        }
    }
    batch
}

pub(super) fn rows(batch: &RowBatch) -> impl Iterator<Item = Row> {
    let mut cells = batch.cells();
    (0..batch.rows()).map(move |_| {
        let row = cells.by_ref().take(batch.columns());
        row.map(|cell| cell.map(Box::from)).collect()
    })
}
