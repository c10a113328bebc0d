//! Generates random tables and the schema changes that are common to the engines.

use test_support::data::sql_literal;
use test_support::test_env::Kind;

use super::column_types::ColumnTypeSpec;
use super::engine_specific_ddl;
use super::table_model::{ModelColumn, ModelKey, ModelTable};
use super::transactions::LabeledSql;
use test_support::data::random_values::Random;

/// The generator's model of the source schema.
#[derive(Clone)]
pub struct SchemaModel {
    pub kind: Kind,
    pub types: Vec<ColumnTypeSpec>,
    pub tables: Vec<ModelTable>,
    /// The number of names generated so far.
    pub name_count: u64,
}

const TABLE_NAME_PREFIXES: [&str; 6] = ["item", "order", "tä", "Two Words", "x-1", "größe"];

pub fn labeled(what: &'static str, sql: impl Into<String>) -> LabeledSql {
    (what, sql.into())
}

impl SchemaModel {
    pub fn unique_name(&mut self, hint: &str) -> String {
        self.name_count += 1;
        format!("{hint}{}", self.name_count)
    }

    pub fn quoted_table(&self, i: usize) -> String {
        self.tables[i].quoted(self.kind)
    }

    /// Generates a column. The column is nullable or has a default, so that it can be added to an
    /// existing table.
    pub fn random_column(&mut self, random: &mut Random) -> ModelColumn {
        let column_type = self.types[random.below(self.types.len() as u64) as usize];
        let rest = match (column_type.default, random.below(4)) {
            ("", _) | (_, 0) => String::new(),
            // SQLite cannot add a column with a computed default, so its types have constant
            // defaults only.
            (default, 1) => format!(" NOT NULL DEFAULT {default}"),
            (default, _) => format!(" DEFAULT {default}"),
        };
        let null = if column_type.sql == "TIMESTAMP" && rest.is_empty() {
            " NULL"
        } else {
            ""
        };
        ModelColumn {
            name: self.unique_name("c"),
            column_type,
            attributes: format!("{null}{rest}"),
        }
    }

    pub fn random_table(&mut self, random: &mut Random) -> ModelTable {
        let keys = [
            ModelKey::Number,
            ModelKey::Number,
            ModelKey::Number,
            ModelKey::Composite,
            ModelKey::Text,
            ModelKey::Unique,
            ModelKey::None,
        ];
        let hint = TABLE_NAME_PREFIXES[random.below(TABLE_NAME_PREFIXES.len() as u64) as usize];
        let name = self.unique_name(hint);
        let mut key = keys[random.below(keys.len() as u64) as usize];
        let columns = (0..random.below(8))
            .map(|_| self.random_column(random))
            .collect();
        let mut partitions = Vec::new();
        if random.below(5) == 0 && self.kind != Kind::Sqlite {
            key = if key == ModelKey::None {
                ModelKey::None
            } else {
                ModelKey::Composite
            };
            partitions = (0..3).map(|_| self.unique_name("p")).collect();
        }
        let plain = partitions.is_empty();
        let parents = self
            .tables
            .iter()
            .filter(|t| t.key == ModelKey::Number && plain);
        let parents: Vec<String> = parents.map(|t| t.name.clone()).collect();
        let then = [
            "",
            "ON DELETE CASCADE ON UPDATE CASCADE",
            "ON DELETE SET NULL",
            "ON DELETE CASCADE",
        ];
        let parent = if parents.is_empty() || random.below(3) > 0 {
            None
        } else {
            Some((
                parents[random.below(parents.len() as u64) as usize].clone(),
                then[random.below(4) as usize],
            ))
        };
        let cascades = parent.as_ref().is_some_and(|(_, then)| !then.is_empty());
        ModelTable {
            unique: plain && parent.is_none() && random.below(2) == 0,
            auto_increment: key == ModelKey::Number && random.below(2) == 0,
            // MySQL does not allow a generated column to depend on a column that a cascade
            // modifies.
            generated: !cascades && random.below(5) == 0,
            name,
            key,
            columns,
            partitions,
            parent,
            next_id: 1,
        }
    }

    /// Adds a random table to the model and returns the statements that create and populate it.
    pub fn create_table(&mut self, what: &'static str, random: &mut Random) -> Vec<LabeledSql> {
        let mut table = self.random_table(random);
        let created = table.create_sql(self.kind, &table.name, "CREATE TABLE");
        let mut all: Vec<LabeledSql> = created.into_iter().map(|sql| labeled(what, sql)).collect();
        for _ in 0..1 + random.below(4) {
            let rows = 1 + random.below(9) as i64;
            all.push(labeled(what, table.insert(self.kind, rows, random)));
        }
        // The rows were inserted with explicit keys, so move the sequence past them.
        if table.auto_increment && self.kind == Kind::Postgres {
            let name = table.quoted(self.kind);
            let count = format!("SELECT setval(pg_get_serial_sequence('{name}', 'n'), 9000)");
            all.push(labeled(what, count));
        }
        self.tables.push(table);
        all
    }
}

