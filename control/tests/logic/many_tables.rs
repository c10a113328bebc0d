//! Jobs with many tables: catalogs and plans in pages.

use std::sync::Arc;

use common::base::id::{JobId, JobUid, Millis, TableNo, TaskNo, WorkerId};
use common::base::limits::PAGE_BYTES;
use common::plan::pagination::{PlanPage, all_pages, table_pages};
use common::plan::{Plan, build_plan};
use common::protocol::lease::Lease;
use common::protocol::messages::WorkerHello;
use common::schema::{CanonicalType, Catalog, Column, InspectedTable, KeySample, TableSchema};
use common::spec::job::{Endpoint, JobSpec};
use control::scheduling::planning::PlanningInput;
use control::state::{Applied, Command, Entry, Rejected, State};
use serde_json::json;

const JOB: JobId = JobId(1);

fn spec() -> JobSpec {
    JobSpec::new(
        "shop",
        Endpoint::new("sqlite:a.db"),
        Endpoint::new("sqlite:b.db"),
    )
}

/// Returns a catalog whose tables each take an eighth of a page.
fn catalog(prefix: &str, tables: usize) -> Catalog {
    let facts = json!({"engine": "sqlite", "version": "3.45.0", "durable_prepare": false, "writers_max": 1});
    let empty = json!({"source": facts, "target": facts, "tables": [], "notes": ["a note"]});
    let table = |no| InspectedTable {
        schema: TableSchema {
            name: format!("{prefix}{no}"),
            columns: vec![Column::new("value", "", CanonicalType::Any)],
            comment: "x".repeat(PAGE_BYTES / 8),
            ..TableSchema::default()
        },
        key: KeySample::default(),
    };
    Catalog {
        tables: (0..tables).map(table).collect(),
        ..serde_json::from_value(empty).expect("a catalog")
    }
}

fn plan_of(catalog: Catalog) -> Plan {
    build_plan(catalog, &spec(), 0, 1).expect("a plan")
}

/// A replicated state with one worker and one job.
struct Replica(State);

impl Replica {
    fn new() -> Replica {
        let mut replica = Replica(State::default());
        let hello = WorkerHello {
            name: "worker".to_owned(),
            incarnation: 1,
            slots: 1,
            version: String::new(),
        };
        let (uid, spec) = (JobUid("0".repeat(32)), Box::new(spec()));
        replica.apply_all(&[
            Command::RegisterWorker(hello),
            Command::SubmitJob { uid, spec },
        ]);
        replica
    }

    /// Applies a command, and then restarts from a snapshot.
    fn apply(&mut self, command: &Command) -> Result<Applied, Rejected> {
        let entry = Entry {
            at: Millis(1),
            commands: vec![command.clone()],
        };
        assert!(rmp_serde::to_vec_named(&entry).expect("an entry").len() < 2 * PAGE_BYTES);
        let result = self.0.apply_entry(entry).remove(0);
        let snapshot = rmp_serde::to_vec_named(&self.0).expect("a snapshot");
        self.0 = rmp_serde::from_slice(&snapshot).expect("a state");
        self.0.reindex();
        result
    }

    fn apply_all(&mut self, commands: &[Command]) {
        for command in commands {
            self.apply(command).expect("the command is accepted");
        }
    }

    /// Assigns an inspect task. Returns its lease and the commands that deliver `catalog`.
    fn inspect(&mut self, task: u32, mut catalog: Catalog) -> (Lease, Vec<Command>) {
        let assign = Command::AssignTask {
            job: JOB,
            task: TaskNo(task),
            worker: WorkerId(1),
        };
        let Ok(Applied::Lease(lease)) = self.apply(&assign) else {
            panic!("the task was not assigned");
        };
        let pages = (0..).zip(catalog.take_pages());
        let mut commands = Vec::from_iter(pages.map(|(index, page)| Command::StageCatalogPage {
            lease,
            index,
            page,
        }));
        commands.push(Command::inspected(lease, catalog));
        (lease, commands)
    }

    fn planning_input(&self) -> PlanningInput {
        PlanningInput::next_large_job(&self.0, 0).expect("a job to plan")
    }

    fn adopt(&mut self, input: PlanningInput) {
        assert!(input.is_current()(&self.0));
        let (at, commands) = (Millis(1), vec![input.into_command()]);
        assert_eq!(
            self.0.apply_entry(Entry { at, commands }),
            [Ok(Applied::Done)]
        );
    }

    fn assert_planned(&self, catalog: Catalog) {
        let adopted = self.0.job(JOB).and_then(|job| job.plan.as_deref());
        assert!(
            adopted == Some(&plan_of(catalog)),
            "the adopted plan differs"
        );
        let state = serde_json::to_value(&self.0).expect("a state");
        assert!(state["staged_catalogs"].is_null());
    }
}

#[test]
fn pages_of_interrupted_uploads_are_never_mixed() {
    let mut replica = Replica::new();
    let (lease, lost) = replica.inspect(0, catalog("old", 20));
    replica.apply_all(&lost[..2]);
    replica.apply_all(&[Command::Release { lease }]);
    let (_, upload) = replica.inspect(0, catalog("new", 12));
    assert!(replica.apply(&lost[0]).is_err(), "a stale lease");
    assert!(replica.apply(&upload[1]).is_err(), "a gap");
    replica.apply_all(&upload[..2]);
    replica.apply_all(&upload);

    let old_leader = replica.planning_input();
    replica.adopt(replica.planning_input());
    assert!(!old_leader.is_current()(&replica.0));
    replica.assert_planned(catalog("new", 12));
}

#[test]
fn small_catalog_inherits_no_pages() {
    let mut replica = Replica::new();
    let (lease, lost) = replica.inspect(0, catalog("old", 12));
    replica.apply_all(&[lost[0].clone(), Command::Release { lease }]);
    let (_, upload) = replica.inspect(0, catalog("new", 2));
    assert_eq!(upload.len(), 1);
    replica.apply_all(&upload);
    assert!(PlanningInput::next_large_job(&replica.0, 0).is_none());
}

#[test]
fn changed_options_invalidate_a_planning_attempt() {
    let mut replica = Replica::new();
    let (_, upload) = replica.inspect(0, catalog("old", 10));
    replica.apply_all(&upload);
    let outdated = replica.planning_input();
    let spec = Box::new(JobSpec {
        exclude: vec!["old*".to_owned()],
        ..spec()
    });
    replica.apply_all(&[Command::AmendJob {
        job: JOB,
        spec,
        before: None,
    }]);
    let (_, upload) = replica.inspect(1, catalog("new", 10));
    replica.apply_all(&upload);
    assert!(!outdated.is_current()(&replica.0));
    replica.adopt(replica.planning_input());
    replica.assert_planned(catalog("new", 10));
}

#[test]
fn workers_receive_the_whole_plan_or_only_their_tables() {
    let plan = Arc::new(plan_of(catalog("t", 12)));
    let mut assembled = plan.header();
    for page in all_pages(Arc::clone(&plan)) {
        assert!(serde_json::to_vec(&page).expect("a page").len() < 2 * PAGE_BYTES);
        assembled.append_page(page);
    }
    assert!(assembled == *plan, "the assembled plan differs");
    let own = Vec::from_iter(table_pages(
        Arc::clone(&plan),
        vec![TableNo(7), TableNo(12)],
    ));
    assert!(
        own == [PlanPage::Tables(vec![plan.tables[7].clone()])],
        "other tables were sent"
    );
}
