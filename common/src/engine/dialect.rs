//! The [`Dialect`] trait, which every engine implements. Most methods have a default that suits an
//! engine without the feature in question, so a new engine can start with the required methods.

use std::collections::BTreeMap;

use super::capabilities::EngineFacts;
use super::driver_url_conversion::{OptionTranslation, RawUrlOption};
use super::mapping::documented_type_list::TypeEntries;
use super::object_syntax::{ObjectSyntax, StandardObjectSyntax};
use super::split_syntax::SplitSyntax;
use super::sql_dialect::CaseRules;
use super::type_name_parser::{ParsedTypeName, is_text_type_name};
use super::value_storage::{PlainStorage, ValueStorage};
use crate::base::error_code::Failure;
use crate::plan::data_loss::Loss;
use crate::schema::log_gap::LogGap;
use crate::schema::server_identity::ServerInstance;
use crate::schema::{
    CanonicalType, Column, EndpointFacts, Engine, Index, Omission, SchemaObject, TableSchema,
};
use crate::sql::translate::{Server, Translator};

/// Engine-specific knowledge of types, identifiers and DDL, as needed for planning.
pub trait Dialect: Sync {
    fn facts(&self) -> &'static EngineFacts;

    /// Returns every native data type with its canonical type.
    fn catalogue(&self) -> TypeEntries;

    /// Returns the canonical type for a parsed type name, or `None` if the type is unknown.
    fn read(&self, parsed: &ParsedTypeName) -> Option<CanonicalType>;

