//! Stale tables are synced in place instead of reloaded.

use super::*;

#[test]
fn a_table_whose_unique_values_keep_moving_is_deferred() {
    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    let mut checkpoint = Checkpoint {
        position: cluster_model::position(1 << 40),
        ..Checkpoint::default()
    };
    let conflict = TableSuspension::stale(StaleCause::UniqueConflict, "duplicate key");
    checkpoint.apart.aside.insert(TableNo(1), conflict);
    let conflicts = std::cell::Cell::new(0);
    cluster.run_until_idle(&|_, task| {
        (task.moves_target() && conflicts.replace(conflicts.get() + 1) < 4)
            .then(|| Ok(TaskResult::Followed(Box::new(checkpoint.clone()))))
    });
    let job = cluster.model.state.job(JOB).expect("the job exists");
    assert_eq!(job.phase(), Phase::Following);
    let plan = job.plan.as_ref().expect("a plan");
    assert_eq!(plan.final_sync_tables(), BTreeSet::from([TableNo(1)]));
}

#[test]
fn a_stale_table_is_synced_a_bounded_number_of_times_instead_of_reloaded() {
    let (table, cause) = (TableNo(1), StaleCause::UnusableEvent);
    let mut cluster = ReloadCluster::following(DriftMode::Apply);
    let mut checkpoint = Checkpoint {
        position: cluster_model::position(1 << 40),
        ..Checkpoint::default()
    };
    checkpoint.apart.aside.insert(
        table,
        TableSuspension::stale(cause, "a statement was logged"),
    );
    cluster.run_until_idle(&|_, task| {
        task.moves_target()
            .then(|| Ok(TaskResult::Followed(Box::new(checkpoint.clone()))))
    });
    assert_eq!(cluster.phase(JOB), Phase::Failed);
    let unsynced = cluster.model.state.unsynced_tables(JOB);
    let states: Vec<_> = unsynced
        .iter()
        .map(|table| (table.no, table.state))
        .collect();
    assert_eq!(states, [(Some(table), TablePhase::Stale(cause))]);

    let resume = Command::SetIntent {
        job: JOB,
        intent: Intent::Run,
    };
    cluster.model.apply(resume).expect("the job has failed");
    cluster.run_until_idle(NO_OVERRIDE);
    let state = &cluster.model.state;
    assert_eq!(state.unsynced_tables(JOB), []);
    assert_eq!(state.jobs().count(), 1, "no reload was started");
    let tasks = state.job(JOB).expect("the job exists").units.tasks();
    let parts = tasks.filter_map(|(_, task)| Some(task.kind.resync_part()?.table));
    assert_eq!(parts.collect::<BTreeSet<_>>(), BTreeSet::from([table]));
}

#[test]
fn a_failed_job_never_widens_a_partial_repair() {
    let accepts = |cluster: &mut ReloadCluster, table: &str, only: &[DifferenceKind]| {
        let mut request = SyncRequest::default();
        request.only.extend_from_slice(only);
        request.ranges.push(TableRange {
            table: table.to_owned(),
            key: Default::default(),
            ranges: Vec::new(),
            keys: Vec::new(),
            target_key: Vec::new(),
        });
        let command = Command::SyncTables { job: JOB, request };
        cluster.model.state.apply_entry(Entry {
            at: cluster.model.view.now,
            commands: vec![command],
        })[0]
            .is_ok()
    };
    let failure = || Err(Failure::new(Code::AccessDenied, "denied"));
    let missing = [DifferenceKind::Missing];

    let mut cluster = ReloadCluster::submitted(DriftMode::Stop);
    cluster.run_until_idle(&|_, task| task.moves_target().then(failure));
    assert_eq!(cluster.phase(JOB), Phase::Failed);
    assert!(!accepts(&mut cluster, "users", &missing));
    assert!(accepts(&mut cluster, "users", &[]));

    let mut cluster = ReloadCluster::following(DriftMode::Stop);
    assert!(accepts(&mut cluster, "users", &missing));
    cluster.run_until_idle(&|_, task| task.resync_part().map(|_| failure()));
    assert_eq!(cluster.phase(JOB), Phase::Failed);
    assert!(!accepts(&mut cluster, "orders", &[]));
    assert!(accepts(&mut cluster, "users", &missing));
}
