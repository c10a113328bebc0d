//! What every engine answers. Most methods have an answer that fits an engine without the thing asked
//! about: a new one begins with those that haven't.

use std::collections::BTreeMap;

use super::catalogue::Entries;
use super::facts::Facts;
use super::spelling::{Spelled, is_texty};
use super::theirs::{Said, Theirs};
use crate::code::Failure;
use crate::fidelity::Loss;
use crate::schema::{
    CanonicalType, Column, EndpointFacts, Engine, Index, SchemaObject, TableSchema,
};

/// An engine's types, names and definitions, as far as deciding depends on them.
pub trait Dialect: Sync {
    fn facts(&self) -> &'static Facts;

    /// Every type with what it holds.
    fn catalogue(&self) -> Entries;

    /// What a type of this spelling can hold; None = it isn't known here.
    fn read(&self, spelled: &Spelled) -> Option<CanonicalType>;

    /// The type of a column for the values of another engine's, in canonical and in own words; None =
    /// there is none. `table` is the source's, `referring` are those with a foreign key to it.
    fn column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)>;

    /// Keys, defaults and names of tables whose columns were made by [`Dialect::column`].
    fn finish(
        &self,
        sources: &[&TableSchema],
        tables: &mut [TableSchema],
        ends: &Ends<'_>,
        mapping: &mut Mapping,
    );

    /// Whether a column may hold such values, which its canonical type doesn't tell of.
    fn holds(&self, loss: Loss, column: &Column) -> bool;

    /// Whether a column refuses such values, or makes others of them. `version` is the server's.
    fn refuses(&self, loss: Loss, column: &Column, version: &str) -> bool;

    /// The schema that a URL leads to, as far as the URL says it.
    fn default_schema(&self, url: &str) -> Option<String>;

    /// Says what of a table's definition no other engine makes, and no column or key tells.
    fn left_out(&self, table: &TableSchema, mapping: &mut Mapping) {
        let _ = (table, mapping);
    }

    /// Rewrites the options of a `jdbc:` URL whose meaning depends on the driver that `scheme` selects.
    fn jdbc_query(&self, scheme: &str, query: &str) -> String {
        let _ = scheme;
        query.to_owned()
    }

    /// What an option of another program's URL is in ours.
    fn url_option(&self, option: &Theirs<'_>) -> Said {
        let _ = option;
        Said::Unknown
    }

    /// What a column declared as `canonical` takes all the same.
    fn held(&self, canonical: &CanonicalType) -> CanonicalType {
        canonical.clone()
    }

    /// What is lost by reading a column as its type says, where it may hold values of others.
    fn strays(&self, table: &TableSchema, source: &Column, target: &Column) -> Vec<Loss> {
        let _ = (table, source, target);
        Vec::new()
    }

    /// What the server of this version is called: engines with one dialect differ in some types.
    fn flavour(&self, version: &str) -> &'static str {
        let _ = version;
        self.facts().title
    }

    /// Tables of one flavour in the language of another.
    fn translate(
        &self,
        tables: &mut [TableSchema],
        source: &EndpointFacts,
        target: &EndpointFacts,
        mapping: &mut Mapping,
    ) {
        let _ = (tables, source, target, mapping);
    }

    /// `varchar(20) COLLATE x` as the type and the collation, where these are kept apart.
    fn split_collation(&self, spelled: &str) -> (String, Option<String>) {
        (spelled.trim().to_owned(), None)
    }

    /// A column for texts of so many characters, with its character set and collation where it needs
    /// them.
    fn text_column(&self, chars: u32, is_ascii: bool) -> (String, Option<(String, String)>);

    /// A type that other engines have no like of: arrays, domains, geometry, …
    fn is_own_kind(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Whether a column's type is called like one for texts, whatever it is to hold.
    fn is_called_text(&self, column: &Column) -> bool {
        is_texty(&column.native_type)
    }

    /// The type to cast another engine's column of numbers to, so that it is compared as one here, or `is_computed` with
    /// as widely as there. None = it needs no cast.
    fn as_number(&self, column: &Column, is_computed: bool) -> Option<&'static str> {
        let _ = (column, is_computed);
        None
    }

    /// How many of the `words` that the rest of a definition begins with its server prints, or leaves out, without any
    /// difference in meaning.
    fn needless_words(&self, words: &[&str]) -> usize {
        let _ = words;
        0
    }

    /// A column that names the values it takes.
    fn lists_values(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Whether a column's own type tells less of its values than their canonical type; `foreign` =
    /// they come from another engine.
    fn says_less(&self, column: &Column, foreign: bool) -> bool {
        let _ = (column, foreign);
        false
    }

    /// What a user may want to know of a column's new type.
    fn remark(&self, source: &Column, target: &Column) -> Option<&'static str> {
        let _ = (source, target);
        None
    }

    /// The column is the number by which the engine itself knows a row.
    fn is_row_number(&self, table: &TableSchema, column: &str) -> bool {
        let _ = (table, column);
        false
    }

    /// The column is none of the table's own, but stands for the engine's number of the row.
    fn is_hidden(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Blanks at the end of a column's texts make no difference.
    fn pads(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Texts that differ in case alone are equal in the column.
    fn folds_case(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Different values may be equal in the column, by its comparison.
    fn equates(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// An index of a kind that its columns don't tell.
    fn is_special_index(&self, definition: &str) -> bool {
        let _ = definition;
        false
    }

    /// Texts of a table are compared byte by byte, where a column says no other.
    fn compares_bytes(&self, table: &TableSchema) -> bool {
        let _ = table;
        true
    }

    /// Two databases of this engine order the column's values alike.
    fn orders_alike(&self, column: &Column) -> bool;

    /// Two columns may refer to each other.
    fn refers(&self, one: &Column, two: &Column) -> bool {
        let _ = (one, two);
        true
    }

    /// The function that gives the like of another engine's `name` as a default.
    fn default_function(
        &self,
        name: &str,
        canonical: &CanonicalType,
        version: &str,
    ) -> Option<&'static str>;

    /// Names of a table's parts that no other table of its schema may use, at a server of this version: (kind, name).
    fn shared_names(&self, table: &TableSchema, version: &str) -> Vec<(&'static str, String)>;

    /// Whether two rows of a source table may share a primary key value within a transaction.
    fn has_deferrable_key(&self, table: &TableSchema) -> bool {
        let _ = table;
        false
    }

    /// The definition of an index says no more than its columns do.
    fn is_plain_index(&self, index: &Index) -> bool {
        let _ = index;
        false
    }

    /// Has a source's columns and indexes say what only its own definition does, for a table that is to be made from
    /// them. A unique index may stand for the primary key: see [`Dialect::translate`].
    fn spell_out(&self, table: &mut TableSchema) {
        let _ = table;
    }

    /// Where a table's options begin to say how it is partitioned, in an engine that says so there.
    fn partitions_in(&self, options: &str) -> Option<usize> {
        let _ = options;
        None
    }

    /// The options of a table that has lost its primary key.
    fn without_key(&self, options: &mut String) {
        let _ = options;
    }

    /// Refuses a schema map that the engine's own definitions can't follow. `defaults` are the names of the source's
    /// and the target's default schemas.
    fn refuse_moves(
        &self,
        map: &[(String, String)],
        defaults: (&str, &str),
    ) -> Result<(), Failure> {
        let _ = (map, defaults);
        Ok(())
    }

    /// A table's own definitions for a target that calls schemas otherwise.
    fn rename_schemas(&self, table: &mut TableSchema, moves: &BTreeMap<String, String>) {
        let _ = (table, moves);
    }

    /// The same for what isn't a table.
    fn rename_object(
        &self,
        object: &mut SchemaObject,
        moves: &BTreeMap<String, String>,
    ) -> Renamed {
        let _ = (object, moves);
        Renamed::Whole
    }

    /// The same where only the default schema is called otherwise.
    fn rename_default(
        &self,
        object: &mut SchemaObject,
        moves: &BTreeMap<String, String>,
    ) -> Renamed {
        let _ = (object, moves);
        Renamed::Whole
    }

    /// Writes a plan's definitions so that a target of this `version` means by them what the source does.
    fn respell(&self, version: &str, tables: Vec<&mut TableSchema>, objects: &mut [SchemaObject]) {
        let _ = (version, tables, objects);
    }

    /// A definition as a server writes it that was given this text of it.
    fn settled(&self, text: String) -> String {
        text
    }

    /// Whether two texts are one definition or name, as two servers write it, of whichever versions.
    fn is_respelled(&self, one: &str, two: &str) -> bool {
        let _ = (one, two);
        false
    }

    /// For each table the place of the one that it is a partition of, where partitions are tables.
    fn parents(&self, tables: &[&TableSchema]) -> Vec<Option<usize>> {
        vec![None; tables.len()]
    }

    /// What a table's own definition says of its family; None = it has none of these, or tables have no families.
    fn kin<'a>(&self, table: &'a TableSchema) -> Option<Kin<'a>> {
        let _ = table;
        None
    }

    /// What makes an object that tables may hang on the one that it is `now`; None = it can't be changed in place.
    fn change(&self, before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
        let _ = (before, now);
        None
    }

    /// Cells of such a column travel between two servers as the types send them.
    fn is_binary(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// What the server says of being written to is about this table too.
    fn marks(&self, table: &TableSchema) -> bool {
        let _ = table;
        true
    }

    /// What snapshot mode costs a source of this engine, for `sterna plan`.
    fn snapshot_cost(&self) -> &'static str {
        "a read transaction stays open during the copy"
    }
}

/// See [`Dialect::kin`]. Names are SQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kin<'a> {
    pub name: &'a str,
    /// The tables that it inherits from, in their order.
    pub parents: Vec<&'a str>,
    /// Of a partition: `FOR VALUES …`, `DEFAULT`.
    pub bounds: Option<&'a str>,
}

/// What came of a definition whose schemas have other names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renamed {
    Whole,
    /// The text of a function, which is its author's, still has an old name.
    ButTheBody,
    /// A table in it is called as its schema: which of the two is meant can't be told.
    Unclear,
}

/// The two ends, as far as types depend on them.
#[derive(Clone, Copy, Debug)]
pub struct Ends<'a> {
    pub from: Engine,
    pub to: Engine,
    /// The target's version, as it says it.
    pub version: &'a str,
    /// So does the target with names of tables that differ in case alone.
    pub folds_names: bool,
    /// The table is there, with types of its own.
    pub onto: bool,
}

/// What is found while tables are mapped.
#[derive(Debug, Default)]
pub struct Mapping {
    /// Columns without a type in the target, and casts that can't be.
    pub types: Vec<String>,
    /// Tables that can't be made, and names.
    pub tables: Vec<String>,
    /// Tables at the target that can't take the rows.
    pub differing: Vec<String>,
    /// Losses that aren't accepted.
    pub losses: Vec<String>,
    /// What the job asks for in vain.
    pub spec: Vec<String>,
    pub fixes: std::collections::BTreeSet<String>,
    pub notes: Vec<String>,
}

impl Mapping {
    /// The target can't have the table, whatever the job says of it; `why` follows its name.
    pub fn refuse_table(&mut self, table: &str, why: &str) {
        self.tables.push(format!("{table} {why}"));
        self.fixes.insert(format!("exclude {table} with -x"));
    }
}
