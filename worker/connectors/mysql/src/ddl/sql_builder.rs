//! Generates `CREATE TABLE` and `ALTER TABLE` statements. The source's native DDL is reused if it
//! still matches the table's planned columns.

use std::collections::BTreeSet;

use common::plan::{Plan, TablePlan};
use common::schema::{Column, ColumnDefault, Engine, ForeignKey, Index, ObjectStage, TableSchema};

use crate::catalog::create_table_parser::definition_lines;
use crate::catalog::database_name_rewrite::fill_placeholder;
use crate::catalog::type_mapping::{TypeClass, type_class};
use crate::connection::quote::{database_of, quote_ident, quote_idents, quote_string, table_name};
use crate::connection::session::MysqlHost;

/// The setting that prevents a `TIMESTAMP` column without a default from implicitly getting
/// `ON UPDATE CURRENT_TIMESTAMP`.
pub(crate) const EXPLICIT_DEFAULTS: &str = "SET SESSION explicit_defaults_for_timestamp = 1";

/// Returns InnoDB table options for a table that uses another storage engine. Only the partitioning
/// clause is kept from its original options `own`.
pub(crate) fn innodb_options(own: &str, collation: &str, comment: &str) -> String {
    let charset = collation.split('_').next().unwrap_or_default();
    let mut options = "ENGINE=InnoDB".to_owned();
    if !charset.is_empty() {
        options.push_str(&format!(" DEFAULT CHARSET={charset} COLLATE={collation}"));
    }
    if !comment.is_empty() {
        options.push_str(&format!(" COMMENT={}", quote_string(comment)));
    }
    // The partitioning clause follows the other options on separate lines.
    let partitions = own
        .lines()
        .skip_while(|line| !line.trim_start().starts_with("PARTITION BY"));
    for line in partitions {
        let line = match line.split_once(" ENGINE = ") {
            Some((before, after)) => {
                let rest =
                    after.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
                format!("{before} ENGINE = InnoDB{rest}")
            }
            None => line.to_owned(),
        };
        options.push('\n');
        options.push_str(&line);
    }
    options
}

/// Returns all DDL statements that the plan runs on an empty target, in execution order.
pub(crate) fn plan_statements(host: &MysqlHost, plan: &Plan) -> Vec<String> {
    let database = host.database.as_str();
    let objects_db = objects_database(database, &plan.tables);
    let staged = |stage: ObjectStage| {
        let objects = plan.objects.iter().filter(move |o| o.stage == stage);
        objects.flat_map(move |object| {
            let (database, name) = host.locate(objects_db, &object.kind, &object.name);
            let select = (name != object.name).then(|| format!("USE {}", quote_ident(&database)));
            select.into_iter().chain(
                object
                    .statements
                    .iter()
                    .map(move |sql| fill_placeholder(sql, &database)),
            )
        })
    };
    let mut sql: Vec<String> = Vec::new();
    for table in &plan.tables {
        let name = database_of(database, &table.target);
        let create = create_database_sql(name);
        if (name != database || host.selection.is_some()) && !sql.contains(&create) {
            sql.push(create);
        }
    }
    sql.extend(staged(ObjectStage::BeforeTables));
    sql.extend(sequence_statements(&plan.tables));
    sql.extend(
        plan.tables
            .iter()
            .map(|table| create_table_sql(database, &table.target)),
    );
    let alter = |table: &TableSchema, what: &str| {
        format!("ALTER TABLE {} {what}", table_name(database, table))
    };
    for table in plan.tables.iter().map(|table| &table.target) {
        let native_ddl = table.native_ddl.as_deref().unwrap_or_default();
        let items = table.indexes.iter().map(index_sql);
        let items = items.filter(|item| !native_ddl.contains(item.as_str()));
        let changes = add_index_clauses(table, items.collect());
        sql.extend(restore_engine_clauses(table).map(|change| alter(table, &change)));
        sql.extend(changes.iter().map(|change| alter(table, change)));
    }
    for table in plan.tables.iter().map(|table| &table.target) {
        let keys = named_foreign_keys(table);
        let items: Vec<String> = keys
            .iter()
            .map(|(name, key)| format!("ADD {}", foreign_key_sql(database, name, key)))
            .collect();
        if !items.is_empty() {
            sql.push(alter(table, &items.join(", ")));
        }
    }
    sql.extend(staged(ObjectStage::AfterData));
    sql
}

