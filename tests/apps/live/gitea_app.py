"""Gitea (Go, XORM). Its items are issues."""

import base64
import os
import shutil

from application import PASSWORD, Application, Browser
from database import Database

ISSUES = "/api/v1/repos/ada/terns/issues"
CONFIGURATION = """
[database]
DB_TYPE = {database.engine}
HOST = 127.0.0.1:{database.port}
USER = {database.user}
NAME = {database.name}
DB_RETRIES = 1
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
ROOT_URL = http://127.0.0.1:{port}/
OFFLINE_MODE = true
DISABLE_SSH = true
[security]
INSTALL_LOCK = true
[oauth2]
ENABLED = false
[indexer]
ISSUE_INDEXER_TYPE = db
[cron.update_checker]
ENABLED = false
"""


class Gitea(Application):
    account = "nobody" if os.getuid() == 0 else None

    def _gitea(self, *arguments: str) -> list[str]:
        return [f"{self.installed}/gitea/bin/gitea", "-w", str(self.directory), "-c", "app.ini", *arguments]

    def configure(self, database: Database, port: int) -> list[str]:
        path = self.directory / "app.ini"
        path.write_text(CONFIGURATION.format(database=database, port=port))
        if self.account:
            shutil.chown(self.directory, self.account)
            shutil.chown(path, self.account)
        return self._gitea("web")

    def install(self) -> None:
        self.run(*self._gitea("migrate"))

    def populate(self, browser: Browser) -> None:
        user = ["--username=ada", f"--password={PASSWORD}", "--email=ada@example.invalid"]
        self.run(*self._gitea("admin", "user", "create", "--admin", "--must-change-password=false", *user))
        self.log_in(browser)
        browser.call("POST", "/api/v1/user/repos", {"name": "terns", "private": True})

    def log_in(self, browser: Browser) -> None:
        browser.headers.clear()
        assert "Dashboard" in browser.submit("/user/login", {"user_name": "Ada", "password": PASSWORD})
        browser.headers["Authorization"] = "Basic " + base64.b64encode(f"ada:{PASSWORD}".encode()).decode()

    def create(self, browser: Browser, title: str) -> None:
        issue = browser.call("POST", ISSUES, {"title": title, "assignees": ["ada"]})
        browser.call("POST", f"{ISSUES}/{issue['number']}/comments", {"body": title})

    def list_items(self, browser: Browser) -> dict[str, str]:
        browser.get("/ada/terns/issues")
        return {issue["title"]: str(issue["number"]) for issue in browser.call("GET", ISSUES)}

    def delete(self, browser: Browser, item: str) -> None:
        browser.call("DELETE", f"{ISSUES}/{item}")
