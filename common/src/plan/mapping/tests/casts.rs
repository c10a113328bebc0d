//! Tests of casts and accepted losses.

use super::*;
use crate::plan::data_loss::{Fidelity, Loss};
use crate::plan::loss_acceptance::LossAcceptance;
use crate::plan::mapping::prepare_canonical_read;
use crate::spec::transform_rules::{ColumnRule, ComputedColumn, TableRule, TypeCast};

fn cast(from: &str, to: &str) -> TypeCast {
    TypeCast {
        from: from.into(),
        to: to.into(),
    }
}

fn accept(loss: Loss, column: &str) -> LossAcceptance {
    LossAcceptance::conversion(loss, column.into())
}

fn int(bits: u8, unsigned: bool) -> CanonicalType {
    CanonicalType::Int { bits, unsigned }
}

#[test]
fn casts_have_the_verdict_of_their_type() {
    use Fidelity::{Guarded, Widened};
    let text = |max_chars| CanonicalType::Text { max_chars };
    let cases = [
        (
            "TINYINT(1)",
            int(8, false),
            "boolean",
            Guarded,
            "number-range",
        ),
        (
            "bigint unsigned",
            int(64, true),
            "bigint",
            Guarded,
            "number-range",
        ),
        (
            "text",
            TEXT,
            "varchar(20)",
            Guarded,
            "nul-in-text text-length",
        ),
        (
            "time",
            CanonicalType::Time { fraction: 0 },
            "time",
            Guarded,
            "number-range",
        ),
        ("json", CanonicalType::Json, "jsonb", Guarded, "nul-in-text"),
        ("int", int(32, false), "text", Widened, ""),
        ("varchar(9)", text(Some(9)), "text", Guarded, "nul-in-text"),
        (
            "enum('a')",
            CanonicalType::Enum {
                values: vec!["a".into()],
            },
            "text",
            Widened,
            "",
        ),
    ];
    for (native, canonical, to, verdict, codes) in cases {
        let source = table("t", vec![column("c", native, canonical)], &[]);
        let casts = vec![cast(&native.to_lowercase(), to)];
        let mapped = map_with(&[&source], Engine::Mysql, Engine::Postgres, |spec| {
            spec.casts = casts
        });
        let mapped = mapped.unwrap_or_else(|failure| panic!("{native}: {failure}"));
        let found = &mapped.tables[0].1[0];
        let lost: Vec<&str> = found.losses.iter().map(|loss| loss.loss.code()).collect();
        assert_eq!(
            (found.verdict, lost.join(" ")),
            (verdict, codes.to_owned()),
            "{native}"
        );
        assert_eq!(found.to, to);
    }
}

#[test]
fn lossy_cast_must_be_accepted() {
    let columns = vec![
        column("price", "double", CanonicalType::Float64),
        column("shape", "geometry", CanonicalType::Bytes { max_len: None }),
    ];
    let source = table("t", columns, &[]);
    let casts = vec![cast("double", "numeric(10,2)"), cast("geom*", "box2d")];
    let map = |accepted: Vec<LossAcceptance>| {
        map_with(&[&source], Engine::Mysql, Engine::Postgres, |spec| {
            spec.casts.clone_from(&casts);
            spec.accept = accepted;
        })
    };
    let failure = map(Vec::new()).expect_err("two losses");
    assert_eq!(failure.code, Code::LossNotAccepted);
    assert!(
        failure.what.contains("t.price") && failure.what.contains("t.shape"),
        "{failure}"
    );
    assert_eq!(
        failure.fixes,
        ["--accept type-cast:t.price", "--accept type-cast:t.shape"]
    );
    let failure = map(vec![accept(Loss::TypeCast, "t.price")]).expect_err("one loss");
    assert_eq!(failure.fixes, ["--accept type-cast:t.shape"]);
    let mapped = map(vec![accept(Loss::TypeCast, "shop.t.*")]).expect("both accepted");
    for column in &mapped.tables[0].1 {
        assert!(column.verdict == Fidelity::Lossy && column.losses[0].accepted);
    }
}

#[test]
fn impossible_casts_are_rejected() {
    let columns = vec![
        column("b", "blob", CanonicalType::Bytes { max_len: None }),
        column("u", "uuid", CanonicalType::Uuid),
        column("x", "text", TEXT),
    ];
    let source = table("t", columns, &[]);
    let casts = vec![
        cast("blob", "integer"),
        cast("uuid", "integer"),
        cast("text", "int; drop table t"),
    ];
    let failure = map_with(&[&source], Engine::Mysql, Engine::Postgres, |spec| {
        spec.casts = casts
    });
    let failure = failure.expect_err("impossible");
    assert_eq!(failure.code, Code::UnsupportedType);
    for named in [
        "t.b (blob) cannot be converted to integer",
        "t.u (uuid)",
        "t.x",
    ] {
        assert!(failure.what.contains(named), "{named}: {failure}");
    }
}

