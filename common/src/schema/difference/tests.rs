//! Tests of the difference on definitions as the connectors inspect them.

use super::TableChange as C;
use super::*;
use crate::schema::{
    CanonicalType, CheckConstraint, Column, Engine, ForeignKey, Index, TableSchema,
};

const POSTGRES_DDL: &str = "CREATE TABLE public.item (\n  \
    \"id\" integer GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME public.s CACHE 1) NOT NULL,\n  \
    \"price\" integer DEFAULT 1,\n  \
    CONSTRAINT \"positive\" CHECK ((price > 0)),\n  \
    CONSTRAINT \"pk\" PRIMARY KEY (id)\n) PARTITION BY RANGE (price) WITH (fillfactor=70);\n\
    ALTER TABLE ONLY public.item ALTER COLUMN \"price\" SET STATISTICS 50;\n\
    ALTER TABLE ONLY public.parent ATTACH PARTITION public.item FOR VALUES IN (7)";
const MYSQL_DDL: &str = "(\n  `id` integer NOT NULL,\n  `price` integer DEFAULT 1 COMMENT 'a b',\n  \
    PRIMARY KEY (`id`),\n  CONSTRAINT `positive` CHECK (`price` > 0)\n)";
const SQLITE_DDL: &str =
    "CREATE TABLE item (id integer PRIMARY KEY, price integer DEFAULT 1 REFERENCES parent (code))";

fn column(name: &str, native_type: &str) -> Column {
    Column::new(name, native_type, CanonicalType::Any)
}

fn table(engine: Engine) -> TableSchema {
    let (ddl, options, index) = match engine {
        Engine::Postgres => (
            POSTGRES_DDL,
            "",
            "ALTER TABLE ONLY public.item ADD CONSTRAINT lookup EXCLUDE USING gist (price WITH =)",
        ),
        Engine::Mysql => (
            MYSQL_DDL,
            "ENGINE=InnoDB\n PARTITION BY KEY (`price`)\nPARTITIONS 2",
            "FULLTEXT KEY `lookup` (`price`)",
        ),
        Engine::Sqlite => (SQLITE_DDL, "", "CREATE INDEX lookup ON item (abs(price))"),
    };
    TableSchema {
        name: "item".into(),
        columns: vec![column("id", "integer"), column("price", "integer")],
        primary_key: vec!["id".into()],
        checks: vec![CheckConstraint {
            name: "positive".into(),
            expression: "price > 0".into(),
        }],
        indexes: vec![Index {
            name: "lookup".into(),
            unique: false,
            columns: Vec::new(),
            native: Some(index.into()),
            partial: None,
        }],
        foreign_keys: vec![ForeignKey {
            name: "fk".into(),
            columns: vec!["price".into()],
            references_schema: None,
            references_table: "parent".into(),
            references_columns: vec!["code".into()],
            on_delete: "CASCADE".into(),
            on_update: "CASCADE".into(),
            deferred: false,
            native: Some("FOREIGN KEY (price) REFERENCES parent(code)".into()),
        }],
        native_ddl: Some(ddl.into()),
        native_options: options.into(),
        ..TableSchema::default()
    }
}

/// Replaces text in every field.
fn edited(table: &TableSchema, edits: &[(&str, &str)]) -> TableSchema {
    let json = serde_json::to_string(table).unwrap();
    let json = edits
        .iter()
        .fold(json, |json, (old, new)| json.replace(old, new));
    serde_json::from_str(&json).unwrap()
}

fn kept(names: &[(&str, &str)]) -> ColumnOrigins {
    names
        .iter()
        .map(|&(old, new)| (new.into(), ColumnOrigin::Kept(old.into())))
        .collect()
}

#[test]
fn what_follows_a_rename_is_no_change() {
    for engine in Engine::ALL {
        let before = table(engine);
        let after = edited(
            &before,
            &[("item", "article"), ("price", "cost"), ("lookup", "search")],
        );
        let difference = TableDifference::between(
            engine,
            &before,
            &after,
            &kept(&[("id", "id"), ("price", "cost")]),
        );
        let expected = [
            C::RenameTable,
            C::RenameColumn {
                from: "price".into(),
                to: "cost".into(),
            },
            C::RenameIndex {
                from: "lookup".into(),
                to: "search".into(),
            },
        ];
        assert_eq!(difference.changes, expected, "{engine:?}");
        assert_eq!(difference.action(), ChangeAction::Alter);

        let edits = [("parent", "owner"), ("code", "label")];
        let parent = edited(&before, &[("item", "parent"), ("price", "code")]);
        let (owner, origins) = (edited(&parent, &edits), kept(&edits[1..]));
        let adjusted = with_renamed_references(engine, &before, &[(&parent, &owner, &origins)]);
        let difference = TableDifference::by_name(engine, &adjusted, &edited(&before, &edits));
        assert!(difference.is_empty(), "{engine:?}: {difference:?}");
    }
}

