"""Access to a test database through its engine's command-line clients."""

import subprocess
from pathlib import Path
from urllib.parse import urlsplit


class Database:
    """A database on a private server that needs no password, or an SQLite file."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.url = url
        self.engine = parts.scheme
        self.user = parts.username
        self.port = parts.port
        self.name = parts.path if self.engine == "sqlite" else parts.path[1:]

    def _mariadb(self, program: str) -> list[str]:
        return [program, "--no-defaults", "-h127.0.0.1", f"-P{self.port}", f"-u{self.user}", self.name]

    def execute(self, script: str) -> None:
        command = {
            "mysql": self._mariadb("mariadb"),
            "postgres": ["psql", "-Xq", "-vON_ERROR_STOP=1", self.url],
            "sqlite": ["sqlite3", "-bail", self.name],
        }[self.engine]
        subprocess.run(command, input=script, text=True, stdout=subprocess.DEVNULL, check=True)

    def save(self, path: Path) -> None:
        command = {
            "mysql": [*self._mariadb("mariadb-dump"), "--hex-blob", f"--result-file={path}"],
            "postgres": ["pg_dump", "--no-owner", "--no-acl", f"--file={path}", self.url],
            "sqlite": ["sqlite3", self.name, f".backup '{path}'"],
        }[self.engine]
        subprocess.run(command, check=True)

    def load(self, path: Path) -> None:
        self.execute(f".restore '{path}'" if self.engine == "sqlite" else path.read_text())
