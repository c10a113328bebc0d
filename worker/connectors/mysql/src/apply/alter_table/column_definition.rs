//! Column definitions, split into the clauses that change independently. `MODIFY COLUMN` replaces a
//! whole definition, so it must repeat the target's own version of every other clause.

use common::engine::top_level_words;
use common::schema::{CanonicalType, CellForm, Column, Engine, TableSchema};

use crate::catalog::create_table_parser::definition_lines;
use crate::catalog::type_mapping::{TypeClass, parse_enum_labels, type_class};
use crate::connection::quote::{quote_ident, quote_string, scalar_literal};
use crate::ddl::sql_builder;

/// Each clause is empty, or starts with a space.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct ColumnDefinition {
    /// The type with its character set, collation and generation expression.
    pub data_type: String,
    pub nullability: String,
    pub options: String,
    pub default: String,
    pub on_update: String,
    pub auto_increment: String,
    pub comment: String,
    /// MariaDB's column constraint, which also marks its JSON type.
    pub check: String,
}

impl ColumnDefinition {
    /// Reads a column's definition. The table's nullability and CHECK constraints override its DDL.
    pub(super) fn new(table: &TableSchema, column: &Column) -> Self {
        let name = quote_ident(&column.name);
        let start = format!("  {name} {}", column.native_type);
        let line = definition_lines(table.native_ddl.as_deref().unwrap_or_default())
            .into_iter()
            .find(|line| {
                line.get(..start.len())
                    .is_some_and(|prefix| prefix.eq_ignore_ascii_case(&start))
            });
        let sql = line.map_or_else(|| sql_builder::column_sql(column), str::to_owned);
        let mut definition = Self::parse(sql.trim_end_matches(','));
        if !column.nullable || column.auto_increment || table.primary_key.contains(&column.name) {
            " NOT NULL".clone_into(&mut definition.nullability);
        } else {
            let clause = if column.generated.is_some() {
                ""
            } else {
                " NULL"
            };
            clause.clone_into(&mut definition.nullability);
        }
        let is_json = column.canonical == CanonicalType::Json
            && definition.has_check(&format!("json_valid({name})"));
        if !is_json
            && !table
                .checks
                .iter()
                .any(|check| definition.has_check(&check.expression))
        {
            definition.check.clear();
        }
        definition
    }

    fn parse(sql: &str) -> Self {
        let mut definition = Self::default();
        let mut clause = &mut definition.data_type;
        for pair in top_level_words(Engine::Mysql.syntax(), sql).windows(2) {
            match pair[1] {
                _ if pair[0] == "DEFAULT" => {}
                "NOT" | "NULL" if !pair[0].starts_with("/*") => {
                    clause = &mut definition.nullability
                }
                "DEFAULT" => clause = &mut definition.default,
                "ON" => clause = &mut definition.on_update,
                "AUTO_INCREMENT" => clause = &mut definition.auto_increment,
                "COMMENT" => clause = &mut definition.comment,
                "CHECK" => clause = &mut definition.check,
                "INVISIBLE" | "WITHOUT" => clause = &mut definition.options,
                // MariaDB's COMPRESSED, in a comment with a six-digit version, is part of the type.
                word if word.starts_with("/*!") && !word.starts_with("/*!1") => {
                    clause = &mut definition.options
                }
                _ => {}
            }
            clause.push(' ');
            clause.push_str(pair[1]);
        }
        definition
    }

    pub(crate) fn has_check(&self, expression: &str) -> bool {
        self.check == format!(" CHECK ({expression})")
    }

    /// States the column's collation, which a definition omits if it is the default of its table.
    pub(crate) fn state_collation(&mut self, column: &Column) {
        let syntax = Engine::Mysql.syntax();
        let end = syntax
            .find(&self.data_type, " GENERATED ")
            .unwrap_or(self.data_type.len());
        if let Some(collation) = &column.collation
            && syntax.find(&self.data_type[..end], " COLLATE ").is_none()
        {
            self.data_type
                .insert_str(end, &format!(" COLLATE {collation}"));
        }
    }

    pub(super) fn sql(&self, name: &str) -> String {
        let is_invalid = self.nullability == " NOT NULL" && self.default == " DEFAULT NULL";
        let default = if is_invalid { "" } else { &self.default };
        let Self {
            data_type,
            nullability,
            options,
            on_update,
            auto_increment,
            comment,
            check,
            ..
        } = self;
        format!(
            "{}{data_type}{nullability}{options}{default}{on_update}{auto_increment}{comment}{check}",
            quote_ident(name)
        )
    }
}

/// Returns whether MySQL accepts only an expression as the column's default.
pub(crate) fn is_large_object(column: &Column) -> bool {
    let name = column.native_type.to_ascii_lowercase();
    match type_class(&name) {
        TypeClass::Text => name.contains("text"),
        TypeClass::Binary => !name.contains("binary"),
        class => class == TypeClass::Json,
    }
}

/// Formats a cell as a column default. Returns `None` for the invalid value of an `ENUM`.
pub(crate) fn default_literal(column: &Column, form: CellForm, cell: &[u8]) -> Option<String> {
    let number = std::str::from_utf8(cell)
        .ok()
        .and_then(|text| text.parse::<u64>().ok());
    let charset = column
        .charset
        .as_deref()
        .filter(|_| form == CellForm::Native)
        .unwrap_or("utf8mb4");
    let digits = hex::encode_upper(cell);
    Some(match type_class(&column.native_type) {
        TypeClass::EnumOrSet if form == CellForm::Native => {
            let (mut labels, number) = (parse_enum_labels(&column.native_type), number?);
            if matches!(column.canonical, CanonicalType::Set { .. }) {
                let mut bits = (0..u64::BITS).map(|bit| (number >> bit) & 1);
                labels.retain(|_| bits.next() == Some(1));
                quote_string(&labels.join(","))
            } else {
                quote_string(labels.get(usize::try_from(number).ok()?.checked_sub(1)?)?)
            }
        }
        TypeClass::Bit => number?.to_string(),
        TypeClass::Binary if is_large_object(column) => format!("(X'{digits}')"),
        TypeClass::Binary => format!("X'{digits}'"),
        // The server stores an expression as text, in which it garbles quotes and four-byte characters.
        _ if is_large_object(column) => format!("(CONVERT(X'{digits}' USING {charset}))"),
        TypeClass::Text | TypeClass::EnumOrSet => format!("_{charset} X'{digits}'"),
        _ => scalar_literal(cell),
    })
}
