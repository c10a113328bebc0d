//! Static capabilities and limits of an engine, independent of its version and settings. A new
//! engine defines these first.

use crate::row::cell_encoding::CellEncoding;

pub struct EngineFacts {
    /// The engine's display name.
    pub title: &'static str,
    /// The URL schemes that select the engine.
    pub schemes: &'static [&'static str],
    /// Schemes that other drivers and frameworks use instead of the engine's primary scheme.
    pub aliases: &'static [&'static str],
    /// The URL syntax, for use in messages.
    pub url_form: &'static str,
    /// Whether a database is a file, whose path is given in the URL.
    pub is_file: bool,
    /// Whether the database that a URL names can contain several schemas.
    pub has_schemas: bool,
    /// For docs/reference/types.md: the engine's heading as a source, the module that tests its
    /// types, and an example URL.
    pub page: (&'static str, &'static str, &'static str),
    /// The server products that share this dialect but differ in types.
    pub flavours: &'static [ServerFlavor],
    /// The encoding of cells in native form. Key range bounds use the same encoding.
    pub words: CellEncoding,
    pub lexis: SyntaxRules,
    pub names: IdentifierRules,
    pub keys: ConstraintSupport,
    pub objects: ObjectBehavior,
    pub comments: CommentSupport,
    /// Whether the engine is dynamically typed, so that any column can store any value.
    pub takes_any_value: bool,
    /// Whether text values can contain NUL bytes.
    pub nul_in_text: bool,
    /// The widest DECIMAL type, if the engine limits precision.
    pub largest_decimal: Option<&'static str>,
    /// Whether the engine supports `ON UPDATE CURRENT_TIMESTAMP`.
    pub updates_timestamps: bool,
    /// Whether the server can compute row checksums itself.
    pub folds_rows: bool,
    /// Whether computing checksums on the server is cheaper than sending the rows.
    pub folds_cheaply: bool,
    /// The explanation shown when a server of this engine cannot prepare transactions, so that they
    /// are held open until the commit decision.
    pub why_held: Option<&'static str>,
    /// A description of what the source retains for a CDC job that is not running. `UID` stands for
    /// the job's UID.
    pub kept: Option<&'static str>,
    /// Whether cutover between two databases of this engine is implemented and tested end to end.
    pub is_cut_over: bool,
    /// Whether a replica is always a read-only copy of the whole server.
    pub replicates_whole: bool,
    /// Whether a primary reports the lag of each of its replicas by name.
    pub lists_lags: bool,
}

/// A server product that appears as a target in docs/reference/types.md.
pub struct ServerFlavor {
    pub title: &'static str,
    pub version: &'static str,
    /// The name of the test that covers its types.
    pub test: &'static str,
}

/// The lexical rules of an engine's SQL dialect.
pub struct SyntaxRules {
    /// The identifier quote character, which is doubled inside an identifier.
    pub quote: char,
    /// Whether stored DDL retains its SQL comments.
    pub comments: bool,
    /// The start of the versioned comment that marks a CHECK constraint as not enforced.
    pub unenforced: Option<&'static str>,
    /// Whether string literals support backslash escapes and character set introducers.
    pub escapes: bool,
    /// Whether `e'…'` is a string literal with backslash escapes.
    pub escaped_texts: bool,
    /// Whether `"…"` is a string literal rather than an identifier.
    pub double_quoted_texts: bool,
    /// Whether `[…]` is a quoted identifier.
    pub bracketed_names: bool,
    /// The function that returns the length of a string in characters.
    pub char_length: &'static str,
    /// Whether LENGTH counts bytes rather than characters.
    pub length_in_bytes: bool,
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
    pub longest: IdentifierLimit,
    /// Whether identifiers must not contain characters above U+FFFF or end with a space.
    pub is_narrow: bool,
    pub may_be_empty: bool,
    pub columns_max: usize,
    /// Reserved table name prefixes, in lower case.
    pub reserved: &'static [&'static str],
    /// The names of the system columns that every table has.
    pub system_columns: &'static [&'static str],
    /// The placeholder for a schema name in suggested commands.
    pub schema: &'static str,
    /// The name of the only schema, if the engine has just one.
    pub only_schema: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaseFolding {
    /// Case-sensitive comparison.
    Exact,
    /// Case-insensitive for ASCII only: `A` equals `a`, but `Ä` differs from `ä`.
    Ascii,
    Unicode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentifierLimit {
    Chars(usize),
    Bytes(usize),
    Any,
}

/// An engine's support for keys, indexes and CHECK constraints.
pub struct ConstraintSupport {
    /// Whether primary keys are created after loading, because one sort is cheaper than maintaining
    /// the index for each row.
    pub after_rows: bool,
    /// The maximum size of an index entry, if the engine enforces it per value rather than per
    /// definition.
    pub entry_bytes_max: Option<u64>,
    /// Whether partial indexes are supported.
    pub partial: bool,
    /// Whether the native DDL of an index includes the table name.
    pub index_names_table: bool,
    /// Whether foreign keys are part of the table's CREATE TABLE statement.
    pub in_definition: bool,
    /// Whether every foreign key must have a name.
    pub must_be_named: bool,
    /// Whether foreign key checks can be deferred to the end of the transaction.
    pub deferred: bool,
    /// Whether foreign keys may specify `SET DEFAULT`, or `SET NULL` on a NOT NULL column.
    pub sets_anything: bool,
    /// Whether the columns referenced by a foreign key must have a unique key.
    pub refer_to_unique: bool,
    /// Whether adding a foreign key validates the existing rows.
    pub are_checked: bool,
    /// Whether the server creates an index for a foreign key that has none.
    pub make_indexes: bool,
    /// Whether RESTRICT is equivalent to NO ACTION.
    pub restrict_is_no_action: bool,
    /// Whether a CHECK constraint may reference an auto-increment column or a column that a foreign
    /// key action modifies.
    pub check_changing_columns: bool,
}

/// The behavior of an engine's triggers, types and other schema objects.
pub struct ObjectBehavior {
    /// Whether triggers fire on the changes that CDC applies.
    pub triggers_see_applied: bool,
    /// Whether tables can depend on types or sequences, which a reload must then also create.
    pub are_needed_by_tables: bool,
    /// Whether values can be added to an enum type without a record in the change log.
    pub get_labels_unseen: bool,
}

pub enum CommentSupport {
    None,
    Any,
    /// The maximum lengths, in characters, of a table comment and of a column comment.
    UpTo(usize, usize),
}
