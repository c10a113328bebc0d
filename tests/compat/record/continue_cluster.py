"""Continues the jobs of an unpacked cluster fixture to their end, while applications write.

The argument is a key of `STARTS`. The script writes the databases that must now be equal to
`finished.json`, for the oracle of the calling test.
"""

import json
import shutil
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, as_completed
from functools import partial
from pathlib import Path
from typing import Any

from sandbox import (
    COORDINATORS,
    Application,
    Json,
    Process,
    cutover_step,
    enter,
    events,
    is_in_sync,
    servers,
    spawn,
    start_coordinator,
    start_single_coordinator,
    status,
    sterna,
    sterna_command,
    succeeds,
    until,
    wait_for_leader,
)

# The parts of a job's status that depend only on stored state. `True` selects a whole value, and
# `*` every key.
STORED_STATUS: Json = {
    **dict.fromkeys(["job", "id", "uid", "source", "target", "intent", "submitted_at_ms"], True),
    **dict.fromkeys(["phase", "authority", "rows_copied", "table_changes"], True),
    "partitions": {"total": True, "committed": True},
    "tables": dict.fromkeys(["name", "target", "cut", "partitions", "digest", "accepted"], True),
    "inventory": {"items": dict.fromkeys(["kind", "name", "disposition", "consequence"], True)},
    "table_states": {"*": {"state": True}},
    "failure": {"code": True},
    "follow": {"mode": True, "secured_position": True, "completing": True},
    "cutover": {"round": True, "to": True},
    "throttle": {"settings": True},
}
STORED_EVENT = dict.fromkeys(["seq", "event", "job", "user"], True)
# These steps have a fixed time limit, which may have passed since the recording.
EXPIRING_STEPS = ("checking", "defining", "arming", "nearing")
ROLLBACK_STEPS = ("undoing", "resuming", "disarming")
# These jobs also switch to the other side and back, which uses every part of their plan.
SWITCHED_JOBS = ("altered_mariadb", "filtered", "filtered_moved", "sequence_tie", "moved", "merge")
# A snapshot restores no job that was switching, reloading or not yet copying.
RESTORED_JOBS = [
    *("altered_postgres", "filtered", "sequence_tie", "accepted_losses", "moved"),
    *("spooling_mariadb", "prepared_undecided", "prepared_decided"),
]


def load(path: str) -> Any:
    return json.loads(Path(path).read_text())


def select(value: Any, selection: Any) -> Any:
    if selection is True or value is None:
        return value
    if isinstance(value, list):
        return [select(item, selection) for item in value]
    if "*" in selection:
        return {key: select(item, selection["*"]) for key, item in value.items()}
    return {key: select(value.get(key), inner) for key, inner in selection.items()}


def assert_same(what: str, found: object, expected: object) -> None:
    assert found == expected, f"{what}:\n   found {found}\nexpected {expected}"


def assert_stored_status(name: str) -> None:
    expected, found = (
        select(job_status, STORED_STATUS)
        for job_status in (load(f"expected/{name}.json"), status(name))
    )
    if name.endswith("ready"):
        # The leader passes the commit point without a worker.
        expected.update({key: found[key] for key in ("phase", "authority", "table_states")})
    for key in STORED_STATUS:
        assert_same(f"{key} of {name}", found[key], expected[key])


def assert_stored_history() -> None:
    for name, found in (("events", events()), ("audit", events("--audit"))):
        expected = select(load(f"expected/{name}.json"), STORED_EVENT)
        assert len(found) >= len(expected), f"{name} are missing"
        for record, expected_record in zip(select(found, STORED_EVENT), expected):
            assert_same(name, record, expected_record)


def wait(name: str, condition: Callable[[Json], object]) -> Json:
    """Waits for a status, and fails early if the job has failed."""
    latest: Json = {}

    def is_reached() -> object:
        latest.update(status(name))
        assert latest["phase"] != "Failed", latest["failure"]
        return condition(latest)

    until(f"the status of {name}", is_reached)
    return latest


