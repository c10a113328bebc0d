//! The target's unique keys, CHECK constraints and foreign keys, evaluated on the converted rows.

use serde_json::Value;
use test_support::test_env::Kind::{Mariadb, Postgres, Sqlite};

use super::fixture::{Migration, TRUNCATE};

/// Lists the findings about constraints as `table code severity count`, sorted.
fn violations(report: &Value) -> Vec<String> {
    let codes = [
        "duplicate-key",
        "check-violated",
        "value-rejected",
        "missing-parent",
        "constraint-not-checked",
    ];
    let findings = report["data"]["findings"].as_array().expect("a list");
    let own = findings
        .iter()
        .filter(|finding| codes.iter().any(|code| finding["code"] == *code));
    let mut lines = Vec::from_iter(own.map(|finding| {
        format!(
            "{} {} {} {}",
            finding["table"], finding["code"], finding["severity"], finding["count"]
        )
        .replace('"', "")
    }));
    lines.sort();
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_evaluates_its_own_constraints() {
    let source = "CREATE TABLE land (code varchar(2) PRIMARY KEY); INSERT INTO land VALUES ('US');
        CREATE TABLE t (id int PRIMARY KEY, mail text, n int, land varchar(2) REFERENCES land (code));
        INSERT INTO t VALUES (1, 'a', 1, 'US'), (2, 'A', 2, 'us'), (3, 'a', 0, NULL), (4, NULL, 9, NULL),
            (5, NULL, 9, NULL)";
    let target = "CREATE EXTENSION citext; CREATE DOMAIN digit AS int CHECK (VALUE < 9);
        CREATE TABLE land (code text PRIMARY KEY);
        CREATE TABLE t (id int PRIMARY KEY, mail citext, n int CHECK (10 / n > 1), land text REFERENCES land,
            site int DEFAULT 7, UNIQUE (site, mail));
        CREATE UNIQUE INDEX ON t (upper(mail) text_pattern_ops DESC) WHERE n > 0;
        ALTER TABLE t ADD CHECK (id <> 5) NOT VALID";
    let job = Migration::new((Mariadb, source), (Postgres, target)).await;
    job.source
        .script("CREATE TABLE d (n int); INSERT INTO d VALUES (1), (9)")
        .await;
    job.target
        .script("CREATE TABLE d (n digit, EXCLUDE (n WITH =))")
        .await;
    let report = job.assess(&TRUNCATE).await;
    assert_eq!(
        violations(&report),
        [
            "d constraint-not-checked warning null",
            "d value-rejected blocking 1",
            "t check-violated blocking 1",
            "t check-violated blocking 2",
            "t duplicate-key blocking 2",
            "t duplicate-key blocking 3",
            "t missing-parent blocking 1",
            "t value-rejected blocking 1",
        ],
        "{report}"
    );
    let findings = report["data"]["findings"].as_array().expect("a list");
    let orphan = findings
        .iter()
        .find(|finding| finding["code"] == "missing-parent")
        .expect("listed");
    assert_eq!(orphan["examples"][0]["key"], "id = \"2\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn collations_and_kept_rows_count_when_appending() {
    let source = "CREATE TABLE t (id int PRIMARY KEY, name text UNIQUE, land text);
        INSERT INTO t VALUES (1, 'ann', 'us'), (2, 'ANN', 'xx'), (3, 'bo', NULL), (4, 'eve', 'US')";
    for (kind, collation) in [(Mariadb, "utf8mb4_general_ci"), (Sqlite, "NOCASE")] {
        let text = format!("varchar(9) COLLATE {collation}");
        let target = format!(
            "CREATE TABLE land (code {text} PRIMARY KEY); INSERT INTO land VALUES ('US');
             CREATE TABLE t (id int PRIMARY KEY, name {text} UNIQUE, land {text},
                CHECK (name <> 'BO'), FOREIGN KEY (land) REFERENCES land (code));
             INSERT INTO t VALUES (9, 'Eve', NULL)"
        );
        let job = Migration::new((Postgres, source), (kind, &target)).await;
        let report = job.assess(&["--target-mode", "append"]).await;
        assert_eq!(
            violations(&report),
            [
                "t check-violated blocking 1",
                "t duplicate-key blocking 1",
                "t duplicate-key blocking 2",
                "t missing-parent warning 1",
            ],
            "{report}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_the_job_makes_equal_are_found_for_an_empty_target() {
    let source =
        "CREATE TABLE a (n decimal(5, 2) PRIMARY KEY); INSERT INTO a VALUES (1.01), (1.02), (2);
        CREATE TABLE b LIKE a; INSERT INTO b SELECT * FROM a;
        CREATE TABLE c (id int PRIMARY KEY, name varchar(9) UNIQUE);
        INSERT INTO c VALUES (1, 'x'), (2, ' x'), (3, '  x')";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let rule = "table=[{name='c', filter='id < 3', column=[{name='name', trim='both'}]}]";
    let options = [
        "--cast",
        "decimal*=numeric(5,1)",
        "--accept",
        "number-range:a.n",
        "--set",
        rule,
    ];
    let report = job.assess(&options).await;
    assert_eq!(
        violations(&report),
        [
            "a duplicate-key blocking 2",
            "b duplicate-key warning 2",
            "c duplicate-key blocking 2",
        ],
        "{report}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn translated_expressions_of_new_tables_are_evaluated() {
    let source = "CREATE TABLE t (n int CHECK (n > 0), state text CHECK (state IN ('a')));
        CREATE TABLE u (n int, twice tinyint AS (n * 2) STORED);
        SET check_constraint_checks = 0, sql_mode = '';
        INSERT INTO t VALUES (0, 'A'), (1, 'a'); INSERT INTO u (n) VALUES (1), (99999);
        CREATE TABLE land (code char(2) PRIMARY KEY); INSERT INTO land VALUES ('US');
        CREATE TABLE v (land char(2) REFERENCES land (code)); INSERT INTO v VALUES ('US'), ('us')";
    let job = Migration::new((Mariadb, source), (Postgres, "")).await;
    let report = job.assess(&["--case-insensitive=off"]).await;
    assert_eq!(
        violations(&report),
        [
            "t check-violated blocking 1",
            "u value-rejected blocking 1",
            "v missing-parent warning 1"
        ]
    );
    let decisions = report["data"]["decisions"].as_array().expect("a list");
    assert!(
        decisions
            .iter()
            .any(|decision| decision["code"] == "translation-caveat"),
        "{report}"
    );
}
