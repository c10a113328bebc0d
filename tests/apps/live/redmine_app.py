"""Redmine (Rails). Its items are issues."""

import csv
import json
import shutil

from application import PASSWORD, Application, Browser
from database import Database

POPULATE = f"""
User.find_by!(login: 'admin').update!(password: '{PASSWORD}', must_change_passwd: false)
Project.create!(name: 'Terns', identifier: 'terns', is_public: false)
"""


class Redmine(Application):
    def configure(self, database: Database, port: int) -> list[str]:
        instance = self.directory / "instances/default/config"
        if not instance.exists():
            shutil.copytree(self.installed / "redmine", self.directory, dirs_exist_ok=True)
            instance.mkdir(parents=True)
            (instance / "secret_key.txt").write_text(PASSWORD * 8)
        adapter, encoding = {"mysql": ("mysql2", "utf8mb4"), "postgres": ("postgresql", "utf8")}[database.engine]
        connection = {
            "adapter": adapter,
            "encoding": encoding,
            "host": "127.0.0.1",
            "port": database.port,
            "username": database.user,
            "database": database.name,
        }
        (instance / "database.yml").write_text(json.dumps({"production": connection}))
        self.environment |= {"RAILS_ENV": "production", "REDMINE_LANG": "en"}
        return ["ruby", "bin/rails", "server", "-u", "webrick", "-b", "127.0.0.1", "-p", str(port), "--log-to-stdout"]

    def install(self) -> None:
        self.run("ruby", "bin/rake", "db:migrate")
        self.run("ruby", "bin/rake", "redmine:load_default_data")

    def populate(self, browser: Browser) -> None:
        self.run("ruby", "bin/rails", "runner", POPULATE)

    def log_in(self, browser: Browser) -> None:
        assert "Logged in as" in browser.submit("/login", {"username": "Admin", "password": PASSWORD})

    def create(self, browser: Browser, title: str) -> None:
        fields = {"issue[subject]": title, "issue[estimated_hours]": "1.1", "issue[is_private]": "1"}
        browser.submit("/projects/terns/issues/new", fields, "/projects/terns/issues")
        # Twenty minutes have more digits in PostgreSQL's double precision than in MariaDB's FLOAT.
        fields = {"_method": "patch", "time_entry[hours]": "0:20", "time_entry[activity_id]": "9"}
        assert "0:20" in browser.submit(f"/issues/{self.list_items(browser)[title]}", fields)

    def list_items(self, browser: Browser) -> dict[str, str]:
        browser.get("/projects/terns/issues")
        export = browser.get("/projects/terns/issues.csv?set_filter=1&encoding=UTF-8&c[]=subject")
        return {title: number for number, title in csv.reader(export.splitlines()[1:])}

    def delete(self, browser: Browser, item: str) -> None:
        browser.submit(f"/issues/{item}", {"_method": "delete", "todo": "destroy"})
