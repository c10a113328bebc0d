//! The dialect of MySQL and MariaDB. The two flavors differ in some types and collations.

mod alter_sequence;
mod flavor;
mod innodb_key_restrictions;
mod long_unique_keys;
mod normalize_definitions;
mod object_syntax;
mod predicate_syntax;
mod split_syntax;
pub(crate) mod sql_dialect;
mod storage_engine;
pub(crate) mod table_definitions;
mod target_table_mapping;
mod types;
mod url_option_translation;
mod value_storage;

use self::flavor::{is_mariadb, show_create_table_properties};
use super::driver_url_conversion::{OptionTranslation, RawUrlOption};
use super::mapping::documented_type_list::TypeEntries;
use super::mapping::indexes_and_keys::type_name;
use super::object_syntax::ObjectSyntax;
use super::split_syntax::SplitSyntax;
use super::type_name_parser::{ParsedTypeName, is_text_type_name};
use super::url_encoding::decode_component;
use super::{
    CaseFolding, CaseRules, Collations, CommentSupport, ConstraintSupport, DdlRewriting, Dialect,
    EngineFacts, IdentifierLimit, IdentifierRules, MappingContext, MappingDiagnostics,
    ObjectBehavior, ServerBehavior, ServerFlavor, SyntaxRules, TableFeatures, TypeMapping,
    ValueRules,
};
use crate::plan::data_loss::Loss;
use crate::row::cell_encoding::CellEncoding;
use crate::schema::log_gap::LogGap;
use crate::schema::server_identity::ServerInstance;
use crate::schema::{CanonicalType, Column, EndpointFacts, Omission, SchemaObject, TableSchema};

pub(super) struct MysqlDialect;

const FACTS: EngineFacts = EngineFacts {
    title: "MySQL",
    schemes: &["mysql", "mariadb"],
    aliases: &["mysql2", "mysqlgis", "pymysql", "trilogy"],
    url_form: "mysql://USER@HOST:PORT/DB, mariadb://USER@HOST:PORT/DB",
    is_file: false,
    has_schemas: false,
    page: ("MySQL and MariaDB", "mariadb", "mysql://u@h/d"),
    flavours: &[
        ServerFlavor {
            title: "MariaDB",
            version: "10.11.0-MariaDB",
            test: "to_mariadb",
        },
        ServerFlavor {
            title: "MySQL",
            version: "9.7.0",
            test: "to_mysql9",
        },
    ],
    words: CellEncoding::Plain,
    lexis: SyntaxRules {
        quote: '`',
        comments: false,
        unenforced: Some("/*!80016 NOT"),
        escapes: true,
        escaped_texts: false,
        double_quoted_texts: true,
        bracketed_names: false,
        char_length: "char_length",
        length_in_bytes: true,
    },
    names: IdentifierRules {
        fold: CaseFolding::Unicode,
        folds_tables: false,
        longest: IdentifierLimit::Chars(64),
        // MySQL stores identifiers as utf8mb3.
        is_narrow: true,
        may_be_empty: false,
        columns_max: 1_017,
        reserved: &[],
        system_columns: &[],
        schema: "DATABASE",
        only_schema: None,
    },
    keys: ConstraintSupport {
        after_rows: false,
        entry_bytes_max: None,
        partial: false,
        index_names_table: false,
        in_definition: false,
        must_be_named: false,
        deferred: false,
        sets_anything: false,
        refer_to_unique: false,
        are_checked: false,
        make_indexes: true,
        restrict_is_no_action: true,
        check_changing_columns: false,
    },
    objects: ObjectBehavior {
        triggers_see_applied: true,
        are_needed_by_tables: true,
        get_labels_unseen: false,
    },
    comments: CommentSupport::UpTo(2_048, 1_024),
    takes_any_value: false,
    nul_in_text: true,
    largest_decimal: Some("decimal(65,30)"),
    updates_timestamps: true,
    folds_rows: true,
    folds_cheaply: false,
    why_held: Some("the server is a member of a Galera cluster"),
    kept: None,
    is_cut_over: true,
    replicates_whole: false,
    lists_lags: false,
};

impl Dialect for MysqlDialect {
    fn facts(&self) -> &'static EngineFacts {
        &FACTS
    }

    fn flavour(&self, version: &str) -> &'static str {
        if is_mariadb(version) {
            "MariaDB"
        } else {
            "MySQL"
        }
    }

    fn object_syntax(&self) -> &dyn ObjectSyntax {
        &object_syntax::MysqlObjectSyntax
    }

    fn values(&self) -> &dyn super::value_storage::ValueStorage {
        self
    }

    fn split_syntax(&self) -> Option<&dyn SplitSyntax> {
        Some(self)
    }
}