    /// Chooses the canonical and native type for a column from another engine, or `None` if no type
    /// fits. `table` is the source table, and `referring` are the tables with a foreign key to it.
    fn column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)>;

    /// Like [`Dialect::column`], for a job that Sterna 0.2 planned. Such a job maps its tables again
    /// after a schema change, and must find the types that it created.
    fn earlier_column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        self.column(table, referring, column)
    }

    /// Returns whether the table may have an expression of an instant that Sterna's sessions evaluate in
    /// UTC instead of the database's zone.
    fn computes_in_utc(&self, table: &TableSchema) -> bool {
        let _ = table;
        false
    }

    /// Returns the idempotent statement that creates a type which [`Dialect::column`] has invented.
    fn create_type(&self, column: &Column) -> Option<String> {
        let _ = column;
        None
    }

    /// Adapts the keys, defaults and names of tables after [`Dialect::column`] has mapped their
    /// columns.
    fn finish(
        &self,
        sources: &[&TableSchema],
        tables: &mut [TableSchema],
        context: &MappingContext<'_>,
        mapping: &mut MappingDiagnostics,
    );

    /// Returns whether a source column can contain the special values that `loss` describes, such
    /// as zero dates or NaN.
    fn holds(&self, loss: Loss, column: &Column) -> bool;

    /// Returns whether a target column rejects or alters the special values that `loss` describes,
    /// on a server of this `version`.
    fn refuses(&self, loss: Loss, column: &Column, version: &str) -> bool;

    /// Returns the database that every server has, or an empty name for an engine without a server.
    fn maintenance_database(&self) -> &'static str {
        ""
    }

    /// Returns whether transactions, and therefore one change stream, span all databases of a server.
    fn logs_whole_server(&self) -> bool {
        false
    }

    /// Returns the default schema of a connection, if the URL determines it.
    fn default_schema(&self, url: &str) -> Option<String>;

    /// Returns the identity by which a job recognizes its server at another address, or `None` if
    /// it cannot. A persistent id that unrelated servers may share is removed, so that such a server
    /// does not pass for a restart.
    fn pin_for_new_host(&self, pinned: &ServerInstance) -> Option<ServerInstance> {
        let _ = pinned;
        None
    }

    /// Adds notes for the features in a table's native DDL that are not migrated to other engines.
    fn left_out(&self, table: &TableSchema, mapping: &mut MappingDiagnostics) {
        let _ = (table, mapping);
    }

    /// Gives each column the NOT NULL, default and CHECK constraints of its type among `domains`.
    fn inline_domains(&self, table: &mut TableSchema, domains: &[SchemaObject]) {
        let _ = (table, domains);
    }

    /// Rewrites the options of a `jdbc:` URL whose meaning depends on the driver that `scheme` selects.
    fn jdbc_query(&self, scheme: &str, query: &str) -> String {
        let _ = scheme;
        query.to_owned()
    }

    /// Translates a URL option of another driver or framework into Sterna's equivalent.
    fn url_option(&self, option: &RawUrlOption<'_>) -> OptionTranslation {
        let _ = option;
        OptionTranslation::Unknown
    }

    /// Returns the type of the values that a column declared as `canonical` can actually store.
    fn held(&self, canonical: &CanonicalType) -> CanonicalType {
        canonical.clone()
    }

    /// Returns the losses that are possible because a dynamically typed column may hold values
    /// outside its declared type.
    fn strays(&self, table: &TableSchema, source: &Column, target: &Column) -> Vec<Loss> {
        let _ = (table, source, target);
        Vec::new()
    }

    /// Returns the product name for a version string, such as MySQL or MariaDB. Flavors share a
    /// dialect but differ in some types.
    fn flavour(&self, version: &str) -> &'static str {
        let _ = version;
        self.facts().title
    }

    /// Translates table definitions between two flavors of this engine.
    fn translate(
        &self,
        tables: &mut [TableSchema],
        source: &EndpointFacts,
        target: &EndpointFacts,
        mapping: &mut MappingDiagnostics,
    ) {
        let _ = (tables, source, target, mapping);
    }

    /// Splits `varchar(20) COLLATE x` into type and collation, if the engine stores them
    /// separately.
    fn split_collation(&self, type_name: &str) -> (String, Option<String>) {
        (type_name.trim().to_owned(), None)
    }

    /// Returns the column type for strings of up to `chars` characters, with a character set and
    /// collation if the engine needs them.
    fn text_column(&self, chars: u32, is_ascii: bool) -> (String, Option<(String, String)>);

    /// Returns whether the column's type has no equivalent in other engines, as with arrays,
    /// domains and geometry.
    fn is_own_kind(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column's native type name denotes text, regardless of its canonical
    /// type.
    fn is_called_text(&self, column: &Column) -> bool {
        is_text_type_name(&column.native_type)
    }

    /// Returns the type to which a numeric column from another engine must be cast in a condition,
    /// so that it compares numerically or, if `is_computed`, has the same arithmetic range. Returns
    /// `None` if no cast is needed.
    fn as_number(&self, column: &Column, is_computed: bool) -> Option<&'static str> {
        let _ = (column, is_computed);
        None
    }

    /// Returns the number of leading `words` of a DDL fragment that the server may print or omit
    /// without changing the meaning.
    fn needless_words(&self, words: &[&str]) -> usize {
        let _ = words;
        0
    }

    /// Returns whether the column's type lists its allowed values, as ENUM and SET do.
    fn lists_values(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column's native type is less specific than its canonical type. `foreign`
    /// is true if the values come from another engine.
    fn says_less(&self, column: &Column, foreign: bool) -> bool {
        let _ = (column, foreign);
        false
    }

    /// Returns an explanatory remark about a column's target type, if one applies.
    fn remark(&self, source: &Column, target: &Column) -> Option<&'static str> {
        let _ = (source, target);
        None
    }

    /// Returns whether the column is an alias of the engine's internal row id.
    fn is_row_number(&self, table: &TableSchema, column: &str) -> bool {
        let _ = (table, column);
        false
    }

    /// Returns whether the column's collation ignores trailing spaces.
    fn pads(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column's collation equates letters that differ in their accents.
    fn ignores_accents(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether the column's collation is case-insensitive.
    fn folds_case(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns how a column, or a unique key on it, ignores case.
    fn case_folding(&self, table: &TableSchema, column: &Column) -> Option<CaseRules> {
        let _ = table;
        self.folds_case(column).then_some(CaseRules::Language)
    }

    /// Copies to the columns the collations that only the table's `native_ddl` states.
    fn record_collations(&self, table: &mut TableSchema) {
        let _ = table;
    }

    /// Returns the text type that ignores case, if the engine has one.
    fn case_insensitive_type(&self) -> Option<&'static str> {
        None
    }

    /// Returns whether distinct values can compare as equal in the column.
    fn equates(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Returns whether an index is of a special kind, such as FULLTEXT, that its column list does
    /// not describe.
    fn is_special_index(&self, definition: &str) -> bool {
        let _ = definition;
        false
    }

    /// Returns whether the table compares strings bytewise in columns without an explicit
    /// collation.
    fn compares_bytes(&self, table: &TableSchema) -> bool {
        let _ = table;
        true
    }

    /// Returns the SQL of the views and triggers that come from another engine.
    fn object_syntax(&self) -> &dyn ObjectSyntax {
        &StandardObjectSyntax
    }

    /// Returns what the engine knows about values beyond their canonical types.
    fn values(&self) -> &dyn ValueStorage {
        &PlainStorage
    }

    /// Returns the SQL with which a comparison selects a part of a table.
    fn split_syntax(&self) -> Option<&dyn SplitSyntax> {
        None
    }

    /// Returns whether any two databases of this engine sort the column's values in the same order.
    fn orders_alike(&self, column: &Column) -> bool;

    /// Returns whether the types of two columns are compatible in a foreign key.
    fn refers(&self, one: &Column, two: &Column) -> bool {
        let _ = (one, two);
        true
    }

    /// Returns the (kind, name) of each index or constraint of the table whose name must be unique
    /// in the schema on this server `version`.
    fn shared_names(&self, table: &TableSchema, version: &str) -> Vec<(&'static str, String)>;

    /// Whether two rows of a source table may share a primary key value within a transaction.
    fn has_deferrable_key(&self, table: &TableSchema) -> bool {
        let _ = table;
        false
    }

    /// Returns whether CDC delivers each changed row once per transaction, in no particular order.
    /// Keys change only in consecutive batches of updates, all but the last of which are full. These
    /// updates take effect together, so that rows may exchange keys.
    fn logs_net_changes(&self) -> bool {
        false
    }

    /// Returns whether a query can tell which transaction wrote each row.
    fn has_row_versions(&self) -> bool {
        false
    }

    /// Returns whether the change log normally has the whole old row of an update or a delete.
    fn logs_old_rows(&self) -> bool {
        false
    }

    /// Returns whether an index is fully described by its column list.
    fn is_plain_index(&self, index: &Index) -> bool {
        let _ = index;
        false
    }

    /// Copies properties found only in the native DDL into the column and index metadata, so that
    /// the table can be created from that metadata. A unique index may represent the primary key;
    /// see [`Dialect::translate`].
    fn spell_out(&self, table: &mut TableSchema) {
        let _ = table;
    }

    /// Extends the range of the sequence among `objects` from which `column` draws its values, for
    /// a cast of the column to an integer of `bits`.
    fn widen_sequence(&self, column: &Column, bits: u8, objects: &mut [SchemaObject]) {
        let _ = (column, bits, objects);
    }

    /// Returns the offset of the partitioning clause in a table's options, if there is one.
    fn partitions_in(&self, options: &str) -> Option<usize> {
        let _ = options;
        None
    }

    /// Removes the table options that require a primary key.
    fn without_key(&self, options: &mut String) {
        let _ = options;
    }

    /// Rejects a schema map that cannot be applied to the engine's native DDL. `defaults` are the
    /// default schemas of source and target.
    fn refuse_moves(
        &self,
        map: &[(String, String)],
        defaults: (&str, &str),
    ) -> Result<(), Failure> {
        let _ = (map, defaults);
        Ok(())
    }

    /// Renames schemas in a table's native DDL according to `moves`.
    fn rename_schemas(&self, table: &mut TableSchema, moves: &BTreeMap<String, String>) {
        let _ = (table, moves);
    }

    /// Renames schemas in the definition of a view, function or other non-table object.
    fn rename_object(
        &self,
        object: &mut SchemaObject,
        moves: &BTreeMap<String, String>,
    ) -> RenameOutcome {
        let _ = (object, moves);
        RenameOutcome::Whole
    }

    /// Renames schemas in a non-table object when only the name of the default schema differs.
    fn rename_default(
        &self,
        object: &mut SchemaObject,
        moves: &BTreeMap<String, String>,
    ) -> RenameOutcome {
        let _ = (object, moves);
        RenameOutcome::Whole
    }

    /// Rewrites planned DDL so that it has the same meaning on a target of this `version` as on the
    /// source.
    fn respell(&self, version: &str, tables: Vec<&mut TableSchema>, objects: &mut [SchemaObject]) {
        let _ = (version, tables, objects);
    }

    /// Normalizes DDL to the form that a server prints after executing it.
    fn settled(&self, text: String) -> String {
        text
    }

    /// Returns a definition without its definer, which Sterna cannot always set. The result serves
    /// only for comparisons.
    fn without_definer(&self, definition: String) -> String {
        definition
    }

    /// Returns whether two texts are the same definition or name as printed by different server
    /// versions.
    fn is_respelled(&self, one: &str, two: &str) -> bool {
        let _ = (one, two);
        false
    }

    /// Returns, for each table, the index of the table of which it is a table partition, if any.
    fn parents(&self, tables: &[&TableSchema]) -> Vec<Option<usize>> {
        vec![None; tables.len()]
    }

    /// Returns the full names of the tables whose rows a MERGE table returns. Empty for other tables.
    fn merged_tables(&self, table: &TableSchema) -> Vec<String> {
        let _ = table;
        Vec::new()
    }

    /// Returns a table's parents and partition bounds from its native DDL. Returns `None` if the
    /// table has no native DDL or the engine has no table hierarchies.
    fn kin<'a>(&self, table: &'a TableSchema) -> Option<TableInheritance<'a>> {
        let _ = table;
        None
    }

    /// Returns the statements that alter an object on which tables may depend from `before` to
    /// `now`, or `None` if it cannot be altered in place.
    fn change(&self, before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
        let _ = (before, now);
        None
    }

    /// Returns whether the column's values can be transferred in binary format between two servers
    /// of this engine.
    fn is_binary(&self, column: &Column) -> bool {
        let _ = column;
        false
    }

    /// Decides whether a non-transactional table gets its storage engine back after loading, and lists
    /// the change otherwise. The sides are the source and the target.
    fn plan_storage_engine(
        &self,
        _table: &mut TableSchema,
        _is_wanted: bool,
        _sides: (&EndpointFacts, &EndpointFacts),
        _mapping: &mut MappingDiagnostics,
    ) {
    }

    /// Returns the definition with which a target table is loaded, if the transactional storage engine
    /// cannot hold its planned columns.
    fn loading_definition(&self, _table: &TableSchema) -> Option<TableSchema> {
        None
    }

    /// Returns whether the change log of this server version never has the effects of cascades.
    fn omits_cascades(&self, _version: &str) -> bool {
        false
    }

    /// Returns whether DDL that turns the column `old` into `new` may replace values although the type
    /// stays the same.
    fn may_replace_values(&self, _old: &Column, _new: &Column) -> bool {
        false
    }

    /// Returns whether a server of this `version` may print a JSON value differently after loading
    /// its own output.
    fn reformats_json(&self, _version: &str) -> bool {
        false
    }

    /// Returns why the change log does not cover a source table or one of its table partitions.
    fn log_gap(&self, _table: &TableSchema) -> Option<LogGap> {
        None
    }

    /// Returns whether the server's write detection covers this table.
    fn marks(&self, table: &TableSchema) -> bool {
        let _ = table;
        true
    }

    /// Returns whether several index builds and readers can use one table at the same time.
    fn builds_indexes_concurrently(&self) -> bool {
        false
    }

    /// Returns whether an index is created as a constraint, which locks its table exclusively.
    fn is_constraint_index(&self, _: &Index) -> bool {
        false
    }

    /// Returns whether a table's partitions are separate tables with their own indexes.
    fn is_partitioned(&self, _: &TableSchema) -> bool {
        false
    }

    /// Returns whether a target table can be read back before the load ends. Its rows must survive
    /// a crash, and a stalled reader must not block the creation of its foreign keys.
    fn allows_early_read_back(&self, table: &TableSchema) -> bool {
        table.foreign_keys.is_empty()
    }

    /// Returns whether this server version can read a range of a table's pages without the others.
    fn scans_page_ranges(&self, _version: &str) -> bool {
        false
    }

    /// Describes the impact of snapshot mode on a source of this engine, for `sterna plan`.
    fn snapshot_cost(&self) -> &'static str {
        "a read transaction stays open during the copy"
    }
}