#[test]
fn rules_name_columns_of_the_source() {
    let columns = vec![
        column("total", "double", CanonicalType::Float64),
        column("twice", "sum", INT),
    ];
    // The table and column already have the names that the rule gives them.
    let shaped = table("sales", columns, &[]);
    let rule = TableRule {
        table: "orders".into(),
        rename: Some("sales".into()),
        columns: vec![ColumnRule {
            column: "price".into(),
            rename: Some("total".into()),
            cast: Some("DECIMAL(10,2)".into()),
            ..ColumnRule::default()
        }],
        computed: vec![ComputedColumn {
            column: "twice".into(),
            ty: "BIGINT".into(),
            expression: "id * 2".into(),
        }],
        ..TableRule::default()
    };
    let mapped = map_with(&[&shaped], Engine::Mysql, Engine::Mysql, |spec| {
        spec.rules = vec![rule];
        spec.accept = vec![accept(Loss::TypeCast, "orders.price")];
    });
    let (target, verdicts) = mapped.expect("accepted").tables.remove(0);
    assert_eq!(target.name, "sales");
    assert_eq!(natives(&target), ["DECIMAL(10,2)", "BIGINT"]);
    assert_eq!(verdicts[0].column, "total");
    assert_eq!(verdicts[0].verdict, Fidelity::Lossy);
    assert_eq!(
        (verdicts[1].from.as_str(), verdicts[1].verdict),
        ("id * 2", Fidelity::Exact)
    );
}

#[test]
fn unused_acceptances_are_reported() {
    let columns = vec![
        column("d", "date", CanonicalType::Date),
        column("s", "text", TEXT),
    ];
    let source = table("t", columns, &[]);
    let map = |accepted: Vec<LossAcceptance>| {
        map_with(&[&source], Engine::Mysql, Engine::Postgres, |spec| {
            spec.accept = accepted
        })
    };
    let failure = map(vec![
        accept(Loss::ZeroDate, "t.nope"),
        accept(Loss::ZeroDate, "t.s"),
        accept(Loss::ZeroDate, "t.d"),
        accept(Loss::NotANumber, "*"),
    ]);
    let failure = failure.expect_err("two acceptances are unused");
    assert!(
        failure.what.contains("zero-date:t.nope matches no column"),
        "{failure}"
    );
    assert!(
        failure.what.contains("zero-date:t.s is unnecessary"),
        "{failure}"
    );
    assert!(
        !failure.what.contains("t.d") && !failure.what.contains('*'),
        "{failure}"
    );
    let mapped = map(vec![
        accept(Loss::ZeroDate, "shop.t.?"),
        accept(Loss::NulInText, "*"),
    ]);
    let verdicts = mapped.expect("both acceptances match").tables.remove(0).1;
    assert!(verdicts.iter().all(|column| column.losses[0].accepted));
}

#[test]
fn a_dynamic_column_takes_the_type_of_its_cast() {
    let mut source = table("t", vec![column("x", "", CanonicalType::Any)], &[]);
    let mut spec = job(Engine::Sqlite, Engine::Postgres);
    spec.casts = vec![cast("", "bigint")];
    prepare_canonical_read(&mut source, &spec, Engine::Sqlite, Engine::Postgres);
    assert_eq!(source.columns[0].canonical, INT);
    let mapped = map_with(&[&source], Engine::Sqlite, Engine::Postgres, |own| {
        own.casts = spec.casts
    });
    let (target, verdicts) = mapped.expect("mappable").tables.remove(0);
    assert_eq!(natives(&target), ["bigint"]);
    assert_eq!(verdicts[0].losses[0].loss, Loss::StorageClass);
}

#[test]
fn case_insensitive_collation_in_a_unique_key_is_guarded() {
    let name = CanonicalType::Text {
        max_chars: Some(20),
    };
    let columns = vec![
        column("a", "varchar(20)", name.clone()),
        column("b", "varchar(20)", name),
    ];
    let source = table("t", columns, &["a"]);
    let casts = vec![cast("varchar*", "varchar(20) COLLATE utf8mb4_general_ci")];
    let mapped = map_with(&[&source], Engine::Postgres, Engine::Mysql, |spec| {
        spec.casts = casts
    });
    let (target, verdicts) = mapped.expect("mappable").tables.remove(0);
    assert_eq!(target.columns[0].native_type, "varchar(20)");
    assert_eq!(
        target.columns[0].collation.as_deref(),
        Some("utf8mb4_general_ci")
    );
    assert_eq!(verdicts[0].losses[0].loss, Loss::RowIdentity);
    assert_eq!(verdicts[1].verdict, Fidelity::Exact);
}