/// Returns the statements that create the sequences of translated tables, unless they exist.
pub(crate) fn sequence_statements<'a>(
    tables: impl IntoIterator<Item = &'a TablePlan>,
) -> Vec<String> {
    let statements = tables
        .into_iter()
        .flat_map(|table| &table.target.sequence_ddl);
    BTreeSet::from_iter(statements)
        .into_iter()
        .cloned()
        .collect()
}

/// Returns the database in which the plan's non-table objects are created: the one that holds all
/// its tables, or else `default`.
pub(crate) fn objects_database<'a>(default: &'a str, tables: &'a [TablePlan]) -> &'a str {
    let mut names = tables
        .iter()
        .map(|table| database_of(default, &table.target));
    let first = names.next().unwrap_or(default);
    if names.all(|name| name == first) {
        first
    } else {
        default
    }
}

/// Returns the `CREATE DATABASE` statement for tables that are mapped outside the URL's database.
pub(crate) fn create_database_sql(name: &str) -> String {
    format!("CREATE DATABASE IF NOT EXISTS {}", quote_ident(name))
}

/// Returns the bodies of the `ALTER TABLE` statements that add the index definitions `items` and
/// set `AUTO_INCREMENT`. Indexes are built in one pass, except `FULLTEXT` indexes, which the server
/// builds one at a time.
pub(crate) fn add_index_clauses(table: &TableSchema, items: Vec<String>) -> Vec<String> {
    let (alone, together): (Vec<String>, Vec<String>) = items
        .into_iter()
        .partition(|item| item.starts_with("FULLTEXT"));
    let together: Vec<String> = together.iter().map(|item| format!("ADD {item}")).collect();
    let mut changes = Vec::new();
    if !together.is_empty() {
        changes.push(together.join(", "));
    }
    changes.extend(alone.iter().map(|item| format!("ADD {item}")));
    let auto = table.columns.iter().any(|column| column.auto_increment);
    if let Some(next) = table.auto_increment.filter(|next| auto && *next > 1) {
        // The server raises a value that is too low for the existing rows.
        changes.push(format!("AUTO_INCREMENT = {next}"));
    }
    changes
}

/// Returns a table's foreign keys with their names, generating names for unnamed keys.
pub(crate) fn named_foreign_keys(table: &TableSchema) -> Vec<(String, &ForeignKey)> {
    let keys = table.foreign_keys.iter().enumerate();
    let named = keys.map(|(at, key)| match key.name.as_str() {
        "" => {
            let name = format!("fk_{at}_{}", table.name);
            (name.chars().take(64).collect(), key)
        }
        name => (name.to_owned(), key),
    });
    named.collect()
}

/// Returns whether native DDL still matches the table's columns. A transformation rule may have
/// renamed, dropped, added or cast columns.
fn matches_columns(body: &str, table: &TableSchema) -> bool {
    let mut lines = definition_lines(body)
        .into_iter()
        .filter(|line| line.starts_with("  `"));
    let all = table.columns.iter().all(|column| {
        let expected = format!("  {} {}", quote_ident(&column.name), column.native_type);
        lines.next().is_some_and(|line| {
            let start = line.get(..expected.len()).unwrap_or_default();
            start.eq_ignore_ascii_case(&expected)
        })
    });
    all && lines.next().is_none()
}

