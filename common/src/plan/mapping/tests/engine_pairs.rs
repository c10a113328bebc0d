//! Tests of type mappings and verdicts for each pair of engines.

use super::*;
use crate::engine::mapping::documented_type_list;
use crate::plan::data_loss::Fidelity;
use crate::plan::mapping::prepare_canonical_read;
use crate::schema::GeneratedExpression;

/// Maps a single column and returns its target type, verdict and loss codes.
fn map_column(
    from: Engine,
    to: Engine,
    native: &str,
    canonical: CanonicalType,
) -> (String, Fidelity, Vec<&'static str>) {
    let source = table("t", vec![column("c", native, canonical)], &[]);
    let mapped = map_with(&[&source], from, to, |_| {}).expect("mappable");
    let verdict = &mapped.tables[0].1[0];
    let codes = verdict.losses.iter().map(|loss| loss.loss.code());
    (verdict.to.clone(), verdict.verdict, codes.collect())
}

#[test]
fn mysql_types_become_postgres_types() {
    let int = |bits, unsigned| CanonicalType::Int { bits, unsigned };
    let cases = [
        (
            "tinyint(1)",
            int(8, false),
            "smallint",
            Fidelity::Widened,
            "",
        ),
        ("smallint", int(16, false), "smallint", Fidelity::Exact, ""),
        (
            "smallint unsigned",
            int(16, true),
            "integer",
            Fidelity::Widened,
            "",
        ),
        (
            "int unsigned",
            int(32, true),
            "bigint",
            Fidelity::Widened,
            "",
        ),
        (
            "bigint unsigned",
            int(64, true),
            "numeric(20,0)",
            Fidelity::Widened,
            "",
        ),
    ];
    for (native, canonical, to, verdict, codes) in cases {
        let found = map_column(Engine::Mysql, Engine::Postgres, native, canonical);
        assert_eq!(found.0, to, "{native}");
        assert_eq!(
            (found.1, found.2.join(" ")),
            (verdict, codes.to_owned()),
            "{native}"
        );
    }
}

#[test]
fn mysql_texts_and_dates_become_postgres_types() {
    let list = CanonicalType::Enum {
        values: vec!["a".into(), "b".into()],
    };
    let cases = [
        (
            "double",
            CanonicalType::Float64,
            "double precision",
            Fidelity::Exact,
            "",
        ),
        ("longtext", TEXT, "text", Fidelity::Guarded, "nul-in-text"),
        (
            "date",
            CanonicalType::Date,
            "date",
            Fidelity::Guarded,
            "zero-date",
        ),
        (
            "time",
            CanonicalType::Time { fraction: 0 },
            "interval(0)",
            Fidelity::Widened,
            "",
        ),
        (
            "timestamp(3)",
            CanonicalType::Timestamp { fraction: 3 },
            "timestamptz(3)",
            Fidelity::Guarded,
            "zero-date",
        ),
        (
            "enum('a','b')",
            list,
            "text",
            Fidelity::Guarded,
            "not-a-member",
        ),
        ("json", CanonicalType::Json, "json", Fidelity::Exact, ""),
        (
            "geometry",
            CanonicalType::Bytes { max_len: None },
            "bytea",
            Fidelity::Widened,
            "",
        ),
        (
            "year",
            CanonicalType::Year,
            "smallint",
            Fidelity::Widened,
            "",
        ),
    ];
    for (native, canonical, to, verdict, codes) in cases {
        let found = map_column(Engine::Mysql, Engine::Postgres, native, canonical);
        assert_eq!(found.0, to, "{native}");
        assert_eq!(
            (found.1, found.2.join(" ")),
            (verdict, codes.to_owned()),
            "{native}"
        );
    }
}

