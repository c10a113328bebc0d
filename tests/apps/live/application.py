"""The interface of a web application under test, and an HTTP client that acts as its user."""

import json
import os
import re
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

from database import Database

PASSWORD = "Arctic-tern-1"
TIMEOUT_SECONDS = 600


class Browser:
    """Keeps cookies and follows redirects. An error status raises an exception."""

    def __init__(self, port: int) -> None:
        self.origin = f"http://127.0.0.1:{port}"
        self.headers: dict[str, str] = {}
        self.opener = build_opener(ProxyHandler({}), HTTPCookieProcessor())

    def _send(self, method: str, path: str, body: str, content_type: str) -> str:
        headers = {**self.headers, "Content-Type": content_type}
        request = Request(self.origin + path, body.encode() or None, headers, method=method)
        try:
            with self.opener.open(request, timeout=TIMEOUT_SECONDS) as response:
                return response.read().decode()
        except HTTPError as error:
            raise AssertionError(f"{method} {path}: {error.code} {error.read(300)!r}") from None

    def get(self, path: str) -> str:
        return self._send("GET", path, "", "text/plain")

    def submit(self, page: str, fields: dict[str, str], action: str = "") -> str:
        """Posts `fields` with the CSRF token of `page`, by default to the same address."""
        token = r'name="(authenticity_token|csrfmiddlewaretoken|_csrf|__FORM_TOKEN)" value="([^"]*)"'
        body = urlencode({**dict(re.findall(token, self.get(page))), **fields})
        return self._send("POST", action or page, body, "application/x-www-form-urlencoded")

    def call(self, method: str, path: str, body: object = None) -> Any:
        text = "" if body is None else json.dumps(body)
        return json.loads(self._send(method, path, text, "application/json") or "null")


class Application(ABC):
    """An application that manages items with titles, such as issues or pages."""

    # The operating system account, for an application that refuses to run as root.
    account: str | None = None
    # The source engines whose translated schema is enough to log in, create, list and delete.
    translatable_engines: tuple[str, ...] = ("mysql", "sqlite")
    # Whether any feature fails on a translated schema.
    needs_own_schema = False
    # What a user must add for the application's own schema, because no assessment can know it.
    job_settings = ""
    job_options: tuple[str, ...] = ()

    def __init__(self, installed: Path, directory: Path, port: int) -> None:
        self.installed = installed
        self.port = port
        self.directory = directory
        self.log = directory / "application.log"
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "LANG": "C.UTF-8", "TZ": "UTC"}

    @abstractmethod
    def configure(self, database: Database, port: int) -> list[str]:
        """Writes a configuration that contacts no other host. Returns the server's command line."""

    @abstractmethod
    def install(self) -> None:
        """Runs the application's installer against the configured database."""

    @abstractmethod
    def populate(self, browser: Browser) -> None:
        """Creates the user's account, and whatever else must exist before the first item."""

    @abstractmethod
    def log_in(self, browser: Browser) -> None: ...

    @abstractmethod
    def create(self, browser: Browser, title: str) -> None: ...

    @abstractmethod
    def list_items(self, browser: Browser) -> dict[str, str]:
        """Returns the identifier of each item by title."""

    @abstractmethod
    def delete(self, browser: Browser, item: str) -> None: ...

    def check_search(self, browser: Browser, titles: list[str]) -> None:
        """Rebuilds a search index that the job excludes, and expects to find `titles`."""

    @contextmanager
    def _process(self, command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
        with self.log.open("a") as log:
            process = subprocess.Popen(
                command, cwd=self.directory, env=self.environment, user=self.account, stdout=log, stderr=log
            )
        try:
            yield process
        finally:
            process.terminate()
            try:
                process.wait(30)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def run(self, *command: str) -> None:
        with self._process(list(command)) as process:
            assert process.wait(TIMEOUT_SECONDS) == 0, f"{command} failed"

    @contextmanager
    def serve(self, database: Database) -> Iterator[Browser]:
        with self._process(self.configure(database, self.port)) as server:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not _is_listening(self.port):
                assert server.poll() is None and time.monotonic() < deadline, "the application did not start"
                time.sleep(0.1)
            yield Browser(self.port)


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