impl TypeMapping for MysqlDialect {
    fn catalogue(&self) -> TypeEntries {
        types::all_types()
    }

    fn read(&self, parsed: &ParsedTypeName) -> Option<CanonicalType> {
        types::to_canonical(parsed)
    }

    fn column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        target_table_mapping::map_column_type(table, referring, column)
    }

    fn earlier_column(
        &self,
        table: &TableSchema,
        referring: &[&TableSchema],
        column: &Column,
    ) -> Option<(CanonicalType, String)> {
        target_table_mapping::earlier_column_type(table, referring, column)
    }

    fn finish(
        &self,
        sources: &[&TableSchema],
        tables: &mut [TableSchema],
        context: &MappingContext<'_>,
        mapping: &mut MappingDiagnostics,
    ) {
        target_table_mapping::finish_tables(sources, tables, context, mapping);
    }

    fn translate(
        &self,
        tables: &mut [TableSchema],
        source: &EndpointFacts,
        target: &EndpointFacts,
        mapping: &mut MappingDiagnostics,
    ) {
        flavor::translate_flavor(tables, source, target, mapping);
    }

    fn split_collation(&self, type_name: &str) -> (String, Option<String>) {
        let type_name = type_name.trim();
        match type_name.to_ascii_lowercase().rfind(" collate ") {
            Some(at) => {
                let collation = type_name[at + " collate ".len()..].trim().to_owned();
                (type_name[..at].trim_end().to_owned(), Some(collation))
            }
            None => (type_name.to_owned(), None),
        }
    }

    fn text_column(&self, chars: u32, is_ascii: bool) -> (String, Option<(String, String)>) {
        let (charset, collation) = if is_ascii {
            ("ascii", "ascii_bin")
        } else {
            ("utf8mb4", "utf8mb4_bin")
        };
        let charset = (charset.to_owned(), collation.to_owned());
        (format!("varchar({chars})"), Some(charset))
    }

    fn is_own_kind(&self, column: &Column) -> bool {
        let native = column.native_type.to_ascii_lowercase();
        matches!(column.canonical, CanonicalType::Bytes { .. })
            && !native.contains("blob")
            && !native.contains("binary")
    }

    /// True for native ENUM and SET types, whatever words their value lists contain.
    fn lists_values(&self, column: &Column) -> bool {
        matches!(
            column.canonical,
            CanonicalType::Enum { .. } | CanonicalType::Set { .. }
        ) && !is_text_type_name(column.native_type.split('(').next().unwrap_or_default())
    }

    fn left_out(&self, table: &TableSchema, mapping: &mut MappingDiagnostics) {
        show_create_table_properties::note_omitted_clauses(table, mapping);
        let columns = table.columns.iter();
        let padded = columns.filter(|column| column.native_type.contains("zerofill"));
        for column in padded {
            let note = format!(
                "{}.{}: ZEROFILL is not migrated, so values have no leading zeros on the target",
                table.full_name(),
                column.name
            );
            mapping.omit(Omission::column_clause(
                "display format",
                &table.full_name(),
                &column.name,
                "ZEROFILL",
                note,
            ));
        }
    }
}

impl ValueRules for MysqlDialect {
    fn holds(&self, loss: Loss, column: &Column) -> bool {
        use CanonicalType as T;
        let held = &column.canonical;
        match loss {
            Loss::NegativeZero => matches!(held, T::Float32 | T::Float64),
            Loss::NulInText => matches!(held, T::Text { .. }),
            // MySQL stores an invalid ENUM value as the empty string.
            Loss::NotAMember => matches!(held, T::Enum { .. }),
            Loss::ZeroDate => held.is_dated(),
            // TIME values range up to 838 hours.
            Loss::NumberRange => matches!(held, T::Time { .. }),
            _ => false,
        }
    }

    fn refuses(&self, loss: Loss, column: &Column, version: &str) -> bool {
        use CanonicalType as T;
        let float = matches!(column.canonical, T::Float32 | T::Float64);
        match loss {
            Loss::NotANumber => {
                float || matches!(column.canonical, T::Decimal { .. } | T::Int { .. })
            }
            // MariaDB drops the sign on loading.
            Loss::NegativeZero => float && is_mariadb(version),
            Loss::ZeroDate | Loss::DateRange => column.canonical.is_dated(),
            _ => false,
        }
    }

