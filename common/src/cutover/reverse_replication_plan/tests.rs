//! Tests of the inverted mapping and its checks.

use super::*;
use crate::engine::mapping::documented_type_list;
use crate::plan::preflight_result::CheckOutcome;
use crate::schema::{CanonicalType, Engine};
use crate::spec::job::Endpoint;

/// Returns a job that renames a table and its auto-increment column.
pub(crate) fn renaming_job(from: Engine, to: Engine) -> JobSpec {
    let mut spec = plain_job(from, to);
    spec.rules = vec![TableRule {
        table: "customer".to_owned(),
        rename: Some("client".to_owned()),
        columns: vec![ColumnRule {
            column: "id".to_owned(),
            rename: Some("no".to_owned()),
            ..ColumnRule::default()
        }],
        ..TableRule::default()
    }];
    spec
}

fn plain_job(from: Engine, to: Engine) -> JobSpec {
    let end = |engine: Engine| Endpoint::new(engine.facts().page.2);
    let mut spec = JobSpec::new("shop", end(from), end(to));
    spec.follow = FollowMode::Live;
    spec
}

fn column(name: &str, native: &str, canonical: CanonicalType) -> Column {
    Column {
        always_has_fraction: false,
        is_implicit: false,
        name: name.to_owned(),
        native_type: native.to_owned(),
        canonical,
        nullable: true,
        default: None,
        auto_increment: false,
        charset: None,
        collation: None,
        updates_itself: false,
        stored_as: None,
        generated: None,
        comment: String::new(),
    }
}

/// Plans a table `customer` with an auto-increment key, a name column and the columns in `more`.
fn plan_with_columns(spec: &JobSpec, more: Vec<Column>) -> Plan {
    let engines =
        [&spec.source, &spec.target].map(|endpoint| endpoint.engine().expect("a database"));
    let facts = engines.map(|engine| EndpointFacts {
        engine,
        version: engine.facts().flavours[0].version.to_owned(),
        durable_prepare: true,
        writers_max: 1,
        has_unknown_encoding: false,
        folds_names: false,
        archive: None,
        schema: None,
    });
    let int = CanonicalType::Int {
        bits: 32,
        unsigned: false,
    };
    let name = CanonicalType::Text {
        max_chars: Some(20),
    };
    let mut columns = vec![
        column("id", "int", int),
        column("name", "varchar(20)", name),
    ];
    (columns[0].nullable, columns[0].auto_increment) = (false, true);
    columns.extend(more);
    let schema = TableSchema {
        name: "customer".to_owned(),
        schema: None,
        member: None,
        columns,
        primary_key: vec!["id".to_owned()],
        indexes: Vec::new(),
        foreign_keys: Vec::new(),
        auto_increment: Some(5),
        native_options: String::new(),
        native_ddl: None,
        native_key: None,
        non_transactional: false,
        admits_violations: false,
        sequence_ddl: Vec::new(),
        checks: Vec::new(),
        comment: String::new(),
        rows_estimate: 0,
        bytes_estimate: 0,
    };
    let key = KeySample::default();
    let [source, target] = facts;
    let catalog = Catalog {
        source,
        target,
        tables: vec![InspectedTable { schema, key }],
        objects: Vec::new(),
        mark: None,
        log: Some(CdcAvailability::Usable),
        there: None,
        notes: Vec::new(),
        servers: None,
        findings: Default::default(),
    };
    plan::build_plan(catalog, spec, 0, 1).expect("planning succeeds")
}

pub(crate) fn customer_plan(spec: &JobSpec) -> Plan {
    plan_with_columns(spec, Vec::new())
}

#[test]
fn renames_are_inverted() {
    for (from, to) in [
        (Engine::Mysql, Engine::Postgres),
        (Engine::Postgres, Engine::Mysql),
        (Engine::Sqlite, Engine::Postgres),
        (Engine::Mysql, Engine::Mysql),
    ] {
        let spec = renaming_job(from, to);
        let plan = customer_plan(&spec);
        let reverse = ReverseReplication::new(JobId(1), 1, Side::Source);
        let back = replication_job_spec(&spec, &plan, |_| true, reverse);
        assert_eq!(back.include, ["client"]);
        assert_eq!(back.source.url, spec.target.url);
        let [rule] = back.rules.as_slice() else {
            panic!("{:?}", back.rules);
        };
        assert_eq!(
            (&*rule.table, rule.rename.as_deref()),
            ("client", Some("customer"))
        );
        let [column] = rule.columns.as_slice() else {
            panic!("{rule:?}");
        };
        assert_eq!(
            (&*column.column, column.rename.as_deref()),
            ("no", Some("id"))
        );
        let check = predict_reverse_check(&spec, &plan);
        assert_ne!(check.grade, CheckOutcome::Failed, "{check:?}");
    }
}