/// Generates one random schema change. Returns no statements if the chosen change is not
/// applicable.
pub fn random_schema_change(world: &mut SchemaModel, random: &mut Random) -> Vec<LabeledSql> {
    let i = random.below(world.tables.len() as u64) as usize;
    match random.below(29) {
        0..=2 => add_column(world, i, random),
        3 => drop_column(world, i, random),
        4 => rename_column(world, i, random),
        5 => recreate_column(world, i, random),
        6 => world.create_table("table-made", random),
        7 if world.tables.len() > 2 => {
            let drop = format!("DROP TABLE {}", world.quoted_table(i));
            world.tables.remove(i);
            vec![labeled("table-dropped", drop)]
        }
        8 => {
            let new = world.unique_name("renamed");
            let quoted = sql_literal::identifier(world.kind, &new);
            let rename = format!("ALTER TABLE {} RENAME TO {quoted}", world.quoted_table(i));
            world.tables[i].name = new;
            vec![labeled("table-renamed", rename)]
        }
        9 | 10 => swap_table(world, i, random),
        11 | 12 => create_index(world, i, random),
        13 => recreate_table(world, i, random),
        14 => create_trigger(world, i, random),
        15 => truncate_table(world, i),
        16..=18 if world.kind != Kind::Sqlite => alter_default_or_constraint(world, i, random),
        _ => engine_specific_ddl::engine_specific_change(world, i, random),
    }
}

fn add_column(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let column = world.random_column(random);
    let add = format!(
        "ALTER TABLE {} ADD COLUMN {}",
        world.quoted_table(i),
        column.sql()
    );
    world.tables[i].columns.push(column);
    vec![labeled("column-added", add)]
}

/// Returns the index of a random data column of table `i`, if it has any.
pub fn random_column_index(world: &SchemaModel, i: usize, random: &mut Random) -> Option<usize> {
    let count = world.tables[i].columns.len() as u64;
    (count > 0).then(|| random.below(count) as usize)
}

fn drop_column(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let Some(c) = random_column_index(world, i, random) else {
        return Vec::new();
    };
    let column = world.tables[i].columns.remove(c);
    let drop = format!(
        "ALTER TABLE {} DROP COLUMN {}",
        world.quoted_table(i),
        column.name
    );
    vec![labeled("column-dropped", drop)]
}

fn rename_column(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let Some(c) = random_column_index(world, i, random) else {
        return Vec::new();
    };
    let new = world.unique_name("r");
    let table = world.quoted_table(i);
    let old = std::mem::replace(&mut world.tables[i].columns[c].name, new.clone());
    vec![labeled(
        "column-renamed",
        format!("ALTER TABLE {table} RENAME COLUMN {old} TO {new}"),
    )]
}

/// Drops a column and adds it again under the same name.
fn recreate_column(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let Some(c) = random_column_index(world, i, random) else {
        return Vec::new();
    };
    let table = world.quoted_table(i);
    let column = world.tables[i].columns.remove(c);
    let (name, add) = (&column.name, column.sql());
    let both = match world.kind {
        Kind::Sqlite => vec![
            labeled(
                "column-made-again",
                format!("ALTER TABLE {table} DROP COLUMN {name}"),
            ),
            labeled(
                "column-made-again",
                format!("ALTER TABLE {table} ADD COLUMN {add}"),
            ),
        ],
        _ => vec![labeled(
            "column-made-again",
            format!("ALTER TABLE {table} DROP COLUMN {name}, ADD COLUMN {add}"),
        )],
    };
    world.tables[i].columns.push(column);
    both
}

/// Replaces a table with a renamed copy that may have fewer rows, as in the last step of an online
/// schema change.
fn swap_table(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let kind = world.kind;
    if !world.tables[i].partitions.is_empty() {
        return Vec::new();
    }
    let (new, old) = (world.unique_name("new"), world.unique_name("old"));
    let (new_name, old_name) = (
        sql_literal::identifier(kind, &new),
        sql_literal::identifier(kind, &old),
    );
    let table = world.tables[i].clone();
    let name = table.quoted(kind);
    let names = table.column_names().join(", ");
    let created = table.create_sql(kind, &new, "CREATE TABLE").into_iter();
    let mut all: Vec<LabeledSql> = created.map(|sql| labeled("table-swapped", sql)).collect();
    let select = match random.below(3) {
        0 => "WHERE n > 3",
        _ => "",
    };
    let copy = format!("INSERT INTO {new_name} ({names}) SELECT {names} FROM {name} {select}");
    all.push(labeled("table-swapped", copy));
    match kind {
        Kind::Mariadb | Kind::Mysql9 => {
            let rename = format!("RENAME TABLE {name} TO {old_name}, {new_name} TO {name}");
            all.push(labeled("table-swapped", rename));
        }
        _ => {
            let swap_out = format!("ALTER TABLE {name} RENAME TO {old_name}");
            let swap_in = format!("ALTER TABLE {new_name} RENAME TO {name}");
            let steps = ["BEGIN", &swap_out, &swap_in, "COMMIT"];
            all.extend(steps.map(|sql| labeled("table-swapped", sql)));
        }
    }
    if random.below(2) == 0 {
        all.push(labeled("table-swapped", format!("DROP TABLE {old_name}")));
    }
    all
}