    /// A DECIMAL in a document is printed as `1.50`, which is parsed as the double `1.5`.
    fn reformats_json(&self, version: &str) -> bool {
        !is_mariadb(version)
    }

    fn may_replace_values(&self, old: &Column, new: &Column) -> bool {
        (old.nullable && !new.nullable) || (new.auto_increment && !old.auto_increment)
    }

    fn computes_in_utc(&self, table: &TableSchema) -> bool {
        let columns = || table.columns.iter();
        columns().any(|column| matches!(column.canonical, CanonicalType::Timestamp { .. }))
            && (!table.checks.is_empty()
                || columns().any(|column| column.generated.is_some())
                || table.indexes.iter().any(|index| index.columns.is_empty()))
    }
}

impl Collations for MysqlDialect {
    /// All collations are PAD SPACE, including `_bin`, except the `nopad` and `0900` ones.
    fn pads(&self, column: &Column) -> bool {
        let collation = column.collation.clone().unwrap_or_default().to_lowercase();
        collation.contains('_') && !collation.contains("nopad") && !collation.contains("0900")
    }

    fn ignores_accents(&self, column: &Column) -> bool {
        let collation = column.collation.as_deref().unwrap_or_default();
        let is_sensitive = collation.contains("_as_") || collation == "latin1_general_ci";
        collation.contains("_ai") || (self.folds_case(column) && !is_sensitive)
    }

    fn folds_case(&self, column: &Column) -> bool {
        let collation = column.collation.as_deref().unwrap_or_default();
        let collation = collation.to_ascii_lowercase();
        collation.ends_with("_ci") || collation.ends_with("_ai")
    }

    fn case_folding(&self, _: &TableSchema, column: &Column) -> Option<CaseRules> {
        const NEUTRAL: [&str; 9] = [
            "general", "unicode", "520", "0900", "uca1400", "nopad", "ai", "as", "ci",
        ];
        let name = column.collation.as_deref()?.to_ascii_lowercase();
        // The general collations of macce, cp866 and others have their own rules for ASCII.
        let is_common = ["utf", "ascii", "latin1"]
            .iter()
            .any(|prefix| name.starts_with(prefix));
        let is_neutral = is_common && name.split('_').skip(1).all(|part| NEUTRAL.contains(&part));
        let folding = if is_neutral || name == "latin1_swedish_ci" {
            CaseRules::Neutral
        } else {
            CaseRules::Language
        };
        self.folds_case(column).then_some(folding)
    }

    fn equates(&self, column: &Column) -> bool {
        let binary = |collation: &str| {
            let lower = collation.to_ascii_lowercase();
            lower == "binary" || lower.ends_with("nopad_bin") || lower.ends_with("0900_bin")
        };
        let collation = column.collation.as_deref();
        collation.is_some_and(|collation| !binary(collation))
    }

    fn compares_bytes(&self, _: &TableSchema) -> bool {
        false
    }

    fn orders_alike(&self, _: &Column) -> bool {
        true
    }
}

impl TableFeatures for MysqlDialect {
    fn is_special_index(&self, definition: &str) -> bool {
        let upper = definition.to_ascii_uppercase();
        upper.starts_with("FULLTEXT") || upper.starts_with("SPATIAL")
    }

    /// DECIMAL columns must also have the same precision and scale.
    fn refers(&self, one: &Column, two: &Column) -> bool {
        let kind = |column: &Column| match type_name(column).as_str() {
            "varchar" | "char" | "text" | "longtext" => "text".to_owned(),
            "binary" | "varbinary" | "longblob" => "bytes".to_owned(),
            "decimal" => column.native_type.to_ascii_lowercase(),
            name => name.to_owned(),
        };
        kind(one) == kind(two)
    }

    fn shared_names(&self, table: &TableSchema, version: &str) -> Vec<(&'static str, String)> {
        // Since MariaDB 12.1, foreign key names need only be unique per table.
        if is_mariadb(version) && flavor::parse_version(version) >= (12, 1) {
            return Vec::new();
        }
        let named = table.foreign_keys.iter().filter(|key| !key.name.is_empty());
        named
            .map(|key| ("foreign key", key.name.to_lowercase()))
            .collect()
    }

    fn spell_out(&self, table: &mut TableSchema) {
        show_create_table_properties::extract_ddl_properties(table);
    }

    /// The partitioning clause starts on its own line. The first line is skipped because it may
    /// contain the table comment.
    fn partitions_in(&self, options: &str) -> Option<usize> {
        let second = options.find('\n')?;
        let at = second + options[second..].find("PARTITION BY")?;
        options[..at].rfind('\n')
    }