/// Returns the `CREATE TABLE` statement without foreign keys and secondary indexes, except an index
/// that `AUTO_INCREMENT` requires.
pub(crate) fn create_table_sql(database: &str, table: &TableSchema) -> String {
    let loaded = Engine::Mysql.dialect().loading_definition(table);
    let table = loaded.as_ref().unwrap_or(table);
    let name = table_name(database, table);
    let options = match table.native_options.as_str() {
        "" => "ENGINE=InnoDB DEFAULT CHARSET=utf8mb4",
        options => options,
    };
    if let Some(body) = table
        .native_ddl
        .as_ref()
        .filter(|body| matches_columns(body, table))
    {
        return format!("CREATE TABLE {name} {body} {options}");
    }
    let mut items: Vec<String> = table.columns.iter().map(column_sql).collect();
    if !table.primary_key.is_empty() {
        let key = quote_idents(table.primary_key.iter().map(String::as_str));
        items.push(format!("PRIMARY KEY ({key})"));
    }
    let auto = table.columns.iter().find(|column| column.auto_increment);
    if let Some(auto) = auto.filter(|auto| table.primary_key.first() != Some(&auto.name)) {
        let first = |index: &&Index| index.columns.first().is_some_and(|c| c.name == auto.name);
        items.extend(table.indexes.iter().find(first).map(index_sql));
    }
    items.extend(table.checks.iter().map(|check| check.clause(quote_ident)));
    let comment = match table.comment.as_str() {
        comment if comment.is_empty() || options.contains("COMMENT=") => String::new(),
        comment => format!(" COMMENT={}", quote_string(comment)),
    };
    let engine = if options.contains("ENGINE=") {
        ""
    } else {
        "ENGINE=InnoDB "
    };
    format!(
        "CREATE TABLE {name} (\n  {}\n) {engine}{options}{comment}",
        items.join(",\n  ")
    )
}

/// Returns the body of the `ALTER TABLE` statement that gives a loaded table the source's storage engine,
/// and undoes what only InnoDB required.
pub(crate) fn restore_engine_clauses(table: &TableSchema) -> Option<String> {
    let options = table
        .native_key
        .clone()
        .filter(|_| table.non_transactional)?;
    let body = table
        .native_ddl
        .as_deref()
        .filter(|body| matches_columns(body, table));
    let lines = definition_lines(body.unwrap_or_default());
    let loaded = Engine::Mysql.dialect().loading_definition(table);
    let mut clauses = Vec::new();
    for (column, widened) in table
        .columns
        .iter()
        .zip(&loaded.as_ref().unwrap_or(table).columns)
    {
        let name = quote_ident(&column.name);
        let line = |start: String| lines.iter().find(|line| line.starts_with(&start));
        if column.native_type != widened.native_type {
            let native =
                line(format!("  {name} ")).map(|line| line.trim().trim_end_matches(',').to_owned());
            clauses.push(format!(
                "MODIFY {}",
                native.unwrap_or_else(|| column_sql(column))
            ));
        }
        // With this index, MyISAM would not count per value of the preceding key columns.
        if column.auto_increment && line(format!("  KEY ({name})")).is_some() {
            clauses.push(format!("DROP KEY {name}"));
        }
    }
    clauses.push(options);
    Some(clauses.join(", "))
}

/// Returns a column definition for `CREATE TABLE` or `ADD COLUMN`.
pub(crate) fn column_sql(column: &Column) -> String {
    let mut sql = format!("{} {}", quote_ident(&column.name), column.native_type);
    // The type of a cast may end with a character set.
    let suffix = column
        .native_type
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    let has_charset = suffix.contains("character set") || suffix.contains("charset");
    if let Some(charset) = column.charset.as_ref().filter(|_| !has_charset) {
        sql.push_str(&format!(" CHARACTER SET {charset}"));
    }
    if let Some(collation) = &column.collation {
        sql.push_str(&format!(" COLLATE {collation}"));
    }
    if let Some(generated) = &column.generated {
        let kind = if generated.stored {
            "STORED"
        } else {
            "VIRTUAL"
        };
        sql.push_str(&format!(
            " GENERATED ALWAYS AS ({}) {kind}",
            generated.expression
        ));
        if column.is_implicit {
            sql.push_str(" INVISIBLE");
        }
    } else {
        sql.push_str(if column.nullable {
            " NULL"
        } else {
            " NOT NULL"
        });
        if let Some(value) = &column.default {
            sql.push_str(" DEFAULT ");
            sql.push_str(&default_sql(value, &column.native_type));
        }
        if let Some(now) =
            current_timestamp_sql(&column.native_type).filter(|_| column.updates_itself)
        {
            sql.push_str(&format!(" ON UPDATE {now}"));
        }
        if column.auto_increment {
            sql.push_str(" AUTO_INCREMENT");
        }
    }
    if !column.comment.is_empty() {
        sql.push_str(&format!(" COMMENT {}", quote_string(&column.comment)));
    }
    sql
}

