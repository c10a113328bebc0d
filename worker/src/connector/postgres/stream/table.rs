//! A relation of the log as a table of the plan: which of its columns are copied, how their cells
//! are rendered, and whether it still is what the plan says.

use common::code::Code;
use common::id::TableNo;
use common::plan::TablePlan;
use common::remedy::{Action, Remedy};
use common::schema::Column;
use common::value::RowBatch;

use super::super::types;
use super::cell::{self, Render};
use super::computed::{Cell, Computed, Generated};
use super::message::{Place, Relation};
use crate::connector::{Error, Result};

/// What the server says about a column's type at this place of the log.
#[derive(Clone, Debug, serde::Deserialize)]
pub struct TypeFacts {
    /// As DDL spells it.
    pub r#type: Option<String>,
    /// Its type without domains, if that is PostgreSQL's own.
    pub base: Option<String>,
}

/// See the module.
#[derive(Debug)]
pub struct Table {
    pub no: TableNo,
    /// For messages: the plan's table.
    pub name: String,
    fields: Vec<Field>,
    /// The log can't say which of two equal rows: the change key isn't whole in old rows of which
    /// the log has the key only.
    key_is_whole: bool,
    /// A partition whose root is the plan's table.
    pub is_part: bool,
}

#[derive(Debug)]
struct Field {
    name: String,
    /// Which of the relation's columns it is; None = the log doesn't hold it, see [`Computed`].
    from: Option<usize>,
    render: Render,
    /// Of `bit(n)`.
    width: Option<usize>,
    is_identity: bool,
}

/// What a relation that isn't as planned is now.
#[derive(Debug)]
pub enum Mismatch {
    /// Its columns, as people write them.
    Drift(String),
    Refused(Error),
}

