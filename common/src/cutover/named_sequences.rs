//! Decides how far to advance the sequences that are identified by name instead of by a column: those
//! that the job ties to columns, and those that the other engine has under the same name.

use serde::Deserialize;

use super::Side;
use super::block_scope::table_on_side;
use super::sequence_values::column_name_on_side;
use crate::base::error_code::{Code, Failure};
use crate::plan::Plan;
use crate::schema::{CanonicalType, TableRef};
use crate::spec::job::JobSpec;
use crate::spec::sequence_tie::SequenceTie;

/// A sequence of a database.
#[derive(Clone, Debug, Deserialize)]
pub struct Sequence {
    pub name: TableRef,
    /// Whether loading a table advances the sequence, because the catalog links it to a column.
    pub is_linked: bool,
    pub can_read: bool,
    pub can_update: bool,
}

/// The next value and the direction of a sequence.
#[derive(Clone, Copy, Debug)]
pub struct SequenceState {
    pub next: i128,
    pub ascends: bool,
    pub cycles: bool,
}

/// A column whose values a sequence must pass, with the names on the sequence's side.
#[derive(Clone, Debug)]
pub struct TiedColumn {
    pub table: TableRef,
    pub name: String,
    pub is_negated: bool,
    pub is_indexed: bool,
}

/// The values to which one sequence is advanced, by whole increments and never backwards.
#[derive(Clone, Debug)]
pub struct SequenceAdvance {
    pub name: TableRef,
    pub columns: Vec<TiedColumn>,
    /// The sequence of this name on the other side.
    pub namesake: Option<TableRef>,
    /// The state of `namesake`, once it is read. It is ignored if the directions differ.
    pub state: Option<SequenceState>,
    /// Whether other tenants may use the sequence meanwhile.
    pub is_shared: bool,
}

impl Sequence {
    /// Describes an accessible sequence of the default schema that belongs to no column.
    pub fn standalone(name: String) -> Sequence {
        Sequence {
            name: TableRef { schema: None, name },
            is_linked: false,
            can_read: true,
            can_update: true,
        }
    }

    fn is_tied_by(&self, tie: &SequenceTie) -> bool {
        self.name.to_string().eq_ignore_ascii_case(&tie.sequence)
    }

    fn can_advance(&self) -> bool {
        self.can_read && self.can_update
    }

    /// Returns the one of `others` with this sequence's name. Engines fold names differently.
    pub fn counterpart<'a>(&self, others: &'a [Sequence]) -> Option<&'a Sequence> {
        let similar = others.iter().filter(|other| {
            other.name.schema == self.name.schema
                && other.name.name.eq_ignore_ascii_case(&self.name.name)
        });
        similar.max_by_key(|other| other.name == self.name)
    }

    /// Returns the counterpart if the accounts can transfer its value.
    fn namesake<'a>(&self, others: &'a [Sequence]) -> Option<&'a Sequence> {
        let closest = self.counterpart(others)?;
        (closest.can_read && self.can_advance()).then_some(closest)
    }
}

impl SequenceState {
    /// Parses a row that holds the next value, the increment, and 1 if the sequence cycles.
    pub fn from_row(row: &[Option<String>]) -> Option<SequenceState> {
        let cell = |at: usize| row.get(at)?.as_ref()?.parse::<i128>().ok();
        Some(SequenceState {
            next: cell(0)?,
            ascends: cell(1)? >= 0,
            cycles: cell(2)? != 0,
        })
    }

    /// Returns whether this sequence would repeat values that `other` has generated. Cycles have no order.
    pub fn is_behind(&self, other: &SequenceState) -> bool {
        self.ascends == other.ascends
            && !(self.cycles || other.cycles)
            && self.next != other.next
            && (self.next < other.next) == self.ascends
    }
}

/// Returns whether the job may have sequences to advance by name. Within one engine, the values of
/// sequences are migrated as objects.
pub fn has_named_sequences(plan: &Plan, spec: &JobSpec) -> bool {
    let (from, to) = (plan.source.engine, plan.target.engine);
    let has_namesakes =
        from != to && !from.facts().is_file && !to.facts().is_file && !spec.makes_tables();
    has_namesakes || !spec.sequences.is_empty() || !plan.translated_sequences().is_empty()
}