/// A table's position in an inheritance or partition hierarchy. Names are quoted as in SQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableInheritance<'a> {
    pub name: &'a str,
    /// The parent tables, in declaration order.
    pub parents: Vec<&'a str>,
    /// For a table partition, its bounds clause: `FOR VALUES …` or `DEFAULT`.
    pub bounds: Option<&'a str>,
}

/// The result of renaming schemas in an object's definition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameOutcome {
    Whole,
    /// The function body, which is never rewritten, still contains an old schema name.
    ButTheBody,
    /// The definition is ambiguous, because a table in it has the same name as a schema.
    Unclear,
}

/// The properties of source and target that affect type mapping.
#[derive(Clone, Copy, Debug)]
pub struct MappingContext<'a> {
    pub from: Engine,
    pub to: Engine,
    /// The version string reported by the target server.
    pub version: &'a str,
    /// Whether table names are case-insensitive on the target.
    pub folds_names: bool,
    /// Whether the target table already exists and keeps its own column types.
    pub onto: bool,
}

impl<'a> MappingContext<'a> {
    /// Returns the translator for table definitions, which does not need the source's version.
    pub fn translator(&self) -> Translator<'a> {
        Translator::new(
            Server {
                engine: self.from,
                version: "",
            },
            Server {
                engine: self.to,
                version: self.version,
            },
        )
    }
}

