//! Generates random schema changes that exist in only one engine or have engine-specific syntax.

use test_support::data::sql_literal;
use test_support::test_env::Kind;

use super::common_ddl::{SchemaModel, labeled, random_column_index};
use super::table_model::{ModelColumn, ModelTable};
use super::transactions::LabeledSql;
use test_support::data::random_values::Random;

pub fn engine_specific_change(
    world: &mut SchemaModel,
    i: usize,
    random: &mut Random,
) -> Vec<LabeledSql> {
    let parted = !world.tables[i].partitions.is_empty();
    match world.kind {
        Kind::Sqlite => sqlite_change(world, i, random),
        Kind::Postgres if parted && random.below(2) == 0 => postgres_partition(world, i, random),
        Kind::Postgres if random.below(3) == 0 => postgres_dependent_change(world, i, random),
        Kind::Postgres => postgres_change(world, i, random),
        _ if parted && random.below(2) == 0 => mysql_partition(world, i, random),
        _ => mysql_change(world, i, random),
    }
}

/// Widens a random column in the model. Returns its previous definition and its new type.
fn widen_column(
    world: &mut SchemaModel,
    i: usize,
    random: &mut Random,
) -> Option<(ModelColumn, &'static str)> {
    let c = random_column_index(world, i, random)?;
    let column = &mut world.tables[i].columns[c];
    let wider = column.column_type.wider;
    let to = *wider.get(random.below(wider.len() as u64) as usize)?;
    let before = column.clone();
    column.column_type.sql = to;
    column.column_type.wider = &[];
    Some((before, to))
}

fn mysql_change(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let table = world.quoted_table(i);
    let single = |what, sql: String| vec![labeled(what, sql)];
    let alter = |what, change: String| vec![labeled(what, format!("ALTER TABLE {table} {change}"))];
    match random.below(14) {
        0..=2 => match widen_column(world, i, random) {
            Some((column, to)) => {
                let null = if column.attributes.contains("NOT NULL") {
                    "NOT NULL"
                } else {
                    "NULL"
                };
                alter(
                    "type-widened",
                    format!("MODIFY {} {to} {null}", column.name),
                )
            }
            None => Vec::new(),
        },
        3 => match random_column_index(world, i, random) {
            Some(c) => {
                let column = &world.tables[i].columns[c];
                alter("column-moved", format!("MODIFY {} FIRST", column.sql()))
            }
            None => Vec::new(),
        },
        4 => alter(
            "comment",
            "COMMENT = 'another, with a ''quote'''".to_owned(),
        ),
        5 => alter(
            "charset-converted",
            "CONVERT TO CHARACTER SET utf8mb4 COLLATE utf8mb4_bin".to_owned(),
        ),
        6 => alter(
            "key-widened",
            "DROP PRIMARY KEY, ADD PRIMARY KEY (n, g)".to_owned(),
        ),
        7 => {
            let (column, second) = (world.random_column(random), world.random_column(random));
            let change = format!("ADD {} FIRST, ADD {} AFTER n", column.sql(), second.sql());
            world.tables[i].columns.extend([column, second]);
            alter("columns-added-between", change)
        }
        8 => alter("default-set", "ALTER g SET DEFAULT 4".to_owned()),
        9 if world.kind == Kind::Mariadb => {
            let copy = world.tables[i].clone();
            let create = copy.create_sql(world.kind, &copy.name, "CREATE OR REPLACE TABLE");
            create
                .into_iter()
                .map(|sql| labeled("table-replaced", sql))
                .collect()
        }
        10 => {
            let new = sql_literal::identifier(world.kind, &world.unique_name("selected"));
            single(
                "table-from-select",
                format!("CREATE TABLE {new} (PRIMARY KEY (n)) SELECT n, u, g FROM {table}"),
            )
        }
        11 => single("optimized", format!("OPTIMIZE TABLE {table}")),
        12 => multi_clause_alter(world, i, random),
        _ => alter(
            "column-computed",
            format!("ADD {} CHAR(36) DEFAULT (uuid())", world.unique_name("q")),
        ),
    }
}

/// Generates one ALTER TABLE that drops a column, adds a column and adds an index.
fn multi_clause_alter(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let Some(c) = random_column_index(world, i, random) else {
        return Vec::new();
    };
    let table = world.quoted_table(i);
    let dropped = world.tables[i].columns.remove(c);
    let column = world.random_column(random);
    let index = world.unique_name("i");
    let sql = format!(
        "ALTER TABLE {table} DROP COLUMN {}, ADD {}, ADD INDEX {index} (u), ALGORITHM=COPY",
        dropped.name,
        column.sql()
    );
    world.tables[i].columns.push(column);
    vec![labeled("several-at-once", sql)]
}