#[test]
fn postgres_types_become_mysql_types() {
    let mood = CanonicalType::Enum {
        values: vec!["it's".into(), "b\\c".into()],
    };
    let blank = CanonicalType::Enum {
        values: vec!["a ".into()],
    };
    let dated = CanonicalType::Timestamp { fraction: 6 };
    let cases = [
        (
            "boolean",
            CanonicalType::Bool,
            "TINYINT(1)",
            Fidelity::Widened,
            "",
        ),
        (
            "numeric",
            CanonicalType::Numeric,
            "DECIMAL(65,30)",
            Fidelity::Guarded,
            "not-a-number number-range",
        ),
        (
            "uuid",
            CanonicalType::Uuid,
            "CHAR(36)",
            Fidelity::Widened,
            "",
        ),
        (
            "inet",
            CanonicalType::Inet,
            "VARCHAR(49)",
            Fidelity::Widened,
            "",
        ),
        ("integer[]", TEXT, "LONGTEXT", Fidelity::Widened, ""),
        ("text", TEXT, "LONGTEXT", Fidelity::Exact, ""),
        ("mood", mood, "ENUM('it''s','b\\\\c')", Fidelity::Exact, ""),
        ("padded", blank, "LONGTEXT", Fidelity::Widened, ""),
        (
            "real",
            CanonicalType::Float32,
            "FLOAT",
            Fidelity::Guarded,
            "not-a-number negative-zero",
        ),
        (
            "timestamp with time zone",
            dated,
            "DATETIME(6)",
            Fidelity::Guarded,
            "date-range",
        ),
    ];
    for (native, canonical, to, verdict, codes) in cases {
        let found = map_column(Engine::Postgres, Engine::Mysql, native, canonical);
        assert_eq!(found.0, to, "{native}");
        assert_eq!(
            (found.1, found.2.join(" ")),
            (verdict, codes.to_owned()),
            "{native}"
        );
    }
}

#[test]
fn mysql_has_no_uuid_type_and_keeps_negative_zero() {
    let columns = vec![
        column("u", "uuid", CanonicalType::Uuid),
        column("f", "real", CanonicalType::Float32),
    ];
    let source = table("t", columns, &[]);
    let sides = (facts(Engine::Postgres, "15"), facts(Engine::Mysql, "9.7.0"));
    let spec = job(Engine::Postgres, Engine::Mysql);
    let mapped =
        crate::plan::mapping::map_tables(&[&source], &sides.0, &sides.1, &spec).expect("mappable");
    let (target, verdicts) = &mapped.tables[0];
    assert_eq!(natives(target), ["CHAR(36)", "FLOAT"]);
    assert_eq!(target.columns[0].charset.as_deref(), Some("ascii"));
    assert_eq!(verdicts[1].losses.len(), 1);
}

#[test]
fn rowid_and_strict_tables_have_no_storage_class_loss() {
    let columns = vec![column("id", "INTEGER", INT), column("n", "INTEGER", INT)];
    let mut source = table("t", columns, &["id"]);
    let codes = |source: &TableSchema| -> Vec<usize> {
        let mapped = map_with(&[source], Engine::Sqlite, Engine::Postgres, |_| {});
        let verdicts = mapped.expect("mappable").tables.remove(0).1;
        verdicts.iter().map(|column| column.losses.len()).collect()
    };
    // `INTEGER PRIMARY KEY DESC` is nullable and is not a rowid alias.
    assert_eq!(codes(&source), [1, 1]);
    source.columns[0].nullable = false;
    assert_eq!(codes(&source), [0, 1]);
    source.native_options = "STRICT".into();
    assert_eq!(codes(&source), [0, 0]);
}

#[test]
fn same_engine_mapping_is_always_exact() {
    for engine in Engine::ALL {
        for entry in documented_type_list::engine_types(engine) {
            let (native, verdict, losses) =
                map_column(engine, engine, entry.native, entry.canonical.clone());
            assert_eq!(native, entry.native);
            assert_eq!((verdict, losses.len()), (Fidelity::Exact, 0), "{native}");
        }
    }
}

