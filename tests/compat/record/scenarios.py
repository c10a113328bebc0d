"""The jobs of a cluster fixture. Each function brings one job into the state that is recorded."""

import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import cycle

from recording import (
    AFTER_TASK,
    HOOK,
    SMALL_PARTITIONS,
    Job,
    create_application,
    create_tables,
)
from sandbox import (
    Json,
    cutover_step,
    is_in_sync,
    spawn,
    status,
    sterna,
    sterna_command,
    until,
)

SPOOL_HEAD_LANE = 0xFFFF
ONE_TIME = {"mode": "auto", "set_replica_identity": False}
HOOKS = {"hold": HOOK, "switch": HOOK, "release": HOOK}
CUTOVER_STEPS = [
    "checking",
    "defining",
    "arming",
    "nearing",
    "holding",
    "closing",
    "draining",
    "proving",
    "sealing",
    "settling",
    "looking",
    "ready",
    "opening",
    "switching",
    "releasing",
    "undoing",
    "resuming",
    "disarming",
]
# Triggers always block the target, so a failback does not look for late writes. It also keeps the
# write blocks after a rollback.
FAILBACK_STEPS = [step for step in CUTOVER_STEPS if step not in ("looking", "disarming")]
ROLLBACK_STEPS = ("undoing", "resuming", "disarming")


@dataclass
class Scenario:
    name: str
    engines: str
    record: Callable[[Job], None]
    rows: int = 100
    tenants: tuple[int, ...] = (0, 1)
    # Otherwise the worker is killed at once, which saves CPU time and returns its work to the queue.
    keeps_worker: bool = False

    def run(self) -> Job:
        job = Job(
            self.name, create_application(self.name, self.engines, self.rows, [*self.tenants])
        )
        try:
            self.record(job)
        except Exception as error:
            print(f"{job.name}: {error}\n{sterna('status', '-j', job.name)}", flush=True)
            raise
        print(f"recorded {job.name}", flush=True)
        return job


def table_state(table: str, *states: str) -> Callable[[Json], bool]:
    return lambda job_status: job_status["table_states"][table]["state"] in states


def in_phase(phase: str, job: Job) -> None:
    job.hold(AFTER_TASK)
    job.submit()
    job.step_to_phase(phase)
    job.application.write("source")


def planning(job: Job) -> None:
    """The leader plans a job as soon as it is inspected, unless it is paused."""
    in_phase("Checking", job)
    job.sterna("pause")
    job.release(AFTER_TASK)
    job.is_held = lambda job_status: job_status["phase"] == "Planning"
    job.wait(job.is_held)


def copying(point: str, job: Job, **sections: Json) -> None:
    """Two partitions are committed, and the others wait at `point`."""
    job.hold("partitions")
    holds = (f"{point}=hold:{job.hold_file('partitions')}@{hit}" for hit in range(3, 100))
    job.start_worker(",".join(holds))
    job.submit(chunk=SMALL_PARTITIONS, **sections)
    job.is_held = lambda job_status: job_status["partitions"]["committed"] == 2
    job.wait(job.is_held)
    job.application.write("source")


def prepared_decided(job: Job) -> None:
    copying("worker-before-commit", job)
    until("a prepared transaction", lambda: job.target.sql("TABLE pg_prepared_xacts"))


def prepared_undecided(job: Job) -> None:
    copying("worker-after-prepare", job)
    until("a prepared transaction", lambda: job.target.sql("XA RECOVER"))


def snapshot_mode(job: Job) -> None:
    """The source is written to after the snapshot, which the job then loses."""
    copying("worker-before-begin", job, follow=ONE_TIME, snapshot={"always": True})


def spooling(job: Job) -> None:
    """The spool holds changes from before and after a schema change."""
    job.hold("worker-before-begin")
    job.submit(follow={"drift": "apply"})
    job.wait_at("worker-before-begin")
    job.application.write("source")
    job.source.sql("ALTER TABLE orders ADD total int DEFAULT 7")
    job.application.write("source")
    uid = status(job.name)["uid"]
    frames = f"SELECT count(*) FROM sterna.follow WHERE job = '{uid}' AND lane > {SPOOL_HEAD_LANE}"
    until("the spool", lambda: int(job.target.sql(frames)) >= 4)
    job.is_held = lambda job_status: job_status["phase"] == "Copying"


def one_time_copy(job: Job) -> None:
    job.hold(AFTER_TASK)
    job.submit(follow=ONE_TIME, chunk=SMALL_PARTITIONS)
    job.step_to_phase("Verifying")


def completing(job: Job) -> None:
    job.follow()
    job.hold(AFTER_TASK)
    job.sterna("complete", "--yes")
    job.step_to_phase("Verifying")


def completed(job: Job) -> None:
    job.follow()
    job.sterna("complete", "--yes")
    job.sterna("wait")


def cancelled(job: Job) -> None:
    job.follow()
    job.sterna("cancel")
    job.wait(lambda job_status: job_status["phase"] == "Cancelled")


def failed(job: Job) -> None:
    job.follow()
    job.source.sql("ALTER TABLE orders ADD total int DEFAULT 7")
    job.application.write("source")
    job.wait(lambda job_status: job_status["phase"] == "Failed")