def other(side: str) -> str:
    return "target" if side == "source" else "source"


def finish_switch(name: str, recorded: Json) -> None:
    """Waits for a recorded cutover or failback, which must end as its step demands."""
    step, new_side = cutover_step(recorded), recorded["cutover"]["to"]
    ended = wait(name, lambda job_status: cutover_step(job_status) in ("done", "undone"))
    is_done = cutover_step(ended) == "done"
    if step not in EXPIRING_STEPS:
        assert is_done == (step not in ROLLBACK_STEPS), ended["cutover"]
    assert_same("active side", ended["authority"], new_side if is_done else other(new_side))
    has_hooks = "release" in load(f"jobs/{name}.json")["cutover"]
    if has_hooks and (is_done or step in ROLLBACK_STEPS):
        (calls,) = [*Path("hooks").glob(name), *Path("hooks").glob(f"{name}.*")]
        assert_same(
            "last hook", calls.read_text().splitlines()[-1], f"release {ended['authority']}"
        )


def remove_obstacle(name: str, application: Application, recorded: Json) -> None:
    """Does what the recorded status asks of the user."""
    if name in ("failed", "awaited_ddl"):
        application.target[0].sql("ALTER TABLE orders ADD total int DEFAULT 7")
    if recorded["phase"] == "Failed" or status(name)["intent"] == "pause":
        sterna("resume", "-j", name)


def replicate(name: str, application: Application) -> str:
    """Writes to the active side, waits until the other side has every batch, and returns the former."""
    active_side = wait(
        name, lambda job_status: job_status["phase"] == "CutOver" or is_in_sync(job_status)
    )["authority"]
    application.write(active_side)
    wait(name, lambda _: application.has_all_batches(other(active_side)))
    return active_side


def finish_replication(name: str, application: Application) -> None:
    if name == "accepted_losses":
        application.source[0].sql("INSERT INTO readings VALUES (3, 'NaN')")
    active_side = replicate(name, application)
    for _ in range(2 if name in SWITCHED_JOBS else 0):
        sterna("cutover" if active_side == "source" else "reverse", "-j", name, "--yes", "--wait")
        active_side = replicate(name, application)
    lift = ["--lift"] if status(name)["phase"] == "CutOver" else []
    sterna("complete", "-j", name, "--yes", *lift)


def remove_intended_differences(name: str, application: Application) -> None:
    """Checks the effect of a job's options, and applies them to the source as well."""
    source, target = application.source[0], application.target[0]
    if name == "sequence_tie":
        assert int(target.sql("SELECT nextval('tickets')")) > 10000, "the tie is lost"
    elif name == "accepted_losses":
        source.sql("UPDATE readings SET level = NULL WHERE level = 'NaN'")
    elif name == "unlogged_changes":
        source.sql("DROP TABLE scratch")
    elif application.tenants == [1]:
        for table in ("orders", "visits"):
            assert int(source.sql(f"SELECT count(*) FROM {table} WHERE tenant = 0")) >= 49
            source.sql(f"DELETE FROM {table} WHERE tenant = 0")


def finish_job(name: str, application: Application) -> None:
    recorded = load(f"expected/{name}.json")
    remove_obstacle(name, application, recorded)
    if cutover_step(recorded):
        finish_switch(name, recorded)
    is_live = load(f"jobs/{name}.json")["follow"]["mode"] == "live"
    if is_live and recorded["phase"] not in ("Verifying", "Completed"):
        finish_replication(name, application)
    wait(name, lambda job_status: job_status["phase"] == "Completed")
    remove_intended_differences(name, application)


def finish(name: str) -> None:
    application = Application.from_json(load("applications.json")[name])
    source, target = application.source[0], application.target[0]
    if name == "clone":
        options = ("--follow", "--set-replica-identity", "--state-dir", "clone", "--complete")
        sterna("clone", source.url, target.url, *options)
    elif name == "repair":
        sterna("repair", "--plan", "repair.json", "--state-dir", "repair")
    else:
        try:
            finish_job(name, application)
        except Exception as error:
            raise RuntimeError(f"{name}: {sterna('status', '-j', name)}") from error
    assert application.has_all_batches("target"), f"{name} has lost writes"


