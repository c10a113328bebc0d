//! Decides how the serial and identity columns of a table that is created from its column list get
//! their values. Within PostgreSQL, a column keeps the source's sequence and its options: with a
//! second sequence, a default and an application's `nextval` would issue the same keys.

use common::engine::top_level_words;
use common::plan::TablePlan;
use common::schema::{CanonicalType, Column, ColumnDefault};
use common::sql::lexer::Syntax;

use crate::connection::quote::{ident, qualified, quote_literal};

pub(crate) const SYNTAX: Syntax = Syntax {
    escape_strings: true,
    ..Syntax::STANDARD
};

/// The sequence of an identity or serial column.
pub(crate) struct OwnedSequence {
    /// The name as written in SQL.
    pub name: String,
    /// `ALWAYS` or `BY DEFAULT` for an identity column.
    pub identity: Option<&'static str>,
    /// The contents of the parentheses after `AS IDENTITY`.
    pub options: String,
}

impl OwnedSequence {
    pub(crate) fn unqualified_name(&self) -> String {
        unqualified(&self.name)
    }

    /// Returns whether the sequence stands for another engine's counter, which has no options.
    pub(crate) fn is_other_engine(&self) -> bool {
        self.identity.is_some() && self.options.is_empty()
    }

    pub(crate) fn identity_clause(&self) -> Option<String> {
        let clause = format!("GENERATED {} AS IDENTITY", self.identity?);
        Some(match self.options.as_str() {
            "" => clause,
            options => format!("{clause} ({options})"),
        })
    }
}

fn unqualified(name: &str) -> String {
    let tokens = SYNTAX.tokens(name);
    tokens.last().map(|name| name.value()).unwrap_or_default()
}

/// Returns the `nextval` call of a serial column.
pub(crate) fn serial_default(column: &Column) -> Option<&str> {
    match &column.default {
        Some(ColumnDefault::Expression(call)) if column.auto_increment => {
            Some(call.as_str()).filter(|call| call.starts_with("nextval('"))
        }
        _ => None,
    }
}

/// Returns the sequence of a target column, if the column has one.
pub(crate) fn planned_sequence(plan: &TablePlan, column: &Column) -> Option<OwnedSequence> {
    if !column.auto_increment {
        return None;
    }
    let mut counters = plan
        .source
        .columns
        .iter()
        .filter(|column| column.auto_increment);
    let source = counters.find(|source| {
        let target = plan.target_column(&source.name);
        target.is_some_and(|target| target.name == column.name)
    });
    let Some(call) = serial_default(column) else {
        let kept = source.and_then(|source| source_identity(plan, source, column));
        return Some(kept.unwrap_or_else(|| OwnedSequence {
            name: ident(&format!("{}_{}_seq", plan.target.name, column.name)),
            identity: Some("BY DEFAULT"),
            options: String::new(),
        }));
    };
    // A column can own one sequence and draw from another, such as one that all tables share.
    let called = called_sequence(call)?;
    let source_call = source.and_then(serial_default).and_then(called_sequence);
    let owned = source.and_then(|source| source_serial(plan, source));
    let other = owned.filter(|owned| source_call.as_deref() != Some(*owned));
    Some(OwnedSequence {
        name: other.map_or(called, str::to_owned),
        identity: None,
        options: String::new(),
    })
}

/// Returns the name of the sequence in a `nextval` call, as the plan's objects spell it.
fn called_sequence(call: &str) -> Option<String> {
    let (name, _) = call.strip_prefix("nextval('")?.split_once("'::")?;
    Some(name.replace("''", "'"))
}

/// An owned sequence is always in its table's schema.
fn in_target_schema(plan: &TablePlan, name: &str) -> String {
    let name = unqualified(name);
    match &plan.target.schema {
        Some(schema) => qualified(schema, &name),
        None => ident(&name),
    }
}

/// Returns the name of the sequence that a source column owns.
fn source_serial<'a>(plan: &'a TablePlan, source: &Column) -> Option<&'a str> {
    let suffix = format!(".{}", ident(&source.name));
    let statements = SYNTAX.split(plan.source.native_ddl.as_deref()?, ";\n");
    statements
        .into_iter()
        .find_map(|sql| match top_level_words(SYNTAX, sql)[..] {
            ["ALTER", "SEQUENCE", name, "OWNED", "BY", owner] if owner.ends_with(&suffix) => {
                Some(name)
            }
            _ => None,
        })
}

