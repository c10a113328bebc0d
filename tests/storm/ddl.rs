//! Generates random tables and the schema changes that are common to the engines.

use super::known::Bars;
use super::model::{Column, Key, Table};
use super::own;
use super::types::Type;
use super::writes::Said;
use crate::harness::lab::Kind;
use crate::harness::literal;
use crate::random::Random;

/// The generator's model of the source schema.
#[derive(Clone)]
pub struct World {
    pub kind: Kind,
    pub types: Vec<Type>,
    pub tables: Vec<Table>,
    /// The number of names generated so far.
    pub count: u64,
    pub bars: Bars,
}

const NAMES: [&str; 6] = ["item", "order", "tä", "Two Words", "x-1", "größe"];

pub fn say(what: &'static str, sql: impl Into<String>) -> Said {
    (what, sql.into())
}

impl World {
    pub fn fresh(&mut self, hint: &str) -> String {
        self.count += 1;
        format!("{hint}{}", self.count)
    }

    pub fn quoted(&self, i: usize) -> String {
        self.tables[i].quoted(self.kind)
    }

    /// Generates a column. The column is nullable or has a default, so that it can be added to an
    /// existing table.
    pub fn column(&mut self, random: &mut Random) -> Column {
        let of = self.types[random.below(self.types.len() as u64) as usize];
        let rest = match (of.default, random.below(4)) {
            ("", _) | (_, 0) => String::new(),
            // SQLite cannot add a column with a computed default, so its types have constant
            // defaults only.
            (default, 1) => format!(" NOT NULL DEFAULT {default}"),
            (default, _) => format!(" DEFAULT {default}"),
        };
        let null = if of.sql == "TIMESTAMP" && rest.is_empty() {
            " NULL"
        } else {
            ""
        };
        Column {
            name: self.fresh("c"),
            of,
            rest: format!("{null}{rest}"),
        }
    }

    pub fn table(&mut self, random: &mut Random) -> Table {
        let keys = [
            Key::Number,
            Key::Number,
            Key::Number,
            Key::Composite,
            Key::Text,
            Key::Unique,
            Key::None,
        ];
        let hint = NAMES[random.below(NAMES.len() as u64) as usize];
        let name = self.fresh(hint);
        let mut key = keys[random.below(keys.len() as u64) as usize];
        let columns = (0..random.below(8)).map(|_| self.column(random)).collect();
        let mut partitions = Vec::new();
        if random.below(5) == 0 && self.kind != Kind::Sqlite {
            key = if key == Key::None {
                Key::None
            } else {
                Key::Composite
            };
            partitions = (0..3).map(|_| self.fresh("p")).collect();
        }
        let plain = partitions.is_empty();
        let parents = self.tables.iter().filter(|t| t.key == Key::Number && plain);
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
        Table {
            unique: plain && parent.is_none() && random.below(2) == 0,
            counts: key == Key::Number && random.below(2) == 0,
            // MySQL does not allow a generated column to depend on a column that a cascade
            // modifies.
            generated: !cascades && random.below(5) == 0,
            name,
            key,
            columns,
            partitions,
            parent,
            next: 1,
        }
    }

    /// Adds a random table to the model and returns the statements that create and populate it.
    pub fn made(&mut self, what: &'static str, random: &mut Random) -> Vec<Said> {
        let mut table = self.table(random);
        let created = table.create(self.kind, &table.name, "CREATE TABLE");
        let mut all: Vec<Said> = created.into_iter().map(|sql| say(what, sql)).collect();
        for _ in 0..1 + random.below(4) {
            let rows = 1 + random.below(9) as i64;
            all.push(say(what, table.insert(self.kind, rows, random)));
        }
        // The rows were inserted with explicit keys, so move the sequence past them.
        if table.counts && self.kind == Kind::Postgres {
            let name = table.quoted(self.kind);
            let count = format!("SELECT setval(pg_get_serial_sequence('{name}', 'n'), 9000)");
            all.push(say(what, count));
        }
        self.tables.push(table);
        all
    }
}