def start_worker(name: str, log: str) -> Process:
    return spawn(log, sterna_command("worker", "--name", name, "--slots", "20", "--allow-commands"))


def finish_all(names: list[str], finish_one: Callable[[str], None], threads: int) -> None:
    """Ends the jobs concurrently. After a failure no further job starts, since each could time out."""
    with ThreadPoolExecutor(threads) as pool:
        for result in as_completed([pool.submit(finish_one, name) for name in names]):
            if error := result.exception():
                pool.shutdown(wait=False, cancel_futures=True)
                # The calling test may run out of time before the other threads end.
                traceback.print_exception(error)
                raise error


def job_names() -> list[str]:
    return sorted(path.stem for path in Path("jobs").iterdir())


def transfer_leadership(member: str) -> None:
    command = sterna_command("operator", "raft", "transfer-leader", "--to", member)
    until(f"{member} to lead", lambda: succeeds(command))


def assert_stored_state() -> None:
    assert_stored_history()
    finish_all(job_names(), assert_stored_status, threads=4)


def continue_data_directories(first: str, last: str) -> list[str]:
    """`c3` is behind, so `first` becomes the leader. Every member must then have the same state."""
    start_coordinator(first)
    start_coordinator("c3")
    # Unpacked directories count as copies, which elect a leader only while all members respond.
    without_vote = start_coordinator(last, env={"STERNA_FAULT": f"raft-before-vote=hold:{last}"})
    wait_for_leader()
    without_vote.kill()
    without_vote.wait()
    assert_stored_state()
    start_coordinator(last)
    for member in ("c3", last):
        transfer_leadership(member)
        assert_stored_state()
    transfer_leadership(first)
    for worker in ("w1", "w2"):
        start_worker(worker, worker)
    names = [*(name for name in job_names() if name != "cancelled"), "clone", "repair"]
    finish_all(names, finish, threads=8)
    return names


def finish_restored(name: str) -> None:
    def is_reconciled(job: str) -> bool:
        found = events("-j", job)
        return any(
            event["event"] == "task_done" and event["kind"] == "reconcile" for event in found
        )

    for job in (name, f"{name}/reverse") if name == "moved" else (name,):
        until(f"{job} to be reconciled", partial(is_reconciled, job))
    finish(name)


def restore_snapshot_file() -> list[str]:
    for name in COORDINATORS:
        shutil.rmtree(name)
        start_coordinator(name)
    wait_for_leader()
    start_worker("w1", "w1")
    sterna("operator", "snapshot", "restore", "cluster.snapshot")
    finish_all(RESTORED_JOBS, finish_restored, threads=8)
    assert_same("the job that was switching", status("ready")["failure"]["code"], "ST8011")
    return RESTORED_JOBS


def finish_single_cluster(name: str) -> None:
    coordinator = start_single_coordinator(name, load("ports.json")[name])
    assert_stored_status(name)
    worker = start_worker(name, name)
    finish(name)
    for process in (worker, coordinator):
        process.kill()


def continue_switches() -> list[str]:
    finish_all(job_names(), finish_single_cluster, threads=6)
    return job_names()


STARTS: dict[str, Callable[[], list[str]]] = {
    "log": partial(continue_data_directories, "c1", "c2"),
    "raft-snapshot": partial(continue_data_directories, "c2", "c1"),
    "snapshot-file": restore_snapshot_file,
    "switches": continue_switches,
}


def main() -> None:
    enter()
    with servers():
        names = STARTS[sys.argv[1]]()
    applications = load("applications.json")
    Path("finished.json").write_text(json.dumps({name: applications[name] for name in names}))


if __name__ == "__main__":
    main()