/// The errors, remedies and notes collected while tables are mapped.
#[derive(Debug, Default)]
pub struct MappingDiagnostics {
    /// Errors about columns without a suitable target type and about invalid casts.
    pub types: Vec<String>,
    /// Errors about tables that cannot be created and about invalid names.
    pub tables: Vec<String>,
    /// Errors about existing target tables that cannot store the source's rows.
    pub differing: Vec<String>,
    /// Errors about data losses that the user has not accepted.
    pub losses: Vec<String>,
    /// Errors about job options that match nothing or cannot be applied.
    pub spec: Vec<String>,
    pub fixes: std::collections::BTreeSet<String>,
    pub notes: Vec<String>,
    pub omissions: Vec<Omission>,
}

impl MappingDiagnostics {
    /// Records a definition that is not migrated, and adds its reason to the notes.
    pub fn omit(&mut self, omission: Omission) {
        self.notes.push(omission.reason.clone());
        self.omissions.push(omission);
    }

    /// Records that the table cannot be created on the target and suggests excluding it. `why`
    /// completes a sentence that starts with the table name.
    pub(crate) fn refuse_table(&mut self, table: &str, why: &str) {
        self.tables.push(format!("{table} {why}"));
        self.fixes.insert(format!("exclude {table} with -x"));
    }
}
