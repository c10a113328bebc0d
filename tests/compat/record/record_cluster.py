"""Records a cluster of three coordinators with its databases. See README.md."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from recording import Job, create_application, record_fixture, switch_faults
from sandbox import (
    COORDINATORS,
    Application,
    Process,
    events,
    spawn,
    start_coordinator,
    sterna,
    sterna_command,
    until,
    wait_for_leader,
)
from scenarios import CONCURRENT_SCENARIOS, FIRST_SCENARIOS, LAST_SCENARIOS, Scenario


def start_cluster() -> dict[str, Process]:
    """Only `c2` takes Raft snapshots."""
    env = {"STERNA_FAULT": switch_faults("ready")}
    coordinators = {
        "c1": start_coordinator("c1", "--snapshot-every", "1000000", env=env),
        "c2": start_coordinator("c2", "--snapshot-every", "200"),
        "c3": start_coordinator("c3", "--snapshot-every", "1000000"),
    }
    wait_for_leader()
    return coordinators


def record_job(scenario: Scenario) -> Job:
    """A job without a suitable worker waits only while some worker was lost in the last minutes."""
    job = scenario.run()
    if job.worker and not scenario.keeps_worker:
        job.worker.kill()
    return job


def record_jobs(scenarios: list[Scenario]) -> list[Job]:
    with ThreadPoolExecutor(3) as pool:
        return list(pool.map(record_job, scenarios))


def record_clone() -> Application:
    """Kills a `sterna clone --follow` that is in sync, and leaves its state directory."""
    application = create_application("clone", "postgres mariadb", 100, [0, 1])
    urls = (application.source[0].url, application.target[0].url)
    options = ("--follow", "--set-replica-identity", "--state-dir", "clone", "--no-dashboard")
    process = spawn("clone", sterna_command("clone", *urls, *options))
    until("the clone", lambda: "in sync:" in Path("logs/clone").read_text())
    application.write("source")
    until("the clone to replicate", lambda: application.has_all_batches("target"))
    process.kill()
    application.write("source")
    return application


def record_repair() -> Application:
    """Saves a plan for missing, extra and different rows, and kills a repair that has begun it."""
    application = create_application("repair", "mariadb postgres", 100, [0, 1])
    urls = (application.source[0].url, application.target[0].url)
    sterna("clone", *urls, "--state-dir", "holds/copy")
    application.write("source")
    sterna("verify", *urls, "--plan", "repair.json", "--state-dir", "holds/verify", exit_code=10)
    command = sterna_command("repair", "--plan", "repair.json", "--state-dir", "repair")
    process = spawn("repair", command, {"STERNA_FAULT": "target-after-books=exit"})
    assert process.wait() < 0, "the repair did not reach its fault point"
    return application


def leave_switch_uncommitted(coordinators: dict[str, Process], job: Job) -> None:
    """Kills the cluster when only the log of `c1` has the job's commit point."""
    job.hold_commit_point()
    job.save_status()
    coordinators["c2"].kill()
    job.release("switch")
    time.sleep(2)
    coordinators["c1"].kill()


def record() -> dict[str, Application]:
    applications = {"clone": record_clone(), "repair": record_repair()}
    coordinators = start_cluster()
    half = len(CONCURRENT_SCENARIOS) // 2
    jobs = [record_job(scenario) for scenario in FIRST_SCENARIOS]
    jobs += record_jobs(CONCURRENT_SCENARIOS[:half])
    coordinators["c3"].kill()
    jobs += record_jobs(CONCURRENT_SCENARIOS[half:])
    jobs += [record_job(scenario) for scenario in LAST_SCENARIOS]
    sterna("operator", "raft", "transfer-leader", "--to", "c1")
    sterna("operator", "snapshot", "save", "cluster.snapshot")
    for job in jobs:
        job.save_status()
    Path("expected/events.json").write_text(json.dumps(events()))
    Path("expected/audit.json").write_text(json.dumps(events("--audit")))
    print(sterna("operator", "raft", "list-peers"))
    leave_switch_uncommitted(coordinators, next(job for job in jobs if job.name == "ready"))
    for job in jobs:
        assert job.worker
        job.worker.kill()
    return applications | {job.name: job.application for job in jobs}


if __name__ == "__main__":
    files = [*COORDINATORS, "cluster.snapshot", "clone", "repair", "repair.json"]
    record_fixture("cluster.tar.zst", record, files)