def leave_pending(job: Job, side: str = "source") -> None:
    """Writes a batch that the job reads but does not apply."""
    job.hold("follow-before-apply")
    job.application.write(side)
    job.wait_at("follow-before-apply")


def paused(job: Job) -> None:
    job.follow(throttle={"max_rate": {"rows": "50k/s"}})
    job.sterna("set", "throttle.max_rate.bytes=20MB/s")
    job.sterna("pause")
    job.application.write("source")


def altered(job: Job) -> None:
    """The checkpoint holds the plans of an altered table and of a table that was added later."""
    job.follow(follow={"drift": "apply"}, chunk=SMALL_PARTITIONS)
    job.source.sql("ALTER TABLE orders ADD total int DEFAULT 7")
    job.source.sql("ALTER TABLE visits RENAME COLUMN page TO old_page")
    job.source.sql("ALTER TABLE visits RENAME COLUMN old_page TO page")
    job.source.sql("CREATE TABLE labels (id int PRIMARY KEY); INSERT INTO labels VALUES (1), (2)")
    job.wait(lambda job_status: job_status.get("table_changes", {}).get("added"))
    job.wait(is_in_sync)
    job.replicate("source", "target")
    leave_pending(job)


def filtered(is_cut_over: bool, job: Job) -> None:
    """The job moves one tenant and alters a filtered table. The other tenant stays writable."""
    rules = [{"name": table, "filter": "tenant == 1"} for table in ("orders", "visits")]
    job.follow(table=rules, follow={"drift": "apply"})
    job.source.sql("ALTER TABLE orders ADD total int DEFAULT 7")
    job.replicate("source", "target")
    job.wait(is_in_sync)
    if is_cut_over:
        job.cut_over()
    leave_pending(job, "target" if is_cut_over else "source")


def sequence_tie(job: Job) -> None:
    job.source.sql("CREATE SEQUENCE tickets")
    job.follow(sequences=[{"name": "tickets", "columns": ["orders.id"]}])
    leave_pending(job)


def accepted_losses(job: Job) -> None:
    job.source.sql("""
        CREATE TABLE readings (id int PRIMARY KEY, level float8);
        INSERT INTO readings VALUES (1, 1.5), (2, 'NaN');
        ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
        CREATE POLICY first_tenant ON orders USING (tenant = 0);
        CREATE FUNCTION answer() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 42; END'""")
    job.follow(accept=["not-a-number:readings.level", "omitted-protection:orders"])
    leave_pending(job)


def unlogged_changes(job: Job) -> None:
    """The binlog omits a cascade, and does not cover a MyISAM table. One table is not migrated."""
    job.source.sql("""
        CREATE TABLE items (id int PRIMARY KEY, order_id int,
            FOREIGN KEY (order_id) REFERENCES orders (id) ON DELETE CASCADE);
        INSERT INTO items SELECT id, id FROM orders;
        CREATE TABLE counters (id int PRIMARY KEY, hits int) ENGINE = MyISAM;
        INSERT INTO counters VALUES (1, 0);
        CREATE TABLE scratch (id int PRIMARY KEY);
        CREATE VIEW notes AS SELECT id, note FROM orders""")
    job.follow(tables={"exclude": ["scratch"]})
    job.source.sql("UPDATE counters SET hits = 5")
    leave_pending(job)


def stale_table(job: Job) -> None:
    job.follow()
    job.hold(AFTER_TASK)
    job.source.sql("SET binlog_format = STATEMENT; UPDATE orders SET note = 'stale' WHERE id > 90")
    job.step_until(table_state("orders", "stale", "syncing"))
    job.application.write("source")


def awaited_ddl(job: Job) -> None:
    create_tables(job.target, range(0), generates_keys=True)
    job.follow(target={"mode": "truncate"}, follow={"drift": "apply"})
    job.source.sql("ALTER TABLE orders ADD total int DEFAULT 7")
    job.application.write("source")
    job.wait(lambda job_status: job_status.get("awaited_ddl"))


def damage_target(job: Job) -> None:
    job.target.sql("UPDATE orders SET note = 'damaged' WHERE id = 99")


def reloading(point: str, job: Job) -> None:
    job.follow()
    damage_target(job)
    job.hold(point)
    job.sterna("reload", "-t", "orders")
    job.wait_at(point)
    job.application.write("source")
    job.is_held = table_state("orders", "reloading")


def resyncing(step: str, job: Job) -> None:
    job.follow()
    damage_target(job)
    job.hold(AFTER_TASK)
    job.sterna("resync")
    job.step_until(
        lambda job_status: (job_status["follow"].get("resync") or {}).get("step") == step
    )
    job.application.write("source")


def cut_over(job: Job) -> None:
    """Reverse replication has mirrored a schema change."""
    job.follow(follow={"drift": "apply"}, cutover=HOOKS)
    job.cut_over()
    job.target.sql("ALTER TABLE orders ADD total int DEFAULT 7")
    job.replicate("target", "source")
    leave_pending(job, "target")