    fn merged_tables(&self, table: &TableSchema) -> Vec<String> {
        storage_engine::merged_tables(table)
    }

    fn plan_storage_engine(
        &self,
        table: &mut TableSchema,
        is_wanted: bool,
        sides: (&EndpointFacts, &EndpointFacts),
        mapping: &mut MappingDiagnostics,
    ) {
        storage_engine::plan_storage_engine(table, is_wanted, sides, mapping);
    }

    fn loading_definition(&self, table: &TableSchema) -> Option<TableSchema> {
        storage_engine::loading_definition(table)
    }
}

impl DdlRewriting for MysqlDialect {
    /// The server prints CHARACTER SET before COLLATE only for some column declarations, so it is
    /// ignored. So is the default option of Aria, which a table keeps when it is converted to InnoDB.
    fn needless_words(&self, words: &[&str]) -> usize {
        match words {
            ["CHARACTER", "SET", _, "COLLATE", ..] => 3,
            ["PAGE_CHECKSUM=1", ..] => 1,
            _ => 0,
        }
    }

    fn respell(&self, version: &str, _: Vec<&mut TableSchema>, objects: &mut [SchemaObject]) {
        for object in objects {
            flavor::stored_programs::adapt_to_version(object, version);
        }
    }

    fn settled(&self, text: String) -> String {
        normalize_definitions::normalize_ddl(&text)
    }

    fn without_definer(&self, definition: String) -> String {
        let words = definition.split_whitespace();
        Vec::from_iter(words.filter(|word| !word.starts_with("DEFINER=")))
            .join(" ")
            .replacen(" SQL SECURITY DEFINER", "", 1)
            .replacen(" SQL SECURITY INVOKER", "", 1)
    }

    fn is_respelled(&self, left: &str, right: &str) -> bool {
        normalize_definitions::is_same_object(left, right)
    }

    fn change(&self, before: &SchemaObject, now: &SchemaObject) -> Option<Vec<String>> {
        if now.kind == SchemaObject::DATABASE {
            return Some(now.statements.clone());
        }
        alter_sequence::alter_statements(before, now)
    }
}

impl ServerBehavior for MysqlDialect {
    fn maintenance_database(&self) -> &'static str {
        "information_schema"
    }

    fn logs_whole_server(&self) -> bool {
        true
    }

    fn default_schema(&self, url: &str) -> Option<String> {
        let path = url.split('?').next().unwrap_or_default();
        let (_, rest) = path.split_once("://")?;
        let (_, database) = rest.split_once('/')?;
        Some(decode_component(database)).filter(|name| !name.is_empty())
    }

    fn pin_for_new_host(&self, pinned: &ServerInstance) -> Option<ServerInstance> {
        // A Galera cluster is known only by its name, which is often the default.
        if pinned.runtime_id.contains(" wsrep_on ") {
            return None;
        }
        // MySQL has a UUID. MariaDB has only `server_id`, which defaults to 1.
        let mut pinned = pinned.clone();
        if pinned.persistent_id.parse::<u32>().is_ok() {
            pinned.persistent_id.clear();
        }
        Some(pinned)
    }

    fn jdbc_query(&self, scheme: &str, query: &str) -> String {
        url_option_translation::jdbc_query(scheme, query)
    }

    fn url_option(&self, option: &RawUrlOption<'_>) -> OptionTranslation {
        url_option_translation::translate_option(option)
    }

    fn logs_old_rows(&self) -> bool {
        true
    }

    fn omits_cascades(&self, version: &str) -> bool {
        is_mariadb(version) || flavor::parse_version(version) < (9, 6)
    }

    fn log_gap(&self, table: &TableSchema) -> Option<LogGap> {
        if table.non_transactional {
            return Some(LogGap::NonTransactional);
        }
        // The words may also be part of the table's comment.
        let count = |text: &str| text.matches("WITH SYSTEM VERSIONING").count();
        (count(&table.native_options) > count(&table.comment)).then_some(LogGap::SystemVersioned)
    }

    /// Write detection covers only InnoDB tables.
    fn marks(&self, table: &TableSchema) -> bool {
        !table.non_transactional
    }

    fn snapshot_cost(&self) -> &'static str {
        "until the copy ends, InnoDB cannot purge undo logs; a source that is being written to is read by one \
         session unless you allow --snapshot-lock; only InnoDB tables are covered"
    }
}