#[test]
fn every_type_maps_to_every_other_engine() {
    for from in Engine::ALL {
        for to in Engine::ALL {
            let known = documented_type_list::engine_types(from).into_iter();
            for entry in known.filter(|entry| entry.canonical != CanonicalType::Any || from == to) {
                let (_, verdict, losses) =
                    map_column(from, to, entry.native, entry.canonical.clone());
                assert_ne!(verdict, Fidelity::Lossy, "{}", entry.native);
                assert_eq!(verdict == Fidelity::Guarded, !losses.is_empty());
            }
        }
    }
}

#[test]
fn generated_columns_are_read_for_another_engine_only() {
    let mut sum = column("sum", "INT", INT);
    sum.generated = Some(GeneratedExpression {
        expression: "a + b".into(),
        stored: false,
    });
    let source = table("t", vec![column("a", "INT", INT), sum], &[]);
    let spec = job(Engine::Mysql, Engine::Postgres);
    let mut same = source.clone();
    let notes = prepare_canonical_read(&mut same, &spec, Engine::Mysql, Engine::Mysql);
    assert_eq!((same, notes.len()), (source.clone(), 0));
    let mut other = source;
    prepare_canonical_read(&mut other, &spec, Engine::Mysql, Engine::Postgres);
    assert_eq!(other.copied_columns().count(), 2);
}

#[test]
fn unsupported_indexes_are_noted() {
    let mut long = column("long", "longtext", TEXT);
    long.collation = Some("utf8mb4_general_ci".into());
    let name = CanonicalType::Text {
        max_chars: Some(40),
    };
    let mut short = column("short", "varchar(40)", name);
    short.collation = Some("utf8mb4_general_ci".into());
    let mut source = table("t", vec![long, short], &[]);
    let mut by_prefix = index("by_prefix", false, &["long"]);
    by_prefix.columns[0].prefix = Some(10);
    let mut unique = index("uq", true, &["short"]);
    unique.columns[0].prefix = Some(5);
    let mut full = index("words", false, &["long"]);
    full.native = Some("FULLTEXT KEY `words` (`long`)".into());
    source.indexes = vec![by_prefix, unique, full];
    let idle = "(\n  CONSTRAINT `idle` CHECK ((`short` > 0)) /*!80016 NOT ENFORCED */\n)";
    source.native_ddl = Some(idle.into());
    let mapped = map_with(&[&source], Engine::Mysql, Engine::Postgres, |_| {}).expect("mappable");
    let (target, _) = &mapped.tables[0];
    let names: Vec<&str> = target
        .indexes
        .iter()
        .map(|index| index.name.as_str())
        .collect();
    assert_eq!(names, ["uq", "t_uq_prefix"]);
    let keys = target.indexes[1].key_clause(|part| part.name.clone());
    assert_eq!(keys.as_deref(), Some("(lower(substr(\"short\", 1, 5)))"));
    assert_eq!(target.indexes[0].columns[0].prefix, None);
    for expected in [
        "by_prefix",
        "words",
        "unique key on short",
        "NOT ENFORCED CHECK constraints",
    ] {
        assert!(
            mapped.notes.iter().any(|note| note.contains(expected)),
            "{expected}: {:?}",
            mapped.notes
        );
    }
}

#[test]
fn a_check_that_passes_non_ascii_text_needs_acceptance() {
    use crate::schema::CheckConstraint;
    use crate::schema::inventory::Consequence;

    for (collation, expected) in [
        ("utf8mb4_general_ci", Some(Consequence::Integrity)),
        ("utf8mb4_bin", None),
    ] {
        let mut status = column("status", "text", TEXT);
        status.collation = Some(collation.into());
        let mut source = table("t", vec![status], &[]);
        source.checks.push(CheckConstraint {
            name: "known".into(),
            expression: "`status` in ('open','closed')".into(),
        });
        let mapped =
            map_with(&[&source], Engine::Mysql, Engine::Postgres, |_| {}).expect("mappable");
        assert_eq!(mapped.tables[0].0.checks.len(), 1, "{collation}");
        let omission = mapped
            .omissions
            .iter()
            .find(|omission| omission.name == "known on t");
        let consequence = omission.and_then(|omission| omission.to_item().consequence());
        assert_eq!(consequence, expected, "{collation}");
    }
}

