//! Tests of planning.

use crate::fidelity::{Acceptance, PossibleLoss};
use crate::job::Endpoint;
use crate::rules::ColumnRule;
use crate::schema::KeyBound;

use super::*;

fn sample(bounds: u32, bytes: usize) -> KeySample {
    let bound = |at: u32| KeyBound(vec![format!("{at:0bytes$}")]);
    KeySample {
        columns: vec!["id".to_owned()],
        bounds: (0..bounds).map(bound).collect(),
    }
}

#[test]
fn only_built_in_types_of_tables_we_made_travel_in_binary() {
    let table = |types: &[&str]| -> TableSchema {
        let column = |(at, native): (usize, &&str)| {
            serde_json::json!({
                "name": format!("c{at}"), "native_type": native, "canonical": {"type": "date"},
                "nullable": true, "default": null, "auto_increment": false, "charset": null,
                "collation": null, "generated": null
            })
        };
        let columns: Vec<_> = types.iter().enumerate().map(column).collect();
        let table = serde_json::json!({
            "name": "t", "columns": columns, "primary_key": [], "indexes": [],
            "foreign_keys": [], "auto_increment": null, "native_options": "",
            "rows_estimate": 1, "bytes_estimate": 1
        });
        serde_json::from_value(table).expect("a table")
    };
    let new = TargetMode::RequireEmpty;
    let plain = table(&[
        "integer",
        "timestamp(3) without time zone",
        "character varying(9)",
    ]);
    assert!(is_binary(new, &plain, &plain, Engine::Postgres));
    assert!(!is_binary(
        TargetMode::Append,
        &plain,
        &plain,
        Engine::Postgres
    ));
    for types in [
        &["integer[]"][..],
        &["integer", "public.mood"],
        &["\"char\""],
        &[],
    ] {
        let other = table(types);
        assert!(
            !is_binary(new, &other, &other, Engine::Postgres),
            "{types:?}"
        );
    }
    let (narrow, wide) = (table(&["integer"]), table(&["bigint"]));
    assert!(!is_binary(new, &narrow, &wide, Engine::Postgres));
}

#[test]
fn bounds_are_thinned_until_they_fit_and_stay_in_order() {
    let schema: TableSchema = serde_json::from_str(
        r#"{"name": "t", "columns": [], "primary_key": [], "indexes": [], "foreign_keys": [],
            "auto_increment": null, "native_options": "", "rows_estimate": 1, "bytes_estimate": 1}"#,
    )
    .expect("a table");
    let table = |key| InspectedTable {
        schema: schema.clone(),
        key,
    };
    let mut few = [table(sample(100, 8))];
    thin(&mut few);
    assert_eq!(few[0].key.bounds.len(), 100);
    let mut many = [table(sample(300_000, 100)), table(sample(3, 8))];
    thin(&mut many);
    let left: Vec<KeyBound> = many[0].key.bounds.iter().collect();
    assert_eq!((left.len(), many[1].key.bounds.len()), (150_000, 1));
    assert!(left.windows(2).all(|two| two[0].0 < two[1].0));
}

/// If existing target tables have different names, the plan contains rename rules that the job does
/// not.
#[test]
fn what_is_accepted_later_is_called_as_at_the_source() {
    let facts = |engine, version: &str| EndpointFacts {
        archive: None,
        folds_names: false,
        engine,
        version: version.to_owned(),
        durable_prepare: true,
        writers_max: 1,
        schema: None,
    };
    let schema = serde_json::json!({
        "name": "Orders", "primary_key": [], "indexes": [], "foreign_keys": [], "auto_increment": null,
        "native_options": "", "rows_estimate": 1, "bytes_estimate": 1, "columns": [{
            "name": "placedAt", "native_type": "date", "canonical": {"type": "date"}, "nullable": true,
            "default": null, "auto_increment": false, "charset": null, "collation": null, "generated": null
        }]
    });
    let table = InspectedTable {
        schema: serde_json::from_value(schema).expect("a table"),
        key: KeySample::default(),
    };
    let catalog = Catalog {
        source: facts(Engine::Mysql, "8.4.0"),
        target: facts(Engine::Postgres, "17.0"),
        tables: vec![table],
        objects: Vec::new(),
        mark: None,
        log: None,
        there: None,
        notes: Vec::new(),
        servers: None,
    };
    let mut spec = JobSpec::new(
        "j",
        Endpoint::new("mysql://u@h/a"),
        Endpoint::new("postgres://u@h/b"),
    );
    spec.rules = vec![TableRule {
        table: "Orders".to_owned(),
        rename: Some("orders".to_owned()),
        columns: vec![ColumnRule {
            column: "placedAt".to_owned(),
            rename: Some("placedat".to_owned()),
            ..ColumnRule::default()
        }],
        ..TableRule::default()
    }];
    let mut made = plan(catalog, &spec, 0, 1).expect("a plan");
    spec.rules.clear();
    spec.accept = vec![Acceptance {
        loss: Loss::ZeroDate,
        column: "Orders.placedAt".to_owned(),
    }];
    made.accept_anew(&spec);
    let accepted = PossibleLoss {
        loss: Loss::ZeroDate,
        accepted: true,
    };
    let losses = &made.tables[0].columns[0].losses;
    assert!(losses.contains(&accepted), "{losses:?}");
}