fn mysql_partition(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let table = world.quoted_table(i);
    let part = world.tables[i].partitions[0].clone();
    let alter = |what, change: String| labeled(what, format!("ALTER TABLE {table} {change}"));
    match random.below(4) {
        0 if world.tables[i].partitions.len() > 1 => {
            world.tables[i].partitions.remove(0);
            vec![alter("partition-dropped", format!("DROP PARTITION {part}"))]
        }
        1 => vec![alter(
            "partition-truncated",
            format!("TRUNCATE PARTITION {part}"),
        )],
        2 => {
            let new = world.unique_name("p");
            let add = format!("ADD PARTITION (PARTITION {new} VALUES LESS THAN MAXVALUE)");
            vec![alter("partition-added", add)]
        }
        _ => {
            let other = ModelTable {
                partitions: Vec::new(),
                name: world.unique_name("exchanged"),
                ..world.tables[i].clone()
            };
            let name = other.quoted(world.kind);
            let row = other.insert_into_first_partition(world.kind, random);
            vec![
                labeled(
                    "partition-exchanged",
                    format!("CREATE TABLE {name} LIKE {table}"),
                ),
                labeled(
                    "partition-exchanged",
                    format!("ALTER TABLE {name} REMOVE PARTITIONING"),
                ),
                labeled("partition-exchanged", row),
                alter(
                    "partition-exchanged",
                    format!("EXCHANGE PARTITION {part} WITH TABLE {name}"),
                ),
            ]
        }
    }
}

impl ModelTable {
    /// Returns an INSERT for a row that belongs to the first table partition.
    fn insert_into_first_partition(&self, kind: Kind, random: &mut Random) -> String {
        let (name, names) = (self.quoted(kind), self.column_names().join(", "));
        let row = self.row(kind, 5_000, random);
        let (_, rest) = row.split_once(',').expect("more than one column");
        format!("INSERT INTO {name} ({names}) VALUES (1,{rest}")
    }
}

fn postgres_change(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let table = world.quoted_table(i);
    let alter = |what, change: String| vec![labeled(what, format!("ALTER TABLE {table} {change}"))];
    match random.below(14) {
        0..=2 => match widen_column(world, i, random) {
            Some((column, to)) => {
                let name = &column.name;
                alter(
                    "type-widened",
                    format!("ALTER {name} DROP DEFAULT, ALTER {name} TYPE {to} USING {name}::{to}"),
                )
            }
            None => Vec::new(),
        },
        3 => alter(
            "values-recomputed",
            "ALTER u TYPE bigint USING u * 2".to_owned(),
        ),
        4 => {
            let label = world.unique_name("label ");
            vec![labeled(
                "label-added",
                format!("ALTER TYPE mood ADD VALUE '{label}' BEFORE 'ok'"),
            )]
        }
        5 => {
            let label = world.unique_name("label ");
            vec![labeled(
                "label-renamed",
                format!("ALTER TYPE mood RENAME VALUE 'sad' TO '{label}'"),
            )]
        }
        6 => alter(
            "column-computed",
            format!(
                "ADD {} double precision DEFAULT random()",
                world.unique_name("q")
            ),
        ),
        7 => vec![labeled("truncated", format!("TRUNCATE {table} CASCADE"))],
        8 => alter("default-set", "ALTER g SET DEFAULT 4".to_owned()),
        9 => vec![labeled("vacuumed", format!("VACUUM FULL {table}"))],
        10 => {
            let new = sql_literal::identifier(world.kind, &world.unique_name("selected"));
            vec![labeled(
                "table-from-select",
                format!("CREATE TABLE {new} AS SELECT * FROM {table}"),
            )]
        }
        11 | 12 => ddl_in_transaction(world, i, random),
        _ => alter("identity-full", "REPLICA IDENTITY FULL".to_owned()),
    }
}

/// Generates changes to child tables and dependent objects. The model does not track that changes
/// to a parent also affect its children.
fn postgres_dependent_change(
    world: &mut SchemaModel,
    i: usize,
    random: &mut Random,
) -> Vec<LabeledSql> {
    let (kind, table) = (world.kind, world.quoted_table(i));
    let name = world.unique_name("inheriting");
    let mut child = ModelTable {
        name: name.clone(),
        next_id: 3_000,
        parent: None,
        ..world.tables[i].clone()
    };
    let rows = child.insert(kind, 3, random);
    let identity = format!("ALTER TABLE {name} REPLICA IDENTITY FULL");
    let (what, statements) = match random.below(7) {
        0..=2 if child.partitions.is_empty() => {
            world.tables.push(child);
            let create = format!("CREATE TABLE {name} () INHERITS ({table})");
            ("child-table-created", vec![create, identity, rows])
        }
        3 | 4 => {
            // Add an existing table to an inheritance hierarchy, or remove it from one.
            let mut children = world
                .tables
                .iter()
                .filter(|other| other.name.starts_with("inheriting"));
            let Some(child) = children.next_back() else {
                return Vec::new();
            };
            let action = ["NO INHERIT", "INHERIT"][random.below(2) as usize];
            let alter = |parent: &ModelTable| {
                format!(
                    "ALTER TABLE {} {action} {}",
                    child.name,
                    parent.quoted(kind)
                )
            };
            (
                "inheritance-changed",
                world.tables.iter().map(alter).collect(),
            )
        }
        5 => {
            let view = world.unique_name("view");
            let create = format!("CREATE VIEW {view} AS SELECT g, n FROM {table}");
            ("view-made", vec![create])
        }
        _ => {
            let column = world.unique_name("nr");
            let added = format!("ALTER TABLE {table} ADD {column} serial");
            ("counter-added", vec![added])
        }
    };
    statements
        .into_iter()
        .map(|sql| labeled(what, sql))
        .collect()
}