#[test]
fn auto_increment_is_kept_where_supported() {
    let mut id = column(
        "id",
        "bigint unsigned",
        CanonicalType::Int {
            bits: 64,
            unsigned: true,
        },
    );
    id.auto_increment = true;
    let source = table("t", vec![id.clone()], &["id"]);
    let mapped = map_with(&[&source], Engine::Mysql, Engine::Postgres, |_| {}).expect("mappable");
    let (target, verdicts) = &mapped.tables[0];
    assert!(target.columns[0].auto_increment);
    assert_eq!(natives(target), ["bigint"]);
    assert_eq!(verdicts[0].losses[0].loss.code(), "number-range");
    id.native_type = "integer".into();
    id.canonical = CanonicalType::Int {
        bits: 32,
        unsigned: false,
    };
    id.default = Some(ColumnDefault::Expression("nextval('t_id_seq')".into()));
    let source = table("t", vec![id], &["id"]);
    for to in [Engine::Mysql, Engine::Sqlite] {
        let mapped = map_with(&[&source], Engine::Postgres, to, |_| {}).expect("mappable");
        let id = &mapped.tables[0].0.columns[0];
        assert!(id.auto_increment && id.default.is_none());
    }
}

#[test]
fn unsigned_rowid_key_is_guarded() {
    let u64s = CanonicalType::Int {
        bits: 64,
        unsigned: true,
    };
    let columns = vec![
        column("id", "bigint unsigned", u64s.clone()),
        column("n", "bigint unsigned", u64s),
    ];
    let mut source = table("t", columns, &["id"]);
    source.columns[0].auto_increment = true;
    let mapped = map_with(&[&source], Engine::Mysql, Engine::Sqlite, |_| {}).expect("mappable");
    let (target, verdicts) = &mapped.tables[0];
    assert_eq!(natives(target), ["INTEGER", "DECIMAL(20,0)"]);
    assert_eq!(verdicts[0].verdict, Fidelity::Guarded);
    assert_eq!(verdicts[1].verdict, Fidelity::Guarded);
}

#[test]
fn only_earlier_jobs_store_numbers_as_text() {
    let price = column("price", "numeric", CanonicalType::Numeric);
    let source = table("t", vec![price], &[]);
    for (is_earlier, native, losses) in [(false, "NUMERIC", 1), (true, "NUMERIC_TEXT", 0)] {
        let mapped = map_with(&[&source], Engine::Postgres, Engine::Sqlite, |spec| {
            spec.has_earlier_defaults = is_earlier;
        })
        .expect("mappable");
        let (target, verdicts) = &mapped.tables[0];
        assert_eq!(natives(target), [native]);
        assert_eq!(verdicts[0].losses.len(), losses);
    }
}

#[test]
fn a_lost_enum_order_is_an_omission() {
    use Engine::{Mysql, Postgres, Sqlite};
    for (from, to, labels, is_lost) in [
        (Mysql, Postgres, ["low", "high"], true),
        (Mysql, Postgres, ["draft", "published"], false),
        (Mysql, Postgres, ["in", "in_use"], false),
        (Mysql, Postgres, ["Z", "a"], true),
        (Mysql, Sqlite, ["low", "high"], true),
        (Mysql, Sqlite, ["Z", "a"], false),
        (Postgres, Sqlite, ["low", "high"], true),
        (Postgres, Mysql, ["low", "high"], true),
        (Postgres, Mysql, ["draft", "published"], false),
        (Postgres, Mysql, ["a ", "b"], true),
    ] {
        let values = labels.map(str::to_owned).to_vec();
        let state = column("state", "labels", CanonicalType::Enum { values });
        let source = table("t", vec![state], &[]);
        let mapped = super::map_with(&[&source], from, to, |_| {}).expect("mappable");
        let mut omissions = mapped.omissions.iter();
        let is_reported = omissions.any(|omission| omission.kind == "enum order of");
        assert_eq!(is_reported, is_lost, "{to:?}: {labels:?}");
    }
}
