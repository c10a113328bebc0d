//! Collects the key hashes of all constraints in temporary files, and finds the violations by sorting
//! them once. Memory depends on the number of constraints, not on the number of rows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::os::unix::fs::FileExt;

use common::assessment::constraint_findings::ConstraintKind;
use common::assessment::constraint_plan::Constraint;
use common::assessment::scan_result::Example;
use common::assessment::scan_result::Violation;
use common::row::digest::RowHasher;
use connector_base::Result;

use crate::task::verify::hash_spool::{HashSpool, temporary_file_error};

const EXAMPLES_MAX: usize = 3;

/// The meaning of a logged key.
#[derive(Clone, Copy)]
pub(super) enum Entry {
    Row,
    /// A row that has this key only if a loss is accepted.
    ConditionalRow,
    /// A parent, or a row that the target keeps.
    Reference,
    /// A row on which the server raised an error.
    Rejected,
}

/// A number of rows, with the file locations of some of their descriptions.
#[derive(Clone, Default)]
struct Tally {
    rows: u64,
    examples: Vec<u128>,
}

impl Tally {
    fn add(&mut self, rows: u64, examples: &[u128]) {
        self.rows += rows;
        self.examples
            .extend(examples.iter().take(EXAMPLES_MAX - self.examples.len()));
    }
}

/// The rows with one key, by constraint and [`Entry`].
type Group = BTreeMap<usize, [Tally; 4]>;

pub(super) struct Violated {
    pub constraint: usize,
    pub violation: Violation,
    pub rows: u64,
    pub examples: Vec<Example>,
}

pub(super) struct KeyLog {
    /// The key's hash; the read, constraint and entry; the offset and length of the description.
    records: HashSpool,
    descriptions: BufWriter<File>,
    description_bytes: u128,
    hasher: RowHasher,
    reads: u128,
    incomplete_reads: BTreeSet<u128>,
}

impl KeyLog {
    pub(super) fn new() -> Result<KeyLog> {
        Ok(KeyLog {
            records: HashSpool::default(),
            descriptions: BufWriter::new(tempfile::tempfile().map_err(temporary_file_error)?),
            description_bytes: 0,
            hasher: RowHasher::default(),
            reads: 0,
            incomplete_reads: BTreeSet::new(),
        })
    }

    /// Returns the number of a new read, whose entries count only after [`KeyLog::complete_read`].
    pub(crate) fn begin_read(&mut self) -> u128 {
        self.reads += 1;
        self.incomplete_reads.insert(self.reads);
        self.reads
    }

    pub(crate) fn complete_read(&mut self, read: u128) {
        self.incomplete_reads.remove(&read);
    }

    pub(super) fn push(
        &mut self,
        (read, constraint, key_set): (u128, usize, usize),
        key: &[Option<&[u8]>],
        entry: Entry,
        example: impl FnOnce() -> Example,
    ) -> Result<()> {
        self.hasher.cell(1, &key_set.to_le_bytes());
        for cell in key {
            match cell {
                Some(cell) => self.hasher.cell(1, cell),
                None => self.hasher.null(),
            }
        }
        let description = match entry {
            Entry::Reference => Vec::new(),
            _ => rmp_serde::to_vec(&example()).map_err(temporary_file_error)?,
        };
        let label = (read << 64) | ((constraint as u128) << 8) | entry as u128;
        let location = (self.description_bytes << 32) | description.len() as u128;
        self.records.push([self.hasher.finish(), label, location]);
        self.description_bytes += description.len() as u128;
        self.descriptions
            .write_all(&description)
            .map_err(temporary_file_error)
    }

    pub(crate) async fn into_violations(self, constraints: &[Constraint]) -> Result<Vec<Violated>> {
        let file = self
            .descriptions
            .into_inner()
            .map_err(temporary_file_error)?;
        let sorted = self.records.into_sorted(|_| true).await?;
        let (mut cursor, mut totals) = (sorted.cursor(), BTreeMap::new());
        while let Some([key, ..]) = cursor.peek().await? {
            let mut group = Group::new();
            while let Some([_, label, location]) = cursor.next_with_key(key).await? {
                if !self.incomplete_reads.contains(&(label >> 64)) {
                    let tallies = group.entry(((label as u64) >> 8) as usize).or_default();
                    tallies[usize::from(label as u8)].add(1, &[location]);
                }
            }
            count_violations(&group, constraints, &mut totals);
        }
        let mut found = Vec::new();
        for ((constraint, violation), tally) in totals {
            let examples = tally.examples.iter().map(|at| read_example(&file, *at));
            found.push(Violated {
                constraint,
                violation,
                rows: tally.rows,
                examples: examples.collect::<Result<_>>()?,
            });
        }
        Ok(found)
    }
}

fn read_example(file: &File, location: u128) -> Result<Example> {
    let mut bytes = vec![0; location as u32 as usize];
    file.read_exact_at(&mut bytes, (location >> 32) as u64)
        .map_err(temporary_file_error)?;
    rmp_serde::from_slice(&bytes).map_err(temporary_file_error)
}

fn count_violations(
    group: &Group,
    constraints: &[Constraint],
    totals: &mut BTreeMap<(usize, Violation), Tally>,
) {
    let has_reference = group
        .values()
        .any(|tallies| tallies[Entry::Reference as usize].rows > 0);
    for (no, [written, conditional, _, rejected]) in group {
        let mut count = |violation: Violation, tally: &Tally| {
            if tally.rows > 0 {
                totals
                    .entry((*no, violation))
                    .or_default()
                    .add(tally.rows, &tally.examples);
            }
        };
        count(Violation::Rejected, rejected);
        match constraints[*no].kind {
            ConstraintKind::Unique if written.rows > 1 => count(Violation::Duplicate, written),
            ConstraintKind::Unique if has_reference => count(Violation::Occupied, written),
            ConstraintKind::Unique if written.rows + conditional.rows > 1 => {
                count(Violation::DuplicateIfAccepted, written);
                count(Violation::DuplicateIfAccepted, conditional);
            }
            ConstraintKind::Check => count(Violation::Check, written),
            ConstraintKind::ForeignKey if !has_reference => {
                count(Violation::MissingParent, written)
            }
            _ => {}
        }
    }
}
