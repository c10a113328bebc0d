"""Wagtail (Django), with the project that `wagtail start` generates. Its items are pages."""

import uuid

from application import PASSWORD, Application, Browser
from database import Database

HOME_PAGE = 3
SETTINGS = """
import pymysql
from .dev import *

pymysql.install_as_MySQLdb()
DATABASES = {{"default": {connection!r}}}
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
WAGTAIL_ENABLE_UPDATE_CHECK = False
WAGTAIL_GRAVATAR_PROVIDER_URL = None
"""


class Wagtail(Application):
    translatable_engines = ("mysql",)
    needs_own_schema = True

    def _manage(self, *arguments: str) -> list[str]:
        return [f"{self.installed}/python/bin/python", "manage.py", *arguments]

    def configure(self, database: Database, port: int) -> list[str]:
        if not (self.directory / "manage.py").exists():
            self.run(f"{self.installed}/python/bin/wagtail", "start", "terns", ".")
        backend = {"mysql": "mysql", "postgres": "postgresql", "sqlite": "sqlite3"}[database.engine]
        connection = {
            "ENGINE": f"django.db.backends.{backend}",
            "HOST": "127.0.0.1",
            "PORT": database.port,
            "USER": database.user,
            "NAME": database.name,
        }
        (self.directory / f"terns/settings/{backend}.py").write_text(SETTINGS.format(connection=connection))
        self.environment["DJANGO_SETTINGS_MODULE"] = f"terns.settings.{backend}"
        return self._manage("runserver", "--noreload", "--skip-checks", f"127.0.0.1:{port}")

    def install(self) -> None:
        self.run(*self._manage("migrate"))

    def populate(self, browser: Browser) -> None:
        self.environment["DJANGO_SUPERUSER_PASSWORD"] = PASSWORD
        self.run(*self._manage("createsuperuser", "--noinput", "--username=ada", "--email=ada@example.invalid"))

    def check_search(self, browser: Browser, titles: list[str]) -> None:
        self.run(*self._manage("update_index"))
        for word in {title.split()[-1] for title in titles}:
            found = browser.get(f"/search/?query={word}")
            assert all((title in found) == title.endswith(word) for title in titles)

    def log_in(self, browser: Browser) -> None:
        assert "Dashboard" in browser.submit("/admin/login/", {"username": "ada", "password": PASSWORD})

    def create(self, browser: Browser, title: str) -> None:
        fields = {"title": title, "slug": uuid.uuid4().hex, "action-publish": "1"}
        browser.submit(f"/admin/pages/add/home/homepage/{HOME_PAGE}/", fields)
        browser.get(f"/{fields['slug']}/")

    def list_items(self, browser: Browser) -> dict[str, str]:
        browser.get("/admin/reports/site-history/")
        pages = browser.call("GET", f"/admin/api/main/pages/?child_of={HOME_PAGE}")["items"]
        for page in pages:
            # The editor reads the page's latest revision from a JSON column.
            assert page["title"] in browser.get(f"/admin/pages/{page['id']}/edit/")
        return {page["title"]: str(page["id"]) for page in pages}

    def delete(self, browser: Browser, item: str) -> None:
        browser.submit(f"/admin/pages/{item}/delete/", {})