/// Generates one random schema change. Returns no statements if the chosen change is not
/// applicable.
pub fn alter(world: &mut World, random: &mut Random) -> Vec<Said> {
    let i = random.below(world.tables.len() as u64) as usize;
    match random.below(29) {
        0..=2 => add(world, i, random),
        3 => drop_column(world, i, random),
        4 => rename_column(world, i, random),
        5 => column_made_again(world, i, random),
        6 => world.made("table-made", random),
        7 if world.tables.len() > 2 => {
            let drop = format!("DROP TABLE {}", world.quoted(i));
            world.tables.remove(i);
            vec![say("table-dropped", drop)]
        }
        8 => {
            let new = world.fresh("renamed");
            let quoted = literal::name(world.kind, &new);
            let rename = format!("ALTER TABLE {} RENAME TO {quoted}", world.quoted(i));
            world.tables[i].name = new;
            vec![say("table-renamed", rename)]
        }
        9 | 10 => swap(world, i, random),
        11 | 12 => index(world, i, random),
        13 => table_made_again(world, i, random),
        14 => trigger(world, i, random),
        15 => emptied(world, i),
        16..=18 if world.kind != Kind::Sqlite => redefined(world, i, random),
        _ => own::alter(world, i, random),
    }
}

fn add(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let column = world.column(random);
    let add = format!(
        "ALTER TABLE {} ADD COLUMN {}",
        world.quoted(i),
        column.sql()
    );
    world.tables[i].columns.push(column);
    vec![say("column-added", add)]
}

/// Returns the index of a random data column of table `i`, if it has any.
pub fn some_column(world: &World, i: usize, random: &mut Random) -> Option<usize> {
    let count = world.tables[i].columns.len() as u64;
    (count > 0).then(|| random.below(count) as usize)
}

fn drop_column(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let Some(c) = some_column(world, i, random) else {
        return Vec::new();
    };
    let column = world.tables[i].columns.remove(c);
    let drop = format!(
        "ALTER TABLE {} DROP COLUMN {}",
        world.quoted(i),
        column.name
    );
    vec![say("column-dropped", drop)]
}

fn rename_column(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let Some(c) = some_column(world, i, random) else {
        return Vec::new();
    };
    let new = world.fresh("r");
    let table = world.quoted(i);
    let old = std::mem::replace(&mut world.tables[i].columns[c].name, new.clone());
    vec![say(
        "column-renamed",
        format!("ALTER TABLE {table} RENAME COLUMN {old} TO {new}"),
    )]
}

/// Drops a column and adds it again under the same name.
fn column_made_again(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let Some(c) = some_column(world, i, random) else {
        return Vec::new();
    };
    let table = world.quoted(i);
    let column = world.tables[i].columns.remove(c);
    let (name, add) = (&column.name, column.sql());
    let both = match world.kind {
        Kind::Sqlite => vec![
            say(
                "column-made-again",
                format!("ALTER TABLE {table} DROP COLUMN {name}"),
            ),
            say(
                "column-made-again",
                format!("ALTER TABLE {table} ADD COLUMN {add}"),
            ),
        ],
        _ => vec![say(
            "column-made-again",
            format!("ALTER TABLE {table} DROP COLUMN {name}, ADD COLUMN {add}"),
        )],
    };
    world.tables[i].columns.push(column);
    both
}