/// Returns the identity of a source column. Only a quoted name and numbers are taken from the DDL,
/// which may be another engine's.
fn source_identity(plan: &TablePlan, source: &Column, target: &Column) -> Option<OwnedSequence> {
    let start = format!("\n  {} ", ident(&source.name));
    let (_, rest) = plan.source.native_ddl.as_deref()?.split_once(&start)?;
    let words = top_level_words(SYNTAX, SYNTAX.split(rest, "\n").first()?);
    let keyword = words.iter().position(|word| *word == "IDENTITY")?;
    let list = words.get(keyword + 1)?;
    let listed = top_level_words(SYNTAX, &list[SYNTAX.parenthesized(list)?]);
    let ["SEQUENCE", "NAME", name, listed @ ..] = &listed[..] else {
        return None;
    };
    let name = in_target_schema(plan, name);
    // A renamed table may be one of several whose sequences have the same name on their sources.
    let is_named = plan.source.name == plan.target.name;
    let mut options = Vec::from_iter(is_named.then(|| format!("SEQUENCE NAME {name}")));
    for (option, last_word) in [
        ("START WITH", "WITH"),
        ("INCREMENT BY", "BY"),
        ("MINVALUE", "MINVALUE"),
        ("MAXVALUE", "MAXVALUE"),
        ("CACHE", "CACHE"),
    ] {
        let pair = listed.windows(2).find(|pair| pair[0] == last_word)?;
        let value: i128 = pair[1].parse().ok()?;
        // After a cast, the limit of the new type replaces that of the former.
        let value = match (option, integer_max(source)?, integer_max(target)?) {
            ("MAXVALUE", former, new) if value == former => new,
            ("MINVALUE", former, new) if value == -former - 1 => -new - 1,
            _ => value,
        };
        options.push(format!("{option} {value}"));
    }
    options.extend(listed.contains(&"CYCLE").then(|| "CYCLE".to_owned()));
    let is_always = words[..keyword].contains(&"ALWAYS");
    Some(OwnedSequence {
        name,
        identity: Some(if is_always { "ALWAYS" } else { "BY DEFAULT" }),
        options: options.join(" "),
    })
}

fn integer_max(column: &Column) -> Option<i128> {
    match column.canonical {
        CanonicalType::Int { bits, .. } => Some((1 << (bits - 1)) - 1),
        _ => None,
    }
}

/// Returns the statements that make the serial columns of `table`, an SQL name, own their sequences,
/// after the `first` actions on each sequence. They skip a staging table, whose schema lacks them.
pub(crate) fn ownership_statements(plan: &TablePlan, table: &str, first: &[&str]) -> Vec<String> {
    let mut statements = Vec::new();
    for column in &plan.target.columns {
        let Some(serial) =
            planned_sequence(plan, column).filter(|sequence| sequence.identity.is_none())
        else {
            continue;
        };
        let (sequence, column) = (in_target_schema(plan, &serial.name), ident(&column.name));
        let owned = format!("OWNED BY {table}.{column}");
        let actions = first.iter().copied().chain([owned.as_str()]);
        let alter = actions.map(|action| format!("ALTER SEQUENCE IF EXISTS {sequence} {action}"));
        if plan.source.name == plan.target.name {
            statements.extend(alter);
            continue;
        }
        // If tables of several sources were renamed apart, the first has taken the sequence.
        let block = format!(
            "BEGIN IF EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = \
             to_regclass({}) AND deptype IN ('a', 'i') AND refobjid <> to_regclass({})) THEN ALTER TABLE {table} \
             ALTER {column} DROP DEFAULT, ALTER {column} ADD GENERATED BY DEFAULT AS IDENTITY; ELSE {}; END IF; END",
            quote_literal(&sequence),
            quote_literal(table),
            Vec::from_iter(alter).join("; ")
        );
        statements.push(format!("DO {}", quote_literal(&block)));
    }
    statements
}
