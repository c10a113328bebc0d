//! Tests of altering target tables in place. Each SQL file is a sequence of steps, which start with
//! these lines:
//!
//! - `--- both`, `--- source`, `--- target`: runs the SQL that follows.
//! - `--- plan`: plans the source's tables, as the older side of the next alteration.
//! - `--- alter [CODE]`: alters the target to the source's definitions twice, or expects an error. The
//!   lines that follow are the evidence, by new names: `renamed TABLE[.COLUMN] OLD_NAME`,
//!   `added TABLE.COLUMN [VALUE]`, `synced TABLE` and `dropped TABLE PARTITION`.
//! - `--- same`: compares the schema dumps and the rows.
//! - `--- assert`: expects each of the following queries to return true on the target.

use common::base::id::{JobUid, TaskNo};
use common::plan::{Plan, TablePlan};
use common::protocol::lease::Epoch;
use common::protocol::task::TaskKind;
use common::schema::difference::{
    Backfill, ColumnOrigin, ColumnOrigins, TableDifference, with_renamed_references,
};
use common::spec::job::JobSpec;
use connector_base::api::table_alteration::{SchemaAlteration, TableAlteration};
use connector_base::{ApplierRequest, Connector, LeaseCheck, ReadRequest};
use test_support::oracle::schema_dumps;
use test_support::test_env::{Database, Kind, TestEnv};

use crate::conformance::apply_assertions::read_sorted;
use crate::conformance::job_steps;
use crate::postgres::support::endpoint;