/// Replaces a table with a renamed copy that may have fewer rows, as in the last step of an online
/// schema change.
fn swap(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let kind = world.kind;
    if !world.tables[i].partitions.is_empty() {
        return Vec::new();
    }
    let (new, old) = (world.fresh("new"), world.fresh("old"));
    let (new_name, old_name) = (literal::name(kind, &new), literal::name(kind, &old));
    let table = world.tables[i].clone();
    let name = table.quoted(kind);
    let names = table.names().join(", ");
    let created = table.create(kind, &new, "CREATE TABLE").into_iter();
    let mut all: Vec<Said> = created.map(|sql| say("table-swapped", sql)).collect();
    let select = match random.below(3) {
        0 => "WHERE n > 3",
        _ => "",
    };
    let copy = format!("INSERT INTO {new_name} ({names}) SELECT {names} FROM {name} {select}");
    all.push(say("table-swapped", copy));
    match kind {
        Kind::Mariadb | Kind::Mysql9 => {
            let rename = format!("RENAME TABLE {name} TO {old_name}, {new_name} TO {name}");
            all.push(say("table-swapped", rename));
        }
        _ => {
            let away = format!("ALTER TABLE {name} RENAME TO {old_name}");
            let here = format!("ALTER TABLE {new_name} RENAME TO {name}");
            let steps = ["BEGIN", &away, &here, "COMMIT"];
            all.extend(steps.map(|sql| say("table-swapped", sql)));
        }
    }
    if random.below(2) == 0 {
        all.push(say("table-swapped", format!("DROP TABLE {old_name}")));
    }
    all
}

fn index(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let name = world.fresh("i");
    let unique = if random.below(3) == 0 { "UNIQUE " } else { "" };
    let columns = ["u", "g, n", "n, g", "u, g"][random.below(4) as usize];
    let table = world.quoted(i);
    let make = format!("CREATE {unique}INDEX {name} ON {table} ({columns})");
    let mut all = vec![say("index-made", make)];
    if random.below(4) == 0 {
        let on = if world.kind.is_mysql() {
            format!(" ON {table}")
        } else {
            String::new()
        };
        all.push(say("index-dropped", format!("DROP INDEX {name}{on}")));
    }
    all
}

/// Changes a default or a constraint without modifying any rows.
fn redefined(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let table = world.quoted(i);
    let column = some_column(world, i, random).map(|c| world.tables[i].columns[c].clone());
    let (what, change) = match (random.below(5), column) {
        (0 | 1, Some(Column { name, of, .. })) if !of.default.is_empty() => (
            "default-set",
            format!("ALTER {name} SET DEFAULT {}", of.default),
        ),
        (2, Some(Column { name, .. })) => ("default-dropped", format!("ALTER {name} DROP DEFAULT")),
        (3, Some(Column { name, .. })) if world.kind == Kind::Postgres => {
            ("null-allowed", format!("ALTER {name} DROP NOT NULL"))
        }
        _ => {
            let name = world.fresh("few");
            (
                "check-added",
                format!("ADD CONSTRAINT {name} CHECK (g < 1000)"),
            )
        }
    };
    vec![say(what, format!("ALTER TABLE {table} {change}"))]
}

/// Drops a table and creates it again under the same name with different rows.
fn table_made_again(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let kind = world.kind;
    let drop = format!("DROP TABLE {}", world.quoted(i));
    let mut table = world.tables[i].clone();
    table.next = 1;
    let mut all = vec![say("table-made-again", drop)];
    let created = table.create(kind, &table.name, "CREATE TABLE");
    all.extend(created.into_iter().map(|sql| say("table-made-again", sql)));
    all.push(say("table-made-again", table.insert(kind, 3, random)));
    world.tables[i] = table;
    all
}

/// Creates a trigger that logs each inserted, updated or deleted row to a table without a key.
fn trigger(world: &mut World, i: usize, random: &mut Random) -> Vec<Said> {
    let (name, log) = (world.fresh("t"), world.fresh("log"));
    let table = world.quoted(i);
    let event = ["INSERT", "UPDATE", "DELETE"][random.below(3) as usize];
    let row = if event == "DELETE" { "OLD" } else { "NEW" };
    let made = format!("CREATE TABLE {log} (n BIGINT, what VARCHAR(20))");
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
    vec![say("trigger-made", made), say("trigger-made", trigger)]
}

fn emptied(world: &World, i: usize) -> Vec<Said> {
    let table = world.quoted(i);
    match world.kind {
        Kind::Sqlite => vec![say("emptied", format!("DELETE FROM {table}"))],
        _ => vec![say("truncated", format!("TRUNCATE TABLE {table}"))],
    }
}
