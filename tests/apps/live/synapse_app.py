"""Synapse, the Matrix server (SQL written for each engine). Its items are messages in a room."""

import json
import uuid
from pathlib import Path

from application import PASSWORD, Application, Browser
from database import Database

API = "/_matrix/client/v3"


class Synapse(Application):
    translatable_engines = ()
    needs_own_schema = True
    job_settings = Path(__file__).with_name("synapse.toml").read_text()
    job_options = ("--exclude", "worker_read_write_locks*")

    def configure(self, database: Database, port: int) -> list[str]:
        connection: dict[str, object] = {"name": "sqlite3", "args": {"database": database.name}}
        if database.engine == "postgres":
            connection = {"name": "psycopg2", "allow_unsafe_locale": True, "args": {"dsn": database.url}}
        listener = {"port": port, "bind_addresses": ["127.0.0.1"], "type": "http", "resources": [{"names": ["client"]}]}
        configuration = {
            "server_name": "example.invalid",
            "database": connection,
            "listeners": [listener],
            "report_stats": False,
            "trusted_key_servers": [],
            "federation_domain_whitelist": [],
            "signing_key": "ed25519 a " + "A" * 43,
            "macaroon_secret_key": PASSWORD,
            "enable_registration": True,
            "enable_registration_without_verification": True,
            "bcrypt_rounds": 4,
        }
        (self.directory / "homeserver.yaml").write_text(json.dumps(configuration))
        return [f"{self.installed}/python/bin/synapse_homeserver", "-c", "homeserver.yaml"]

    def install(self) -> None:
        program = f"{self.installed}/python/bin/update_synapse_database"
        self.run(program, "--database-config", "homeserver.yaml", "--run-background-updates")

    def populate(self, browser: Browser) -> None:
        account = {"username": "ada", "password": PASSWORD, "auth": {"type": "m.login.dummy"}}
        browser.call("POST", f"{API}/register", account)
        self.log_in(browser)
        browser.call("POST", f"{API}/createRoom", {"name": "Terns"})

    def log_in(self, browser: Browser) -> None:
        session = browser.call("POST", f"{API}/login", {"type": "m.login.password", "user": "Ada", "password": PASSWORD})
        browser.headers["Authorization"] = f"Bearer {session['access_token']}"

    def _room(self, browser: Browser) -> str:
        (room,) = browser.call("GET", f"{API}/joined_rooms")["joined_rooms"]
        return f"{API}/rooms/{room}"

    def create(self, browser: Browser, title: str) -> None:
        path = f"{self._room(browser)}/send/m.room.message/{uuid.uuid4()}"
        browser.call("PUT", path, {"msgtype": "m.text", "body": title})

    def list_items(self, browser: Browser) -> dict[str, str]:
        events = browser.call("GET", f"{self._room(browser)}/messages?dir=b&limit=100")["chunk"]
        return {event["content"]["body"]: event["event_id"] for event in events if "body" in event["content"]}

    def delete(self, browser: Browser, item: str) -> None:
        browser.call("PUT", f"{self._room(browser)}/redact/{item}/{uuid.uuid4()}", {})