#[tokio::test(flavor = "multi_thread")]
async fn postgres_equals_its_source() {
    Box::pin(run_file("postgres", Kind::Postgres, Kind::Postgres)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_equals_its_source() {
    Box::pin(run_file("mysql", Kind::Mariadb, Kind::Mariadb)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mysql9_equals_its_source() {
    Box::pin(run_file("mysql", Kind::Mysql9, Kind::Mysql9)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn postgres_follows_mariadb() {
    Box::pin(run_file(
        "mariadb_to_postgres",
        Kind::Mariadb,
        Kind::Postgres,
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mariadb_follows_postgres() {
    Box::pin(run_file(
        "postgres_to_mariadb",
        Kind::Postgres,
        Kind::Mariadb,
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlite_renames_adds_and_drops() {
    Box::pin(run_file("sqlite", Kind::Sqlite, Kind::Sqlite)).await;
}

fn open(database: &Database) -> Box<dyn Connector> {
    job_steps::open(&endpoint(&database.url))
}

async fn run_file(name: &str, from: Kind, to: Kind) {
    let Some(env) = TestEnv::new(&[from, to]).await else {
        return;
    };
    let (source, target) = (
        env.database(from, "alter_s").await,
        env.database(to, "alter_t").await,
    );
    let empty = env.database(to, "alter_e").await;
    let (reader, writer, planner) = (open(&source), open(&target), open(&empty));
    let spec = JobSpec::new(name, endpoint(&source.url), endpoint(&empty.url));
    let new_plan = || {
        Box::pin(job_steps::plan_test_job(
            reader.as_ref(),
            planner.as_ref(),
            &spec,
        ))
    };
    let (job, mut planned) = (job_steps::unique_id(), None::<Plan>);
    let text =
        std::fs::read_to_string(format!("tests/connectors/alter_tables/{name}.sql")).expect("read");
    for (number, step) in (1..).zip(text.split("\n--- ").skip(1)) {
        println!("--- {step}");
        let (command, body) = step.split_once('\n').unwrap_or((step, ""));
        match (command.split_once(' ').unwrap_or((command, "")), &planned) {
            (("source", _), _) => source.script(body).await,
            (("target", _), _) => target.script(body).await,
            (("both", _), _) => {
                source.script(body).await;
                target.script(body).await;
            }
            (("plan", _), _) => {
                let plan = new_plan().await;
                let mut metadata = job_steps::ddl_work(&job, 0, TaskKind::Create, &spec, &plan);
                (metadata.tables, metadata.objects, metadata.epoch) =
                    (Vec::new(), Vec::new(), Epoch(number));
                job_steps::run_ddl(writer.as_ref(), metadata)
                    .await
                    .expect("created");
                planned = Some(plan);
            }
            (("alter", code), Some(before)) => {
                let after = new_plan().await;
                let outcome = alter(
                    &target,
                    (&job, Epoch(number)),
                    before,
                    &alteration(before, &after, body),
                )
                .await;
                let found = outcome
                    .as_ref()
                    .map_or_else(|error| error.failure.code.as_str(), |()| "");
                assert_eq!(found, code, "{outcome:?}");
                planned = outcome.map(|()| after).ok().or(planned);
            }
            (("same", _), Some(plan)) => assert_same(&source, &target, plan).await,
            (("assert", _), _) => {
                for query in body.lines().filter(|line| line.starts_with("SELECT")) {
                    assert_eq!(target.query_bool(query).await, Ok(true), "{query}");
                }
            }
            _ => panic!("unexpected step {command}"),
        }
    }
}

async fn alter(
    target: &Database,
    (job, epoch): (&JobUid, Epoch),
    before: &Plan,
    alteration: &SchemaAlteration,
) -> connector_base::Result<()> {
    let request = ApplierRequest {
        job: job.clone(),
        task: TaskNo(3),
        epoch,
        lane: 0,
        tables: before.tables.clone(),
        current: LeaseCheck::always(),
    };
    let (connector, mut dumps) = (open(target), Vec::new());
    let mut applier = connector.writable()?.applier(request).await?;
    applier.begin().await?;
    for _ in 0..2 {
        println!(
            "{}\n",
            applier.ddl().alteration_sql(alteration).await?.join(";\n")
        );
        applier.ddl().alter_tables(alteration).await?;
        dumps.push(schema_dumps::dump(target).await);
    }
    assert_eq!(
        dumps[0], dumps[1],
        "a repeated alteration changed the target"
    );
    Ok(())
}

async fn assert_same(source: &Database, target: &Database, plan: &Plan) {
    let (expected, mut found) = (
        schema_dumps::dump(source).await,
        schema_dumps::dump(target).await,
    );
    for (name, definition) in expected {
        assert_eq!(found.remove(&name), Some(definition), "{name}");
    }
    let is_metadata = |name: &String| name.contains("sterna") && !name.contains("sterna_old");
    assert!(found.keys().all(is_metadata), "{:?}", found.keys());
    let (source, target) = (open(source), open(target));
    for table in &plan.tables {
        let expected = read_sorted(source.as_ref(), ReadRequest::target(table)).await;
        let found = read_sorted(target.as_ref(), ReadRequest::target(table)).await;
        assert_eq!(
            found.expect("read"),
            expected.expect("read"),
            "{}",
            table.target.name
        );
    }
}

/// Returns the rest of the line of `evidence` that starts with `kind` and `subject`.
fn find<'a>(evidence: &'a str, kind: &str, subject: &str) -> Option<&'a str> {
    evidence.lines().find_map(|line| {
        let mut words = line.splitn(3, ' ');
        (words.next()? == kind && words.next()? == subject)
            .then(|| words.next().unwrap_or_default())
    })
}

fn origins(before: &TablePlan, after: &TablePlan, evidence: &str) -> ColumnOrigins {
    let mut origins = ColumnOrigins::new();
    for column in &after.target.columns {
        let subject = format!("{}.{}", after.source.name, column.name);
        let old_name = find(evidence, "renamed", &subject).unwrap_or(&column.name);
        let origin = match find(evidence, "added", &subject) {
            Some("") => ColumnOrigin::Added(Backfill::Null),
            Some(value) => ColumnOrigin::Added(Backfill::Value(value.into())),
            None if before.target.column(old_name).is_some() => {
                ColumnOrigin::Kept(old_name.to_owned())
            }
            None => ColumnOrigin::Added(Backfill::Unknown),
        };
        origins.insert(column.name.clone(), origin);
    }
    origins
}

fn alteration(before: &Plan, after: &Plan, evidence: &str) -> SchemaAlteration {
    let mut alteration = SchemaAlteration::default();
    alteration.objects.clone_from(&after.objects);
    let mut pairs = Vec::new();
    for new in &after.tables {
        let name = find(evidence, "renamed", &new.source.name).unwrap_or(&new.source.name);
        let old = before
            .tables
            .iter()
            .find(|old| old.source.name == name)
            .expect(name);
        pairs.push((old, new, origins(old, new, evidence)));
    }
    let renames = Vec::from_iter(
        pairs
            .iter()
            .map(|(old, new, origins)| (&old.target, &new.target, origins)),
    );
    for &(old, new, ref origins) in &pairs {
        let engine = after.target.engine;
        let adjusted = with_renamed_references(engine, &old.target, &renames);
        let difference = TableDifference::between(engine, &adjusted, &new.target, origins);
        let mut table = TableAlteration::new(old.clone(), new.clone(), difference);
        table.is_synced = find(evidence, "synced", &new.source.name).is_some();
        table
            .dropped_partitions
            .extend(find(evidence, "dropped", &new.source.name).map(str::to_owned));
        if !table.difference.is_empty() {
            alteration.tables.push(table);
        }
    }
    alteration
}
