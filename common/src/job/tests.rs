//! Tests of job validation and table selection.

use super::*;

#[test]
fn every_problem_is_reported_at_once() {
    let mut spec = JobSpec::new("a b", Endpoint::new("oracle:x"), Endpoint::new("sqlite:t"));
    spec.include = vec!["[".into()];
    spec.from = Some("bin.000001:4".into());
    spec.bucket_bytes = 0;
    let paths: Vec<_> = spec.problems().into_iter().map(|p| p.path).collect();
    assert_eq!(
        paths,
        [
            "name",
            "source.url",
            "tables.include",
            "follow.from",
            "target.mode",
            "chunk.partition_bytes"
        ]
    );
    let spec = JobSpec::new(
        "shop",
        Endpoint::new("sqlite:s"),
        Endpoint::new("mysql://u@h/t"),
    );
    assert_eq!(spec.problems(), []);
}

#[test]
fn globs_choose_tables_and_say_what_they_missed() {
    let mut spec = JobSpec::new("x", Endpoint::new("sqlite:s"), Endpoint::new("sqlite:t"));
    spec.include = vec!["ord*".into(), "nothing*".into()];
    spec.exclude = vec!["*_tmp".into()];
    let names = ["orders", "orders_tmp", "users"];
    assert_eq!(spec.idle_excludes(&names), [""; 0]);
    assert_eq!(spec.idle_excludes(&names[2..]), ["*_tmp"]);
    let (chosen, unmatched) = spec.select(&names);
    assert_eq!(
        (chosen, unmatched),
        (vec!["orders"], vec!["nothing*".to_owned()])
    );
}

#[test]
fn a_table_s_name_chooses_it_alone() {
    let mut spec = JobSpec::new("x", Endpoint::new("sqlite:s"), Endpoint::new("sqlite:t"));
    let names = ["orders", "orders2", "a[1]*", "a1b"];
    for name in names {
        spec.include = vec![only(name)];
        assert_eq!(spec.select(&names), (vec![name], Vec::new()));
    }
}