/// Returns `CURRENT_TIMESTAMP` with the column's precision, or `None` unless the type is `DATETIME`
/// or `TIMESTAMP`.
fn current_timestamp_sql(native_type: &str) -> Option<String> {
    let lower = native_type.to_ascii_lowercase();
    let word = lower.split(' ').next()?;
    let digits = (word.strip_prefix("datetime")).or_else(|| word.strip_prefix("timestamp"))?;
    Some(format!(
        "CURRENT_TIMESTAMP{}",
        digits.trim_end_matches("(0)")
    ))
}

/// Returns the SQL that follows `DEFAULT` in a column definition.
fn default_sql(value: &ColumnDefault, native_type: &str) -> String {
    let plain = match value {
        ColumnDefault::CurrentTimestamp { on_update, .. } => {
            return match current_timestamp_sql(native_type) {
                Some(now) if *on_update => format!("{now} ON UPDATE {now}"),
                Some(now) => now,
                None => "(CURRENT_TIMESTAMP)".to_owned(),
            };
        }
        ColumnDefault::Expression(expression) => return format!("({expression})"),
        ColumnDefault::Bytes(digits) if digits.is_empty() => "''".to_owned(),
        ColumnDefault::Bytes(digits) => format!("0x{digits}"),
        ColumnDefault::Literal(number) if type_class(native_type) == TypeClass::Bit => {
            number.clone()
        }
        // Omit the character set introducer. With one, MariaDB 10.11 stores `_utf8mb4'it's'` and
        // cannot parse it again.
        ColumnDefault::Literal(literal) => quote_string(literal),
    };
    let lower = native_type.to_ascii_lowercase();
    let name = lower.split('(').next().unwrap_or_default();
    // MySQL accepts only expression defaults for these types.
    if ["text", "blob", "json"]
        .iter()
        .any(|long| name.contains(long))
    {
        format!("({plain})")
    } else {
        plain
    }
}

/// Returns an index definition for `CREATE TABLE` or `ALTER TABLE … ADD`.
pub(crate) fn index_sql(index: &Index) -> String {
    if let Some(native) = &index.native {
        return native.clone();
    }
    let keys = index.key_clause(|column| {
        let prefix = column.prefix.map(|n| format!("({n})")).unwrap_or_default();
        quote_ident(&column.name) + &prefix
    });
    let unique = if index.unique { "UNIQUE " } else { "" };
    format!(
        "{unique}KEY {} {}",
        quote_ident(&index.name),
        keys.unwrap_or_default()
    )
}

/// Returns the definition of a foreign key called `name`, for `ALTER TABLE … ADD`.
pub(crate) fn foreign_key_sql(database: &str, name: &str, key: &ForeignKey) -> String {
    let references = if key.references_columns.is_empty() {
        String::new()
    } else {
        format!(
            " ({})",
            quote_idents(key.references_columns.iter().map(String::as_str))
        )
    };
    let mut item = format!(
        "CONSTRAINT {} FOREIGN KEY ({}) REFERENCES {}.{}{references}",
        quote_ident(name),
        quote_idents(key.columns.iter().map(String::as_str)),
        quote_ident(key.references_schema.as_deref().unwrap_or(database)),
        quote_ident(&key.references_table)
    );
    for (event, rule) in [("DELETE", &key.on_delete), ("UPDATE", &key.on_update)] {
        // Omit the default action, which would otherwise appear in SHOW CREATE TABLE.
        if !rule.is_empty() && rule != "NO ACTION" {
            item.push_str(&format!(" ON {event} {rule}"));
        }
    }
    item
}