fn create_index(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let name = world.unique_name("i");
    let unique = if random.below(3) == 0 { "UNIQUE " } else { "" };
    let columns = ["u", "g, n", "n, g", "u, g"][random.below(4) as usize];
    let table = world.quoted_table(i);
    let create = format!("CREATE {unique}INDEX {name} ON {table} ({columns})");
    let mut all = vec![labeled("index-made", create)];
    if random.below(4) == 0 {
        let on = if world.kind.is_mysql() {
            format!(" ON {table}")
        } else {
            String::new()
        };
        all.push(labeled("index-dropped", format!("DROP INDEX {name}{on}")));
    }
    all
}

/// Changes a default or a constraint without modifying any rows.
fn alter_default_or_constraint(
    world: &mut SchemaModel,
    i: usize,
    random: &mut Random,
) -> Vec<LabeledSql> {
    let table = world.quoted_table(i);
    let column = random_column_index(world, i, random).map(|c| world.tables[i].columns[c].clone());
    let (what, change) = match (random.below(5), column) {
        (
            0 | 1,
            Some(ModelColumn {
                name, column_type, ..
            }),
        ) if !column_type.default.is_empty() => (
            "default-set",
            format!("ALTER {name} SET DEFAULT {}", column_type.default),
        ),
        (2, Some(ModelColumn { name, .. })) => {
            ("default-dropped", format!("ALTER {name} DROP DEFAULT"))
        }
        (3, Some(ModelColumn { name, .. })) if world.kind == Kind::Postgres => {
            ("null-allowed", format!("ALTER {name} DROP NOT NULL"))
        }
        _ => {
            let name = world.unique_name("few");
            (
                "check-added",
                format!("ADD CONSTRAINT {name} CHECK (g < 1000)"),
            )
        }
    };
    vec![labeled(what, format!("ALTER TABLE {table} {change}"))]
}

/// Drops a table and creates it again under the same name with different rows.
fn recreate_table(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let kind = world.kind;
    let drop = format!("DROP TABLE {}", world.quoted_table(i));
    let mut table = world.tables[i].clone();
    table.next_id = 1;
    let mut all = vec![labeled("table-made-again", drop)];
    let created = table.create_sql(kind, &table.name, "CREATE TABLE");
    all.extend(
        created
            .into_iter()
            .map(|sql| labeled("table-made-again", sql)),
    );
    all.push(labeled("table-made-again", table.insert(kind, 3, random)));
    world.tables[i] = table;
    all
}

/// Creates a trigger that logs each inserted, updated or deleted row to a table without a key.
fn create_trigger(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let (name, log) = (world.unique_name("t"), world.unique_name("log"));
    let table = world.quoted_table(i);
    let event = ["INSERT", "UPDATE", "DELETE"][random.below(3) as usize];
    let row = if event == "DELETE" { "OLD" } else { "NEW" };
    let create = format!("CREATE TABLE {log} (n BIGINT, what VARCHAR(20))");
    let insert = format!("INSERT INTO {log} VALUES ({row}.n, '{event}')");
    let trigger = match world.kind {
        Kind::Postgres => {
            let body = format!("BEGIN {insert}; RETURN NULL; END");
            format!(
                "CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ {body} $$; \
                 CREATE TRIGGER {name} AFTER {event} ON {table} FOR EACH ROW EXECUTE FUNCTION {name}()"
            )
        }
        Kind::Sqlite => {
            format!("CREATE TRIGGER {name} AFTER {event} ON {table} BEGIN {insert}; END")
        }
        _ => format!("CREATE TRIGGER {name} AFTER {event} ON {table} FOR EACH ROW {insert}"),
    };
    vec![
        labeled("trigger-made", create),
        labeled("trigger-made", trigger),
    ]
}

fn truncate_table(world: &SchemaModel, i: usize) -> Vec<LabeledSql> {
    let table = world.quoted_table(i);
    match world.kind {
        Kind::Sqlite => vec![labeled("emptied", format!("DELETE FROM {table}"))],
        _ => vec![labeled("truncated", format!("TRUNCATE TABLE {table}"))],
    }
}
