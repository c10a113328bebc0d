//! What is so of an engine whatever its version and settings. A new engine fills this in first.

use crate::cell::Words;

pub struct Facts {
    /// As people write it.
    pub title: &'static str,
    /// Of its URLs.
    pub schemes: &'static [&'static str],
    /// What drivers and frameworks write in place of the first of these.
    pub aliases: &'static [&'static str],
    /// What they look like, for messages.
    pub url_form: &'static str,
    /// A database is a file, and a URL its path.
    pub is_file: bool,
    /// What docs/types.md calls the engine as a source, the tests that prove its types, and a URL.
    pub page: (&'static str, &'static str, &'static str),
    /// Its servers that differ in types.
    pub flavours: &'static [Flavour],
    /// What the bytes of a cell in native form are; bounds of key ranges are written alike.
    pub words: Words,
    pub lexis: Lexis,
    pub names: Names,
    pub keys: Keys,
    pub objects: Objects,
    pub comments: Comments,
    /// A column takes values of any kind, whatever its type.
    pub takes_any_value: bool,
    /// A text may hold a NUL byte.
    pub nul_in_text: bool,
    /// Its largest DECIMAL, where that has a bound.
    pub largest_decimal: Option<&'static str>,
    /// `ON UPDATE CURRENT_TIMESTAMP`.
    pub updates_timestamps: bool,
    /// Its servers fold rows into a digest themselves ...
    pub folds_rows: bool,
    /// ... for less than sending them costs.
    pub folds_cheaply: bool,
    /// Why a transaction may be held open until the decision, where a setting would prepare it.
    pub why_held: Option<&'static str>,
    /// What a source does for a job that follows it and doesn't run; `UID` is the job's.
    pub kept: Option<&'static str>,
    /// A cutover between two of its databases is built, and tried from end to end.
    pub is_cut_over: bool,
    /// A replica is one of a whole server, and takes no writes.
    pub replicates_whole: bool,
    /// A server tells how far its replicas are behind, by their names.
    pub lists_lags: bool,
}

/// A server as a target of docs/types.md.
pub struct Flavour {
    pub title: &'static str,
    pub version: &'static str,
    /// The tests of its types.
    pub test: &'static str,
}

/// How conditions and names are written.
pub struct Lexis {
    /// Around names; doubled within one.
    pub quote: char,
    /// Definitions keep their comments.
    pub comments: bool,
    /// How a comment behind a CHECK begins that says to other versions that it isn't enforced.
    pub unenforced: Option<&'static str>,
    /// A backslash escapes, and a text may have its character set in front.
    pub escapes: bool,
    /// `e'…'` is a text in which a backslash escapes.
    pub escaped_texts: bool,
    /// `"…"` is a text, not a name.
    pub double_quoted_texts: bool,
    /// `[…]` is a name.
    pub bracketed_names: bool,
    /// The function that counts a text's characters.
    pub char_length: &'static str,
    /// LENGTH counts bytes.
    pub length_in_bytes: bool,
}

impl Lexis {
    /// A name as it stands in a statement.
    pub fn quoted(&self, name: &str) -> String {
        let quote = self.quote;
        let doubled = name.replace(quote, &format!("{quote}{quote}"));
        format!("{quote}{doubled}{quote}")
    }
}

pub struct Names {
    /// How names of columns are compared.
    pub fold: Fold,
    /// Tables that differ in case alone are always one; else the server's settings tell.
    pub folds_tables: bool,
    pub longest: Longest,
    /// No character beyond U+FFFF, and no blank at the end.
    pub is_narrow: bool,
    pub may_be_empty: bool,
    pub columns_max: usize,
    /// Beginnings of tables' names that are taken, in lower case.
    pub reserved: &'static [&'static str],
    /// Columns that every table has.
    pub system_columns: &'static [&'static str],
    /// What stands for a schema of its own in a hint.
    pub schema: &'static str,
    /// The only schema there is.
    pub only_schema: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fold {
    /// Letter by letter.
    Exact,
    /// `A` is `a`, `Ä` is not `ä`.
    Ascii,
    Unicode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Longest {
    Chars(usize),
    Bytes(usize),
    Any,
}

/// Keys, indexes and CHECK constraints.
pub struct Keys {
    /// Primary keys are made after the rows: sorting once costs less than placing each.
    pub after_rows: bool,
    /// Bytes of an index's entry, where there is a bound that only the values can tell is kept.
    pub entry_bytes_max: Option<u64>,
    /// Indexes over some rows.
    pub partial: bool,
    /// The definition of an index names its table.
    pub index_names_table: bool,
    /// A table's own definition holds its foreign keys.
    pub in_definition: bool,
    /// A foreign key must have a name.
    pub must_be_named: bool,
    /// A foreign key may be checked at the end of a transaction.
    pub deferred: bool,
    /// `SET DEFAULT`, and `SET NULL` on a column that takes none.
    pub sets_anything: bool,
    /// What is referred to needs a unique key.
    pub refer_to_unique: bool,
    /// Adding a foreign key looks at the rows that are there.
    pub are_checked: bool,
    /// A foreign key without an index gets one.
    pub make_indexes: bool,
    /// RESTRICT is NO ACTION.
    pub restrict_is_no_action: bool,
    /// A CHECK may be about a column that counts, or that a foreign key changes.
    pub check_changing_columns: bool,
}

/// Views, triggers, types, …
pub struct Objects {
    /// Triggers fire on changes that following applies.
    pub triggers_see_applied: bool,
    /// A table's definition may name a type or a sequence, which a new copy of it has to bring along.
    pub are_needed_by_tables: bool,
    /// A type may get a label, and the log has no word of that.
    pub get_labels_unseen: bool,
}

pub enum Comments {
    None,
    Any,
    /// Characters of a table's and of a column's.
    UpTo(usize, usize),
}
