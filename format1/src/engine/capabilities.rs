//! Static capabilities and limits of an engine, independent of its version and settings. A new
//! engine defines these first.

pub struct EngineFacts {
    /// The engine's display name.
    pub title: &'static str,
    /// The URL schemes that select the engine.
    pub schemes: &'static [&'static str],
    /// Whether a database is a file, whose path is given in the URL.
    pub is_file: bool,
    /// Whether the database that a URL names can contain several schemas.
    pub has_schemas: bool,
    pub lexis: SyntaxRules,
    pub names: IdentifierRules,
    pub keys: ConstraintSupport,
    pub objects: ObjectBehavior,
    /// Whether the engine is dynamically typed, so that any column can store any value.
    pub takes_any_value: bool,
}

/// The lexical rules of an engine's SQL dialect.
pub struct SyntaxRules {
    /// The identifier quote character, which is doubled inside an identifier.
    pub quote: char,
    /// Whether stored DDL retains its SQL comments.
    pub comments: bool,
    /// Whether string literals support backslash escapes and character set introducers.
    pub escapes: bool,
    /// Whether `e'…'` is a string literal with backslash escapes.
    pub escaped_texts: bool,
    /// Whether `"…"` is a string literal rather than an identifier.
    pub double_quoted_texts: bool,
    /// Whether `[…]` is a quoted identifier.
    pub bracketed_names: bool,
}

impl SyntaxRules {
    /// Quotes an identifier for use in a SQL statement.
    pub fn quoted(&self, name: &str) -> String {
        let quote = self.quote;
        let doubled = name.replace(quote, &format!("{quote}{quote}"));
        format!("{quote}{doubled}{quote}")
    }
}

pub struct IdentifierRules {
    /// The case folding used to compare column names.
    pub fold: CaseFolding,
    /// Whether table names are always case-insensitive. If false, the server's settings decide.
    pub folds_tables: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CaseFolding {
    /// Case-sensitive comparison.
    Exact,
    /// Case-insensitive for ASCII only: `A` equals `a`, but `Ä` differs from `ä`.
    Ascii,
    Unicode,
}

/// An engine's support for keys, indexes and CHECK constraints.
pub struct ConstraintSupport {
    /// Whether primary keys are created after loading, because one sort is cheaper than maintaining
    /// the index for each row.
    pub after_rows: bool,
    /// Whether foreign keys are part of the table's CREATE TABLE statement.
    pub in_definition: bool,
    /// Whether adding a foreign key validates the existing rows.
    pub are_checked: bool,
}

/// The behavior of an engine's triggers, types and other schema objects.
pub struct ObjectBehavior {
    /// Whether triggers fire on the changes that CDC applies.
    pub triggers_see_applied: bool,
}
