"""Records one small cluster for each step of a cutover and of a failback. See README.md."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from recording import record_fixture, switch_faults
from sandbox import Application, start_single_coordinator
from scenarios import Scenario, switch_scenarios

FIRST_PORT = 7500


def record_switch(scenario: Scenario, port: int) -> Application:
    """Kills the coordinator first, so that the worker keeps its leases."""
    coordinator = start_single_coordinator(scenario.name, port, switch_faults(scenario.name))
    job = scenario.run()
    if job.name.endswith("_ready"):
        job.hold_commit_point()
    job.save_status()
    assert job.worker
    for process in (coordinator, job.worker):
        process.kill()
    return job.application


def record() -> dict[str, Application]:
    Path("clusters").mkdir()
    scenarios = switch_scenarios()
    ports = {scenario.name: port for port, scenario in enumerate(scenarios, FIRST_PORT)}
    Path("ports.json").write_text(json.dumps(ports))
    with ThreadPoolExecutor(4) as pool:
        return dict(zip(ports, pool.map(record_switch, scenarios, ports.values())))


if __name__ == "__main__":
    record_fixture("switches.tar.zst", record, ["clusters", "ports.json"])
