"""Migrates a real application to PostgreSQL and back, and uses it at every stage.

The job file is the one that the assessment wrote, with its choices enabled. An application that cannot
run on a translated schema is only copied into it, and the assessment must advise its own schema.
"""

import argparse
import json
import os
import re
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from application import TIMEOUT_SECONDS, Application, Browser
from database import Database
from gitea_app import Gitea
from redmine_app import Redmine
from synapse_app import Synapse
from trac_app import Trac
from wagtail_app import Wagtail

APPLICATIONS: dict[str, type[Application]] = {
    "gitea": Gitea,
    "redmine": Redmine,
    "synapse": Synapse,
    "trac": Trac,
    "wagtail": Wagtail,
}
EXIT_CHECK_FAILED = 8


class Migration:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.directory: Path = options.directory
        (self.directory / "application").mkdir(parents=True)
        application = APPLICATIONS[options.application]
        self.application = application(options.installed, self.directory / "application", options.port)
        self.job_file = self.directory / "job.toml"
        self.job_log = self.directory / "job.log"
        self.environment = {**os.environ, "XDG_STATE_HOME": str(self.directory)}
        self.job_arguments: list[str] = []
        self.titles: list[str] = []

    def sterna(self, *arguments: str, statuses: tuple[int, ...] = (0,)) -> str:
        print("sterna", *arguments, flush=True)
        result = subprocess.run(
            [self.options.sterna, *arguments, *self.job_arguments],
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        assert result.returncode in statuses, result.stdout + result.stderr
        return result.stdout

    def install(self, database: Database) -> None:
        """Installs the application's schema. Installers are slow, so their result is cached."""
        cached = self.options.installed / "databases" / f"{self.options.application}.{database.engine}"
        if database.engine == "mysql":
            database.execute("ALTER DATABASE CHARACTER SET utf8mb4")
        if cached.exists():
            database.load(cached)
        else:
            self.application.configure(database, 0)
            self.application.install()
            partial = cached.with_suffix(f".{os.getpid()}")
            database.save(partial)
            partial.rename(cached)
        if database.engine == "sqlite":
            database.execute("PRAGMA journal_mode = WAL")

    def use(self, browser: Browser, stage: str) -> None:
        """Expects the items of the earlier stages, creates two, and deletes the oldest."""
        print("using the application", stage, flush=True)
        self.application.log_in(browser)
        for title in (f"Küstenseeschwalbe {stage}", f"アジサシ 🐦 {stage}"):
            self.application.create(browser, title)
            self.titles.append(title)
        items = self.list_items(browser)
        self.application.delete(browser, items[self.titles.pop(0)])
        self.list_items(browser)

    def list_items(self, browser: Browser) -> dict[str, str]:
        items = self.application.list_items(browser)
        assert sorted(items) == sorted(self.titles), f"listed {items}, expected {self.titles}"
        return items

    def assess(self, options: tuple[str, ...] = (), settings: str = "") -> list[str]:
        """Writes the job file and enables its choices. Returns the codes of the decisions."""
        urls = self.options.source.url, self.options.target.url
        arguments = ["check", "--data", "--follow", "--no-governor", "-o", "json", "--write-job", str(self.job_file)]
        report = self.sterna(*arguments, *options, *urls, statuses=(0, EXIT_CHECK_FAILED))
        (self.directory / "assessment.json").write_text(report)
        self.job_file.write_text(settings + re.sub(r"(?m)^( *)#(?=\S)", r"\1", self.job_file.read_text()))
        decisions = json.loads(report)["data"].get("decisions", [])
        asked = [
            decision["code"]
            for decision in decisions
            if not decision["is_active"] and (decision["settings"] or decision["severity"] == "blocking")
        ]
        print(f"{self.options.application}, {self.options.schema} schema: {len(asked)} decisions", *asked, flush=True)
        return [decision["code"] for decision in decisions]

    @contextmanager
    def replicate(self) -> Iterator[None]:
        """Starts the job and waits until it is in sync. Completes it on exit."""
        command = [self.options.sterna, "clone", "-f", str(self.job_file), "--progress", "plain"]
        with self.job_log.open("w") as log:
            job = subprocess.Popen(command, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while "in sync:" not in self.job_log.read_text():
                assert job.poll() is None and time.monotonic() < deadline, "the job did not get in sync"
                time.sleep(0.2)
            address, name = re.findall(r"-C (\S+) \S+ -j (\S+)", self.job_log.read_text())[0]
            self.job_arguments = ["-C", address, "-j", name]
            yield
            self.sterna("complete", "--yes")
            assert job.wait(TIMEOUT_SECONDS) == 0, "the job failed"
        finally:
            job.kill()
            job.wait()

    def switch(self, command: str, database: Database, stage: str) -> None:
        self.sterna(command, "--yes", "--wait")
        with self.application.serve(database) as browser:
            self.use(browser, stage)
            if self.options.schema == "own":
                self.application.check_search(browser, self.titles)
        self.sterna("verify")

    def run(self) -> None:
        source, target, application = self.options.source, self.options.target, self.application
        self.install(source)
        with application.serve(source) as browser:
            application.populate(browser)
            self.use(browser, "before the copy")
        can_run = self.options.schema == "own" or source.engine in application.translatable_engines
        if self.options.schema == "own":
            self.install(target)
            assert "own-schema" not in self.assess(application.job_options, application.job_settings)
        else:
            decisions = self.assess()
            assert "own-schema" in decisions or not application.needs_own_schema, decisions
        with self.replicate():
            with application.serve(source) as browser:
                self.use(browser, "during CDC")
            self.sterna("verify")
            if can_run:
                self.switch("cutover", target, "after the cutover")
                self.switch("reverse", source, "after the failback")
                self.sterna("cutover", "--dry-run")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("application", choices=APPLICATIONS)
    parser.add_argument("schema", choices=["own", "translated"], help="the target's schema")
    parser.add_argument("source", type=Database, help="URL of an empty database")
    parser.add_argument("target", type=Database, help="URL of an empty database")
    parser.add_argument("--sterna", default="sterna", help="the program under test")
    parser.add_argument("--port", type=int, required=True, help="a free port below the ephemeral range")
    parser.add_argument("--installed", type=Path, required=True, help="see tests/servers/applications")
    parser.add_argument("--directory", type=Path, required=True, help="a new directory for files and logs")
    return parser.parse_args()


def main() -> None:
    migration = Migration(parse_options())
    try:
        migration.run()
    except Exception:
        for path in (migration.job_file, migration.job_log, migration.application.log):
            if path.exists():
                print(f"--- {path.name}", *path.read_text().splitlines()[-100:], sep="\n")
        raise


if __name__ == "__main__":
    main()