impl Table {
    /// Compares and prepares. `types` is one for each of the relation's columns, then one for each of the
    /// `generated` ones.
    pub fn new(
        no: TableNo,
        plan: &TablePlan,
        relation: &Relation,
        (types, generated): (&[TypeFacts], &[Generated]),
        is_part: bool,
        money_digits: u8,
    ) -> std::result::Result<Table, Mismatch> {
        let planned: Vec<&Column> = plan.source.copied_columns().collect();
        let native = |at: usize| types.get(at).and_then(|facts| facts.r#type.as_deref());
        let Some(places) = places(&planned, relation, (types, generated), is_part) else {
            let columns = relation.columns.iter().enumerate();
            let columns = columns.map(|(at, column)| (&*column.name, native(at).unwrap_or("?")));
            return Err(Mismatch::Drift(columns_are_now(columns)));
        };
        let name = plan.source.full_name();
        let mut fields = Vec::with_capacity(planned.len());
        for (column, at) in planned.into_iter().zip(places) {
            let base = types.get(at).and_then(|facts| facts.base.as_deref());
            let canonical = &column.canonical;
            let render = cell::render(column, canonical, plan.form, base, money_digits);
            let render = render.map_err(|reason| {
                let what = format!("{name}.{}: CDC does not support {reason}", column.name);
                Mismatch::Refused(Error::permanent(Code::LogUnusable, what))
            })?;
            fields.push(Field {
                name: column.name.clone(),
                from: relation.columns.get(at).map(|_| at),
                render,
                width: types::bit_width(&column.native_type),
                is_identity: relation.columns.get(at).is_some_and(|c| c.is_identity),
            });
        }
        let key = source_key(plan);
        let in_old = |name: &String| fields.iter().any(|f| f.is_identity && f.name == *name);
        Ok(Table {
            no,
            name,
            key_is_whole: !key.is_empty() && key.iter().all(in_old),
            fields,
            is_part,
        })
    }

    pub fn columns(&self) -> usize {
        self.fields.len()
    }

    /// What the log doesn't hold of its rows.
    pub fn computed(&self, generated: Vec<Generated>) -> Option<Computed> {
        let cell = |name: &str| {
            let at = self.fields.iter().position(|field| field.name == name)?;
            let Field { render, width, .. } = self.fields[at];
            Some(Cell { at, render, width })
        };
        let is_missing = |made: &Generated| {
            let mut fields = self.fields.iter();
            fields.any(|field| field.from.is_none() && field.name == made.name)
        };
        let missing = generated.into_iter().filter(is_missing).collect();
        Computed::new(&self.name, missing, cell)
    }

    /// An old row of which the log has the key only says which row it was.
    pub fn check_key(&self) -> Result<()> {
        if self.key_is_whole {
            return Ok(());
        }
        let what = format!(
            "cannot identify a changed row of table {} in the WAL: its replica identity does \
             not include the key",
            self.name
        );
        let mut error = Error::permanent(Code::LogUnusable, what);
        let fix = format!("ALTER TABLE {} REPLICA IDENTITY FULL", self.name);
        error.failure = error.failure.fix(fix);
        // What is logged already stays as it is.
        error.failure = error
            .failure
            .remedy(Remedy::from(Action::Resume).effect("reloads this table after that change"));
        error.failure.table = Some(self.name.clone());
        Err(error)
    }

    /// Appends a whole row. What the log doesn't have of it is taken from `old`, else listed in
    /// `unchanged` as cells of row `row`.
    pub fn push_row(
        &self,
        rows: &mut RowBatch,
        new: Tuple<'_>,
        old: Option<(Tuple<'_>, bool)>,
        row: u32,
        unchanged: &mut Vec<(u32, u32)>,
    ) -> Result<()> {
        if self.fields.is_empty() {
            rows.push_bare_row();
        }
        for (at, field) in (0u32..).zip(&self.fields) {
            let Some(from) = field.from else {
                rows.push_null();
                continue;
            };
            match new.cell(from) {
                Some(Place::Null) => rows.push_null(),
                Some(Place::Text { start, end }) => {
                    self.push(field, &new.data[start..end], rows)?
                }
                Some(Place::Unchanged) => {
                    let before = old.filter(|(_, is_key)| !is_key || field.is_identity);
                    let before = before.and_then(|(old, _)| Some((old, old.cell(from)?)));
                    match before {
                        Some((old, Place::Text { start, end })) => {
                            self.push(field, &old.data[start..end], rows)?;
                        }
                        _ => {
                            rows.push_null();
                            unchanged.push((row, at));
                        }
                    }
                }
                None => return Err(self.short()),
            }
        }
        Ok(())
    }

    /// Appends the key's cells of a row, NULL for all others.
    pub fn push_key(&self, rows: &mut RowBatch, row: Tuple<'_>) -> Result<()> {
        for field in &self.fields {
            let Some(from) = field.from else {
                rows.push_null();
                continue;
            };
            match row.cell(from) {
                Some(Place::Text { start, end }) if field.is_identity => {
                    self.push(field, &row.data[start..end], rows)?;
                }
                Some(Place::Unchanged) if field.is_identity => {
                    let what = format!(
                        "the WAL omits key column {} of a changed row of table {}, because it \
                         is an unchanged TOAST value",
                        field.name, self.name
                    );
                    return Err(Error::permanent(Code::LogUnusable, what));
                }
                Some(_) => rows.push_null(),
                None => return Err(self.short()),
            }
        }
        Ok(())
    }

    fn push(&self, field: &Field, text: &[u8], rows: &mut RowBatch) -> Result<()> {
        cell::push(&self.name, &field.name, field.render, text, rows)
    }

    fn short(&self) -> Error {
        let what = format!("a replicated row of table {} has too few columns", self.name);
        Error::permanent(Code::Internal, what)
    }
}

/// Where each planned column's type is: that of a `generated` one, which the log doesn't hold, behind those
/// of the relation. None = the relation isn't as planned.
fn places(
    planned: &[&Column],
    relation: &Relation,
    (types, generated): (&[TypeFacts], &[Generated]),
    is_part: bool,
) -> Option<Vec<usize>> {
    let made = |name: &str| generated.iter().position(|made| made.name == name);
    let is_planned = |name: &str| planned.iter().any(|column| column.name == name);
    // Newer servers may log generated columns; the target makes those that aren't copied.
    let is_read = |name: &str| is_planned(name) || made(name).is_none();
    let mut places = Vec::with_capacity(planned.len());
    let mut last = None;
    for column in planned {
        let mut logged = relation.columns.iter();
        let logged = logged.position(|found| found.name == column.name);
        // A partition's columns may be in another order than its root's.
        if logged.is_some() && logged <= last && !is_part {
            return None;
        }
        last = logged.or(last);
        let at = match logged {
            Some(at) => at,
            None => relation.columns.len() + made(&column.name)?,
        };
        if types.get(at)?.r#type.as_ref() != Some(&column.native_type) {
            return None;
        }
        places.push(at);
    }
    let read = relation.columns.iter().filter(|found| is_read(&found.name));
    let logged = places.iter().filter(|at| **at < relation.columns.len());
    (read.count() == logged.count()).then_some(places)
}

/// A tuple of a message.
#[derive(Clone, Copy, Debug)]
pub struct Tuple<'a> {
    pub data: &'a [u8],
    pub places: &'a [Place],
}

impl Tuple<'_> {
    fn cell(&self, at: usize) -> Option<Place> {
        self.places.get(at).copied()
    }
}

/// The change key by the source's names.
pub fn source_key(plan: &TablePlan) -> Vec<String> {
    let behind = |name: String| {
        let rule = plan.rule.as_ref().and_then(|rule| rule.behind(&name));
        rule.map_or(name, |rule| rule.column.clone())
    };
    plan.change_key().into_iter().map(behind).collect()
}

/// Which table of the plan a relation is.
pub fn by_name(tables: &[TablePlan], default_schema: &str, relation: &Relation) -> Option<usize> {
    tables.iter().position(|plan| {
        let schema = plan.source.schema.as_deref().unwrap_or(default_schema);
        plan.source.name == relation.name && schema == relation.schema
    })
}

/// As people write it.
pub fn columns_are_now<'a>(columns: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let columns: Vec<String> = columns
        .map(|(name, native)| format!("{name} {native}"))
        .collect();
    format!("columns are now {}", columns.join(", "))
}
