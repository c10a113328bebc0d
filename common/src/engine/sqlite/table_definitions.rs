//! Splits SQLite's table definitions into properties. SQLite stores a definition as it was typed and
//! cannot alter a column, so the whole text of a column is one property.

use crate::engine::table_definitions::{NativeProperties, Property, TableDefinitions};
use crate::schema::{Engine, TableSchema};
use crate::sql::lexer::TokenKind;

pub(crate) struct SqliteDefinitions;

impl TableDefinitions for SqliteDefinitions {
    fn native_properties(&self, table: &TableSchema) -> NativeProperties {
        let syntax = Engine::Sqlite.syntax();
        let mut properties = NativeProperties::default();
        properties.append(Property::Structure, &table.native_options);
        let create = table.native_ddl.as_deref().unwrap_or_default();
        let items = &create[syntax.parenthesized(create).unwrap_or_default()];
        for item in syntax.split_top_level(items, &[',']) {
            let mut tokens = syntax
                .tokens(&items[item])
                .filter(|token| !matches!(token.kind, TokenKind::Whitespace | TokenKind::Comment))
                .peekable();
            let column = tokens.next_if(|name| table.column(&name.value()).is_some());
            let property = column.map_or(Property::Structure, |name| {
                Property::ColumnOptions(name.value())
            });
            while let Some(token) = tokens.next() {
                properties.append(property.clone(), token.text);
                // The table's foreign keys have the referenced table and columns.
                if token.is_keyword("REFERENCES") {
                    tokens.next();
                    while tokens
                        .next_if(|next| next.depth > 0 || next.is_symbol('('))
                        .is_some()
                    {}
                }
            }
        }
        properties
    }

    fn index_body(&self, native: &str) -> String {
        native[Engine::Sqlite.syntax().find(native, "(").unwrap_or(0)..].to_owned()
    }
}
