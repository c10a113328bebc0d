//! Translates views and scalar expressions between engines.
//!
//! One pass over the `sqlparser` syntax tree gives every node a type and its SQL for the target.
//! Only constructs with a rule are accepted. Wherever the source returns a value, the translation
//! returns the same one, or else has a *caveat* that names the data for which it may not. Views
//! report their caveats, because their rows can be compared. Constraints, defaults and generated
//! columns with a caveat are refused.
//!
//! Input size, nesting, work and output size are bounded, because planning runs on the coordinator.

mod aggregates;
mod arithmetic;
mod assignment;
mod case_folding;
mod columns;
mod comparison;
mod context;
mod conversion;
mod expression;
mod from_clause;
mod functions;
mod parse;
mod patterns;
mod query;
mod relations;
mod scope;
mod select;
mod temporal;
mod text;
mod value;
mod zero_division;

use std::collections::BTreeSet;

use self::context::Context;
pub use self::relations::Relations;
pub(crate) use self::relations::TimeZones;
use self::value::Output;
use crate::schema::{Column, EndpointFacts, Engine, TableRef, TableSchema};

/// The caveat of a translation for a target that cannot compute in the session's time zone.
pub(crate) const UTC_CAVEAT: &str =
    "it uses the session's time zone on the source, but UTC on the target";

/// An engine and the version string that its server reports.
#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    pub engine: Engine,
    pub version: &'a str,
}

impl<'a> From<&'a EndpointFacts> for Server<'a> {
    fn from(facts: &'a EndpointFacts) -> Self {
        Server {
            engine: facts.engine,
            version: &facts.version,
        }
    }
}

/// The reason why SQL is not translated. It is displayed as a clause that can follow "because".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Untranslatable {
    #[error("it reads {}, which is not migrated", .0.name)]
    UnknownRelation(TableRef),
    #[error("{0}")]
    Unsupported(String),
}

type Result<T> = std::result::Result<T, Untranslatable>;

fn refuse<T>(reason: impl Into<String>) -> Result<T> {
    Err(Untranslatable::Unsupported(reason.into()))
}

/// Refuses a construct for which there is no rule.
fn unsupported<T>(construct: impl std::fmt::Display) -> Result<T> {
    const CHARS_MAX: usize = 80;
    let mut shown = construct.to_string();
    if let Some((end, _)) = shown.char_indices().nth(CHARS_MAX) {
        shown.replace_range(end.., "…");
    }
    refuse(format!("{shown} has no known equivalent on the target"))
}

/// The place in a table definition for which an expression is translated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Check,
    IndexPredicate,
    /// A key of a non-unique index. It affects no result, so caveats are tolerated.
    IndexKey,
    /// A key of a unique index. Only a caveat about the case of non-ASCII letters is tolerated.
    UniqueKey,
    /// The default of the column at this position.
    Default(usize),
    /// The generation expression of the column at this position.
    Generated(usize),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TranslatedExpression {
    pub sql: String,
    /// The target names of the columns that the expression reads.
    pub columns: Vec<String>,
    /// The caveats that the [`Purpose`] tolerates.
    pub caveats: Vec<String>,
    /// The one of `caveats` by which a constraint permits values that the source rejects.
    pub exemption: Option<String>,
    /// Whether a default is equivalent to the target's `CURRENT_TIMESTAMP`.
    pub is_current_timestamp: bool,
    /// Whether the value depends on the time zone of the session.
    pub reads_session_zone: bool,
}

/// How the values of a view's column can be compared between source and target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnComparison {
    Exact,
    /// Numbers whose last digits depend on the engine or on the order of the rows.
    Approximate,
    /// Strings that were joined in an unspecified order.
    UnorderedList,
}

#[derive(Clone, Debug)]
pub struct TranslatedView {
    /// The query for the target, in which every column has an alias.
    pub select: String,
    pub source_columns: Vec<Column>,
    pub target_columns: Vec<Column>,
    pub comparisons: Vec<ColumnComparison>,
    /// The source names of the tables and views that the query reads.
    pub reads: BTreeSet<TableRef>,
    /// Whether the rows depend on the clock or on random numbers.
    pub volatile: bool,
    /// Whether the rows depend on the time zone of the session.
    pub reads_session_zone: bool,
    /// The ways in which the view can differ on some data, as clauses.
    pub caveats: Vec<String>,
    outputs: Vec<Output>,
}

impl TranslatedView {
    /// Returns for each column the source's table and column that the view selects unchanged, if any.
    pub(crate) fn origins(&self) -> impl Iterator<Item = Option<(&TableRef, &str)>> {
        let pairs = self.outputs.iter().map(|output| output.value.pair());
        pairs.map(|pair| pair.map(|pair| (&pair.table, pair.source.name.as_str())))
    }
}

/// Returns whether `sql` creates a view with a CHECK OPTION, which a translation leaves out.
pub(crate) fn has_check_option(sql: &str, engine: Engine) -> bool {
    parse::view(sql, engine).is_ok_and(|view| view.has_check_option)
}

#[derive(Clone, Copy, Debug)]
pub struct Translator<'a> {
    from: Server<'a>,
    to: Server<'a>,
}

impl<'a> Translator<'a> {
    pub fn new(from: Server<'a>, to: Server<'a>) -> Self {
        Translator { from, to }
    }

    /// Translates a CREATE VIEW statement from the source's catalog. `schema` is the view's schema.
    pub fn view(
        &self,
        create_view: &str,
        schema: Option<&str>,
        relations: &Relations,
    ) -> Result<TranslatedView> {
        let view = parse::view(create_view, self.from.engine)?;
        let mut context = Context::new(*self, create_view, relations, None);
        // Where a database has schemas, the catalog qualifies all names outside the default one.
        context.schema = schema.filter(|_| !self.from.engine.facts().has_schemas);
        let mut body = context.query(&view.query)?;
        body.rename(view.columns)?;
        let (source_columns, target_columns) = context.view_columns(&mut body.outputs)?;
        Ok(TranslatedView {
            select: context.render(&body)?,
            source_columns,
            target_columns,
            comparisons: body
                .outputs
                .iter()
                .map(|output| output.value.comparison())
                .collect(),
            volatile: context.volatile,
            reads_session_zone: context.reads_session_zone,
            caveats: Vec::from_iter(context.all_caveats().into_iter().chain(context.notes)),
            reads: context.reads,
            outputs: body.outputs,
        })
    }

    /// Translates an expression over one table. The columns of `source` and `target` correspond by
    /// position.
    pub fn expression(
        &self,
        sql: &str,
        purpose: Purpose,
        source: &TableSchema,
        target: &TableSchema,
    ) -> Result<TranslatedExpression> {
        self.zoned_expression(sql, purpose, (source, target), &TimeZones::new())
    }

    /// Like [`Translator::expression`], for a table whose columns the job may convert in a time zone.
    pub(crate) fn zoned_expression(
        &self,
        sql: &str,
        purpose: Purpose,
        tables: (&TableSchema, &TableSchema),
        time_zones: &TimeZones,
    ) -> Result<TranslatedExpression> {
        let expr = parse::expression(sql, self.from.engine)?;
        let relations = Relations::default();
        let mut context = Context::new(*self, sql, &relations, Some(purpose));
        context.table = Some(tables);
        context.time_zones.clone_from(time_zones);
        context.table_expression(&expr, purpose)
    }
}
