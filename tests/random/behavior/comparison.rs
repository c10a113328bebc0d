//! Sends each probe to both sides, and decides whether an accepted item explains a difference.
//! Every probe is rolled back.

use std::collections::BTreeSet;

use test_support::test_env::{Database, Kind, TestEnv};
use test_support::workload::connection::DbSession;

use super::features::Class;
use super::schema::{Schema, Table};
use crate::known_bugs::KnownBug;
use crate::oracle::{Oracle, Violation};
use crate::story::label;

#[derive(Debug)]
enum Answer {
    Rows(Vec<Vec<i64>>),
    /// The server refused a write.
    Rejected(String),
    /// A query failed, which is a difference even if it fails on both sides.
    Failed(String),
}

impl Answer {
    fn agrees_with(&self, other: &Answer) -> bool {
        match (self, other) {
            (Answer::Rows(left), Answer::Rows(right)) => left == right,
            (Answer::Rejected(_), Answer::Rejected(_)) => true,
            _ => false,
        }
    }

    fn describe(&self) -> String {
        match self {
            Answer::Rows(rows) => format!("succeeds with the rows {rows:?}"),
            Answer::Rejected(error) => format!("rejects it: {error:.300}"),
            Answer::Failed(error) => format!("fails: {error:.300}"),
        }
    }
}

async fn send(session: &mut DbSession, probe: &str) -> Answer {
    session.run("BEGIN").await.expect("a transaction starts");
    let mut answer = Answer::Rows(Vec::new());
    for statement in probe.split("; ") {
        answer = match Box::pin(session.query_ints(statement)).await {
            Ok(rows) => Answer::Rows(rows),
            Err(error) if statement.starts_with("SELECT") => Answer::Failed(error),
            Err(error) => Answer::Rejected(error),
        };
        if !matches!(answer, Answer::Rows(_)) {
            break;
        }
    }
    session.run("ROLLBACK").await.expect("a transaction ends");
    answer
}

/// Returns whether `item`, an accepted `CODE:NAME`, explains the different answers to a probe.
fn explains(item: &str, table: &Table, class: Class, answers: &[Answer; 2]) -> bool {
    // This item stands for all columns that ignore case.
    if item == "changed-results:case-sensitivity" {
        let classes = [
            Class::Sort,
            Class::Range,
            Class::VariantLookup,
            Class::VariantInsert,
        ];
        return table.labels.contains("ignores-case") && classes.contains(&class);
    }
    if !table.is_named_by(item) {
        return false;
    }
    // Without a constraint, the target permits more writes and performs no cascades.
    if item.starts_with("omitted-integrity:") {
        return match answers {
            [Answer::Rejected(_), Answer::Rows(_)] => true,
            [Answer::Rows(_), Answer::Rows(_)] => class == Class::ForeignKey,
            _ => false,
        };
    }
    match class {
        Class::Sort | Class::Range | Class::Lookup | Class::VariantLookup => {
            !table.is_rule_named_by(item)
        }
        // These probes use ordinary values, so no change of the column's type excuses them.
        Class::UniqueKey | Class::Constraint | Class::ForeignKey => table.is_rule_named_by(item),
        _ => true,
    }
}

/// Returns the first unexplained difference of each class in each table. A probe is not sent if it
/// triggers one of the `avoided` bugs.
pub async fn compare(
    schema: &Schema,
    [source, target]: [&Database; 2],
    accepted: &[&str],
    avoided: &[KnownBug],
) -> Vec<Violation> {
    let mut source = Box::pin(DbSession::open(source)).await.expect("a session");
    let mut target = Box::pin(DbSession::open(target)).await.expect("a session");
    let mut violations = Vec::new();
    for table in &schema.tables {
        let mut reported = BTreeSet::new();
        for (class, probe) in table.probes() {
            let mut labels = table.labels.clone();
            labels.insert(label(class));
            if avoided.iter().any(|bug| bug.is_triggered_by(&labels)) {
                continue;
            }
            let [source_sql, target_sql] = schema.render(&probe);
            let answers = [
                Box::pin(send(&mut source, &source_sql)).await,
                Box::pin(send(&mut target, &target_sql)).await,
            ];
            let is_allowed = answers[0].agrees_with(&answers[1])
                || accepted
                    .iter()
                    .any(|item| explains(item, table, class, &answers));
            if is_allowed || !reported.insert(class) {
                continue;
            }
            let items = Vec::from_iter(accepted.iter().filter(|item| table.is_named_by(item)));
            let details = format!(
                "{}\n    {}\n  probe: {source_sql:.400}\n  source {}\n  target {}\n  accepted: {items:?}",
                schema.replay_command(std::slice::from_ref(table)),
                schema.definition(table).join(";\n    "),
                answers[0].describe(),
                answers[1].describe(),
            );
            violations.push(Violation {
                oracle: Oracle::Behavior,
                symptom: label(class),
                details,
            });
        }
    }
    Box::pin(source.close()).await;
    Box::pin(target.close()).await;
    violations
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_item_explains_only_its_own_differences() {
    let lab = TestEnv::new(&[Kind::Sqlite]).await.expect("available");
    let source = lab.database(Kind::Sqlite, "src").await;
    let target = lab.database(Kind::Sqlite, "dst").await;
    let schema = Schema::from_outline(1, "sqlite sqlite nocase/unique int/sqlite-default");
    let copy = Schema::from_outline(1, "sqlite sqlite varchar/plain int/plain");
    Box::pin(super::create_tables(&schema, &source)).await;
    Box::pin(super::create_tables(&copy, &target)).await;
    let key = "omitted-integrity:orderline1_key on OrderLine1";
    let column = "changed-results:OrderLine1.ItemValue";
    let case = "changed-results:case-sensitivity";
    let default = "changed-results:OrderLine2.ShelfCode";
    for (accepted, expected) in [
        (vec![key], "default-value range sort variant-lookup"),
        (vec![column], "default-value unique-key"),
        (vec![case], "default-value unique-key"),
        (vec![key, column], "default-value"),
        (vec![key, column, default], ""),
    ] {
        let found = Box::pin(compare(&schema, [&source, &target], &accepted, &[])).await;
        let classes = BTreeSet::from_iter(found.into_iter().map(|violation| violation.symptom));
        assert_eq!(Vec::from_iter(classes).join(" "), expected, "{accepted:?}");
    }
}
