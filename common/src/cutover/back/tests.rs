//! Tests of reverse replication planning.

use super::*;
use crate::check::Grade;
use crate::engine::catalogue;
use crate::job::Endpoint;
use crate::schema::{CanonicalType, Engine};

/// Returns a job that renames a table and its auto-increment column.
pub fn job(from: Engine, to: Engine) -> JobSpec {
    let mut spec = plain(from, to);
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

fn plain(from: Engine, to: Engine) -> JobSpec {
    let end = |engine: Engine| Endpoint::new(engine.facts().page.2);
    let mut spec = JobSpec::new("shop", end(from), end(to));
    spec.follow = FollowMode::Live;
    spec
}

fn column(name: &str, native: &str, canonical: CanonicalType) -> Column {
    Column {
        name: name.to_owned(),
        native_type: native.to_owned(),
        canonical,
        nullable: true,
        default: None,
        auto_increment: false,
        charset: None,
        collation: None,
        updates_itself: false,
        generated: None,
        comment: String::new(),
    }
}

/// Plans a table `customer` with an auto-increment key, a name column and the columns in `more`.
fn with(spec: &JobSpec, more: Vec<Column>) -> Plan {
    let ends = [&spec.source, &spec.target].map(|end| end.engine().expect("a database"));
    let facts = ends.map(|engine| EndpointFacts {
        engine,
        version: engine.facts().flavours[0].version.to_owned(),
        durable_prepare: true,
        writers_max: 1,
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
        log: Some(LogFacts::Usable),
        there: None,
        notes: Vec::new(),
        servers: None,
    };
    plan::plan(catalog, spec, 0, 1).expect("planning succeeds")
}

pub fn plan(spec: &JobSpec) -> Plan {
    with(spec, Vec::new())
}

#[test]
fn names_are_turned_round() {
    for (from, to) in [
        (Engine::Mysql, Engine::Postgres),
        (Engine::Postgres, Engine::Mysql),
        (Engine::Sqlite, Engine::Postgres),
        (Engine::Mysql, Engine::Mysql),
    ] {
        let spec = job(from, to);
        let plan = plan(&spec);
        let reverse = Reverse {
            of: JobId(1),
            round: 1,
            feeds: Side::Source,
            unlike: Vec::new(),
        };
        let back = stream(&spec, &plan, |_| true, reverse);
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
        let check = foreseen(&spec, &plan);
        assert_ne!(check.grade, Grade::Failed, "{check:?}");
    }
}

#[test]
fn what_is_lost_on_the_way_there_is_named() {
    let (from, to) = (Engine::Mysql, Engine::Postgres);
    let closed_by = |change: fn(&mut TableRule)| {
        let mut spec = job(from, to);
        change(&mut spec.rules[0]);
        closed(&plan(&spec)).map(|check| check.found)
    };
    assert_eq!(closed_by(|_| {}), None);
    let found = closed_by(|rule| rule.filter = Some("id > 1".to_owned()));
    assert_eq!(found.as_deref(), Some("customer has a row filter"));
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
    let mut spec = plain(Engine::Mysql, Engine::Postgres);
    spec.accept = vec!["zero-date:customer.born".parse().expect("valid")];
    let mut born = column("born", "date", CanonicalType::Date);
    born.nullable = false;
    let plan = with(&spec, vec![born]);
    let reverse = Reverse {
        of: JobId(1),
        round: 1,
        feeds: Side::Source,
        unlike: Vec::new(),
    };
    let back = stream(&spec, &plan, |_| true, reverse);
    let unlike = back.reverse.as_ref().map(|reverse| reverse.unlike.clone());
    assert_eq!(
        unlike,
        Some(vec![("customer".to_owned(), "born".to_owned())])
    );
    assert!(comparing(back).rules[0].columns[0].drop);
    let check = foreseen(&spec, &plan);
    assert!(check.found.contains("NULL (customer.born)"), "{check:?}");
}

#[test]
fn every_type_goes_there_and_back() {
    let mut lost = std::collections::BTreeSet::new();
    for from in Engine::ALL {
        for to in Engine::ALL.into_iter().filter(|to| *to != from) {
            for entry in catalogue::of(from) {
                if entry.canonical == CanonicalType::Any {
                    // This type cannot be mapped to another engine without a cast.
                    continue;
                }
                let spec = plain(from, to);
                let plan = with(&spec, vec![column("c", entry.native, entry.canonical)]);
                if foreseen(&spec, &plan).grade == Grade::Failed {
                    lost.insert(entry.native);
                }
            }
        }
    }
    assert!(lost.is_empty(), "{lost:?}");
}
