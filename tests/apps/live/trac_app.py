"""Trac (portable SQL without an ORM). Its items are tickets."""

import base64
import csv
import hashlib

from application import PASSWORD, Application, Browser
from database import Database

CONFIGURATION = """
[trac]
database = {url}
[components]
tracopt.ticket.deleter.* = enabled
[ticket-workflow]
create = <none> -> new
[logging]
log_type = stderr
log_level = WARNING
"""


class Trac(Application):
    def _admin(self, *arguments: str) -> None:
        self.run(f"{self.installed}/python/bin/trac-admin", *arguments)

    def configure(self, database: Database, port: int) -> list[str]:
        self.database = database
        if not (self.directory / "site").exists():
            self._admin("site", "initenv", "Terns", "sqlite:db/unused.db")
        (self.directory / "site/conf/trac.ini").write_text(CONFIGURATION.format(url=database.url))
        digest = base64.b64encode(hashlib.sha1(PASSWORD.encode()).digest()).decode()
        (self.directory / "passwords").write_text(f"ada:{{SHA}}{digest}\n")
        options = ["-s", "-b", "127.0.0.1", "-p", str(port), "--basic-auth=*,passwords,terns"]
        return [f"{self.installed}/python/bin/tracd", *options, "site"]

    def install(self) -> None:
        # Trac creates its tables only together with a new site directory.
        self._admin(self.database.engine, "initenv", "Terns", self.database.url)

    def populate(self, browser: Browser) -> None:
        self._admin("site", "permission", "add", "ada", "TRAC_ADMIN")

    def log_in(self, browser: Browser) -> None:
        browser.headers["Authorization"] = "Basic " + base64.b64encode(f"ada:{PASSWORD}".encode()).decode()
        assert "logged in as" in browser.get("/login")

    def create(self, browser: Browser, title: str) -> None:
        browser.submit("/newticket", {"field_summary": title, "action": "create", "submit": "1"})

    def list_items(self, browser: Browser) -> dict[str, str]:
        browser.get("/timeline")
        export = browser.get("/query?format=csv&col=id&col=summary&status=!closed")
        return {title: number for number, title in csv.reader(export.splitlines()[1:])}

    def delete(self, browser: Browser, item: str) -> None:
        browser.submit(f"/ticket/{item}", {"action": "delete"})