/// Returns how to advance the sequences of `side`, which are `own`; `others` are those of the other
/// side. Fails if a tie cannot be honored.
pub fn plan_advances(
    plan: &Plan,
    spec: &JobSpec,
    side: Side,
    (own, others): (&[Sequence], &[Sequence]),
) -> Result<Vec<SequenceAdvance>, Failure> {
    let ties = &spec.sequences;
    let is_known = |tie: &SequenceTie| {
        own.iter()
            .chain(others)
            .any(|sequence| sequence.is_tied_by(tie))
    };
    if let Some(tie) = ties.iter().find(|tie| !is_known(tie)) {
        return Err(invalid_tie(tie, "neither database has this sequence"));
    }
    let namesakes = if plan.source.engine == plan.target.engine {
        &[][..]
    } else {
        others
    };
    let mut advances = Vec::new();
    for sequence in own {
        let own_ties = ties.iter().filter(|tie| sequence.is_tied_by(tie));
        let columns = own_ties.map(|tie| tied_column(plan, side, tie));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        if !columns.is_empty() && !sequence.can_advance() {
            let what = format!(
                "the account may not advance sequence {} on the {side}",
                sequence.name
            );
            return Err(Failure::new(Code::Privileges, what)
                .fix("-- grant it SELECT and UPDATE on that sequence"));
        }
        let namesake = sequence
            .namesake(namesakes)
            .map(|namesake| namesake.name.clone());
        if namesake.is_some() || !columns.is_empty() {
            advances.push(SequenceAdvance {
                name: sequence.name.clone(),
                columns,
                namesake,
                state: None,
                is_shared: spec.shares_tables() || spec.has_filters(),
            });
        }
    }
    Ok(advances)
}

fn tied_column(plan: &Plan, side: Side, tie: &SequenceTie) -> Result<TiedColumn, Failure> {
    use CanonicalType as T;
    let found = plan.tables.iter().find_map(|planned| {
        let rest = tie
            .column
            .strip_prefix(planned.source.full_name().as_str())?;
        let source = planned.source.column(rest.strip_prefix('.')?)?;
        let table = table_on_side(planned, side);
        let column = match side {
            Side::Source => source,
            Side::Target => table.column(&column_name_on_side(planned, side, &source.name))?,
        };
        Some((table, column))
    });
    let (table, column) =
        found.ok_or_else(|| invalid_tie(tie, "the job migrates no such column"))?;
    if !matches!(
        column.canonical,
        T::Int { .. } | T::Decimal { .. } | T::Numeric
    ) {
        return Err(invalid_tie(
            tie,
            "the column has no integer or decimal type",
        ));
    }
    Ok(TiedColumn {
        is_indexed: table.has_index_on(&column.name),
        table: table.place(),
        name: column.name.clone(),
        is_negated: tie.is_negated,
    })
}

fn invalid_tie(tie: &SequenceTie, reason: &str) -> Failure {
    let what = format!(
        "sequence {} cannot be tied to {}: {reason}",
        tie.sequence, tie.column
    );
    Failure::new(Code::RuleInvalid, what).fix("-- correct `sequences` in the job file")
}

/// Returns the names of the `target` sequences in the job's schemas that nothing advances.
pub fn idle_sequences(spec: &JobSpec, source: &[Sequence], target: &[Sequence]) -> Vec<String> {
    let ties = &spec.sequences;
    let is_mapped = |schema: &String| spec.schema_map.iter().any(|(_, to)| to == schema);
    let idle = target.iter().filter(|sequence| {
        !sequence.is_linked
            && sequence.name.schema.iter().all(is_mapped)
            && sequence.namesake(source).is_none()
            && !ties.iter().any(|tie| sequence.is_tied_by(tie))
    });
    idle.map(|sequence| sequence.name.to_string()).collect()
}