def failed_back(job: Job) -> None:
    job.follow(cutover=HOOKS)
    job.cut_over()
    job.sterna("reverse", "--yes", "--wait")
    leave_pending(job)


def switching(command: str, step: str, job: Job) -> None:
    """Holds a `cutover` or `reverse` command in a step, after the step's work and before its report."""
    job.follow(cutover={**HOOKS, "stop": HOOK} if step == "looking" else HOOKS)
    old_side, new_side = ("source", "target") if command == "cutover" else ("target", "source")
    if command == "reverse":
        job.cut_over()
    if step == "defining":
        job.application.database(old_side, 0).sql("CREATE INDEX by_tenant ON orders (tenant)")
    job.hold(AFTER_TASK)
    job.application.write(old_side)
    job.sterna(command, "--yes")
    if step == "nearing":
        job.step_to_cutover_step("arming")
        leave_pending(job, old_side)
        time.sleep(4)  # The lag must exceed `max_lag`.
        job.release(AFTER_TASK)
        job.is_held = lambda job_status: cutover_step(job_status) == step
        job.wait(job.is_held)
    elif step == "ready":
        # Only the leader can hold this step; see `Job.hold_commit_point`.
        job.step_to_cutover_step("settling")
    elif step in ROLLBACK_STEPS:
        job.step_to_cutover_step("settling")
        # The command waits for the end of the rollback.
        abort = spawn("abort", sterna_command("cutover", "abort", "-j", job.name))
        job.wait(lambda job_status: cutover_step(job_status) == "undoing")
        abort.kill()
        job.step_to_cutover_step(step)
    else:
        job.step_to_cutover_step(step)
    if step in ("switching", "releasing"):
        job.application.write(new_side)


def switch_scenarios() -> list[Scenario]:
    engines = cycle(
        [
            "postgres postgres",
            "mariadb mariadb",
            "mariadb postgres",
            "mariadb mariadb",
            "postgres mariadb",
        ]
    )
    return [
        Scenario(
            f"{name}_{step}",
            next(engines),
            partial(switching, command, step),
        )
        for step in CUTOVER_STEPS
        for name, command in (("cutover", "cutover"), ("failback", "reverse"))
        if name == "cutover" or step in FAILBACK_STEPS
    ]


# Every worker is asked to import a PostgreSQL snapshot, so these jobs run while theirs is the only one.
FIRST_SCENARIOS = [
    Scenario("verifying", "postgres mariadb", one_time_copy, rows=3000),
    Scenario("snapshot_mode", "postgres mariadb", snapshot_mode, rows=3000),
    Scenario("altered_postgres", "postgres postgres", altered, rows=3000),
]
CONCURRENT_SCENARIOS = [
    Scenario("checking", "sqlite postgres", partial(in_phase, "Checking")),
    Scenario("planning", "mariadb sqlite", planning),
    Scenario("creating", "postgres mariadb", partial(in_phase, "Creating")),
    Scenario("indexing", "mariadb mariadb", partial(in_phase, "Indexing")),
    Scenario("completing", "mariadb mariadb", completing),
    Scenario("completed", "sqlite sqlite", completed),
    Scenario("cancelled", "sqlite sqlite", cancelled),
    Scenario("failed", "mariadb mariadb", failed),
    Scenario("paused", "postgres mariadb", paused),
    Scenario("spooling_mariadb", "mariadb postgres", spooling),
    Scenario("spooling_postgres", "postgres mariadb", spooling),
    Scenario("altered_mariadb", "mariadb mariadb", altered, rows=3000),
    Scenario("filtered", "postgres postgres", partial(filtered, False), tenants=(1,)),
    Scenario("filtered_moved", "mariadb mariadb", partial(filtered, True), tenants=(1,)),
    Scenario("sequence_tie", "postgres postgres", sequence_tie),
    Scenario("accepted_losses", "postgres mariadb", accepted_losses),
    Scenario("unlogged_changes", "mariadb mariadb", unlogged_changes),
    Scenario("stale_table", "mariadb mariadb", stale_table),
    Scenario("awaited_ddl", "postgres mariadb", awaited_ddl),
    Scenario("reload_copying", "mariadb mariadb", partial(reloading, "worker-before-begin")),
    Scenario("reload_swapping", "mariadb postgres", partial(reloading, "join-after-exchange")),
    Scenario("resync_repairing", "postgres mariadb", partial(resyncing, "repairing")),
    Scenario("resync_replaying", "mariadb mariadb", partial(resyncing, "replaying")),
    Scenario("moved", "mariadb postgres", cut_over),
    Scenario("failed_back", "sqlite sqlite", failed_back),
    Scenario("split", "postgres postgres*2", partial(switching, "cutover", "proving")),
    Scenario("merge", "mariadb*2 mariadb", paused),
]
# No CDC job can start beside a prepared transaction.
LAST_SCENARIOS = [
    Scenario(
        "ready", "postgres mariadb", partial(switching, "cutover", "ready"), keeps_worker=True
    ),
    Scenario("prepared_decided", "mariadb postgres", prepared_decided, 3000, keeps_worker=True),
    Scenario("prepared_undecided", "mariadb mariadb", prepared_undecided, 3000, keeps_worker=True),
]