#[test]
fn irreversible_rules_are_reported() {
    let (from, to) = (Engine::Mysql, Engine::Postgres);
    let closed_by = |change: fn(&mut TableRule)| {
        let mut spec = renaming_job(from, to);
        change(&mut spec.rules[0]);
        check_reversibility(&spec, &customer_plan(&spec)).map(|check| check.found)
    };
    assert_eq!(closed_by(|_| {}), None);
    let found = closed_by(|rule| rule.filter = Some("id > 1".to_owned()));
    assert_eq!(found.as_deref(), None);
    let found = closed_by(|rule| rule.filter = Some("id + id > 1".to_owned()));
    assert!(found.is_some_and(|found| found.contains("customer has a row filter")));
    let found = closed_by(|rule| {
        rule.columns.push(ColumnRule {
            column: "name".to_owned(),
            drop: true,
            ..ColumnRule::default()
        });
    });
    assert_eq!(found.as_deref(), Some("customer.name is not copied"));
}

/// The source keeps the original values of columns with accepted losses, which must not be reported
/// as differences.
#[test]
fn accepted_losses_are_not_compared() {
    let mut spec = plain_job(Engine::Mysql, Engine::Postgres);
    spec.accept = vec!["zero-date:customer.born".parse().expect("valid")];
    let mut born = column("born", "date", CanonicalType::Date);
    born.nullable = false;
    let plan = plan_with_columns(&spec, vec![born]);
    let reverse = ReverseReplication::new(JobId(1), 1, Side::Source);
    let back = replication_job_spec(&spec, &plan, |_| true, reverse);
    let unlike = back.reverse().map(|reverse| reverse.unlike.clone());
    assert_eq!(
        unlike,
        Some(vec![("customer".to_owned(), "born".to_owned())])
    );
    assert!(verification_spec(back).rules[0].columns[0].drop);
    let check = predict_reverse_check(&spec, &plan);
    assert!(check.found.contains("NULL (customer.born)"), "{check:?}");
}

#[test]
fn an_excluded_table_is_no_obstacle() {
    let mut spec = renaming_job(Engine::Mysql, Engine::Postgres);
    spec.rules[0].column_mut("name").drop = true;
    let plan = customer_plan(&spec);
    assert!(check_reversibility(&spec, &plan).is_some());
    spec.exclude.push("customer".to_owned());
    assert!(check_reversibility(&spec, &plan).is_none());
}

#[test]
fn reverse_rounding_follows_renames() {
    let mut spec = renaming_job(Engine::Mysql, Engine::Postgres);
    spec.rules[0].column_mut("seen").cast = Some("timestamp(6)".to_owned());
    let seen = column("seen", "datetime", CanonicalType::DateTime { fraction: 0 });
    let plan = plan_with_columns(&spec, vec![seen]);
    assert_eq!(rounded_in_reverse(&spec, &plan), ["customer.seen"]);
    spec.accept = vec!["reverse-rounding:customer.seen".parse().expect("valid")];
    assert!(rounded_in_reverse(&spec, &plan).is_empty());
}

#[test]
fn every_type_supports_reverse_replication() {
    let mut lost = std::collections::BTreeSet::new();
    for from in Engine::ALL {
        for to in Engine::ALL.into_iter().filter(|to| *to != from) {
            for entry in documented_type_list::engine_types(from) {
                if entry.canonical == CanonicalType::Any {
                    // This type cannot be mapped to another engine without a cast.
                    continue;
                }
                let spec = plain_job(from, to);
                let plan =
                    plan_with_columns(&spec, vec![column("c", entry.native, entry.canonical)]);
                if predict_reverse_check(&spec, &plan).grade == CheckOutcome::Failed {
                    lost.insert(entry.native);
                }
            }
        }
    }
    assert!(lost.is_empty(), "{lost:?}");
}