/// Generates a transaction that inserts rows, adds a column and inserts more rows. The transaction
/// is sometimes rolled back.
fn ddl_in_transaction(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let before = world.tables[i].insert(world.kind, 2, random);
    let column = world.random_column(random);
    let add = format!(
        "ALTER TABLE {} ADD COLUMN {}",
        world.quoted_table(i),
        column.sql()
    );
    let undone = random.below(3) == 0;
    let mut changed = world.tables[i].clone();
    changed.columns.push(column);
    let after = changed.insert(world.kind, 2, random);
    if !undone {
        world.tables[i] = changed;
    }
    let end = if undone { "ROLLBACK" } else { "COMMIT" };
    let all = ["BEGIN", &before, &add, &after, end];
    all.map(|sql| labeled("definition-in-transaction", sql))
        .into()
}

fn postgres_partition(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let (kind, table) = (world.kind, world.quoted_table(i));
    let part = sql_literal::identifier(kind, &world.tables[i].partitions[0]);
    match random.below(4) {
        0 if world.tables[i].partitions.len() > 1 => {
            world.tables[i].partitions.remove(0);
            vec![labeled("partition-dropped", format!("DROP TABLE {part}"))]
        }
        1 => vec![labeled("partition-truncated", format!("TRUNCATE {part}"))],
        2 if world.tables[i].partitions.len() > 1 => {
            world.tables[i].partitions.remove(0);
            vec![labeled(
                "partition-detached",
                format!("ALTER TABLE {table} DETACH PARTITION {part}"),
            )]
        }
        _ => {
            let new = sql_literal::identifier(kind, &world.unique_name("attached"));
            let names = world.tables[i].column_names().join(", ");
            let fill =
                format!("INSERT INTO {new} ({names}) SELECT {names} FROM {table} WHERE g < 5");
            vec![
                labeled(
                    "partition-attached",
                    format!("CREATE TABLE {new} (LIKE {table} INCLUDING ALL)"),
                ),
                labeled("partition-attached", fill),
                labeled("partition-attached", format!("UPDATE {new} SET g = 50")),
                labeled(
                    "partition-attached",
                    format!(
                        "ALTER TABLE {table} ATTACH PARTITION {new} FOR VALUES FROM (40) TO (60)"
                    ),
                ),
            ]
        }
    }
}

fn sqlite_change(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let table = world.quoted_table(i);
    match random.below(4) {
        0 => vec![labeled("vacuumed", "VACUUM")],
        1 => {
            let new = sql_literal::identifier(world.kind, &world.unique_name("selected"));
            vec![labeled(
                "table-from-select",
                format!("CREATE TABLE {new} AS SELECT * FROM {table}"),
            )]
        }
        _ => rebuild_table(world, i, random),
    }
}

/// Rebuilds a table by the procedure that the SQLite manual recommends for changes that ALTER TABLE
/// does not support.
fn rebuild_table(world: &mut SchemaModel, i: usize, random: &mut Random) -> Vec<LabeledSql> {
    let (kind, old) = (world.kind, world.tables[i].clone());
    let names = old.column_names().join(", ");
    let column = world.random_column(random);
    world.tables[i].columns.insert(0, column);
    let (new, name) = (world.unique_name("new"), old.quoted(kind));
    let new_name = sql_literal::identifier(kind, &new);
    let mut all = vec![
        "PRAGMA foreign_keys = 0".to_owned(),
        "BEGIN IMMEDIATE".to_owned(),
    ];
    all.extend(world.tables[i].create_sql(kind, &new, "CREATE TABLE"));
    all.push(format!(
        "INSERT INTO {new_name} ({names}) SELECT {names} FROM {name}"
    ));
    all.push(format!("DROP TABLE {name}"));
    all.push(format!("ALTER TABLE {new_name} RENAME TO {name}"));
    all.push("COMMIT".to_owned());
    all.into_iter()
        .map(|sql| labeled("table-rebuilt", sql))
        .collect()
}