#[test]
fn changes_of_only_the_native_text_are_classified() {
    use Engine::{Mysql, Postgres, Sqlite};
    let price = || "price".to_owned();
    for (engine, old, new, expected) in [
        (
            Postgres,
            "ALWAYS",
            "BY DEFAULT",
            vec![C::AutoIncrement("id".into())],
        ),
        (
            Postgres,
            "STATISTICS 50",
            "STORAGE PLAIN",
            vec![C::ColumnOptions(price())],
        ),
        (Postgres, "=70", "=80", vec![C::Options]),
        (Postgres, "IN (7)", "IN (8)", vec![C::Partitioning]),
        (Postgres, "RANGE", "LIST", vec![C::Structure]),
        (
            Postgres,
            "KEY (id)",
            "KEY (id) DEFERRABLE",
            vec![C::PrimaryKey],
        ),
        (
            Postgres,
            "pk",
            "key",
            vec![C::RenameIndex {
                from: "pk".into(),
                to: "key".into(),
            }],
        ),
        (
            Postgres,
            "WITH =",
            "WITH &&",
            vec![C::DropIndex("lookup".into()), C::AddIndex("lookup".into())],
        ),
        (
            Mysql,
            "DEFAULT 1",
            "INVISIBLE DEFAULT 1",
            vec![C::ColumnOptions(price())],
        ),
        (
            Mysql,
            "DEFAULT 1",
            "DEFAULT 1 ON UPDATE now()",
            vec![C::Default(price())],
        ),
        (Mysql, "InnoDB", "InnoDB MAX_ROWS=9", vec![C::Options]),
        (Mysql, "PARTITIONS 2", "PARTITIONS 3", vec![C::Partitioning]),
        (
            Sqlite,
            "DEFAULT 1",
            "DEFAULT 1 COLLATE nocase",
            vec![C::ColumnOptions(price())],
        ),
    ] {
        let before = table(engine);
        let difference = TableDifference::by_name(engine, &before, &edited(&before, &[(old, new)]));
        assert_eq!(difference.changes, expected, "{new}");
    }
}

#[test]
fn a_replaced_column_takes_its_constraints_with_it() {
    let table = table(Engine::Mysql);
    let difference =
        TableDifference::between(Engine::Mysql, &table, &table, &kept(&[("id", "id")]));
    assert_eq!(difference.action(), ChangeAction::AlterAndSync);
    for change in [
        C::DropColumn("price".into()),
        C::AddCheck(table.checks[0].clone()),
        C::AddIndex("lookup".into()),
    ] {
        assert!(difference.changes.contains(&change), "{difference:?}");
    }
}

#[test]
fn only_listed_changes_are_widenings() {
    use Engine::{Mysql, Postgres};
    for (engine, old, new, expected) in [
        (Postgres, "integer", "bigint", true),
        (Postgres, "bigint", "numeric", true),
        (Postgres, "character varying(9)[]", "text[]", true),
        (Postgres, "numeric(5,2)", "numeric(9,2)", true),
        (Postgres, "numeric(5,2)", "numeric(9,3)", false),
        (
            Postgres,
            "timestamp(0) with time zone",
            "timestamp with time zone",
            true,
        ),
        (
            Postgres,
            "timestamp without time zone",
            "timestamp with time zone",
            false,
        ),
        (Postgres, "character(2)", "character(3)", false),
        (Postgres, "real", "double precision", false),
        (Mysql, "int(10) unsigned", "bigint", true),
        (Mysql, "int", "bigint unsigned", false),
        (Mysql, "varchar(255)", "text", true),
        (Mysql, "tinytext", "varchar(100)", false),
        (Mysql, "char(5)", "varchar(5)", true),
        (Mysql, "binary(2)", "binary(3)", false),
        (Mysql, "datetime", "datetime(6)", false),
        (Mysql, "enum('a','c')", "enum('a','b','c')", true),
        (Mysql, "set('a','b')", "set('b','a')", false),
    ] {
        let (from, to) = (column("c", old), column("c", new));
        assert_eq!(widens(engine, &from, &to), expected, "{old} to {new}");
        assert!(!widens(engine, &to, &from), "{new} to {old}");
    }
}
