"""Unprivileged accounts on the private servers: `app` for the application and `migrator` for Sterna.

On MariaDB, both have access only to databases whose names start with `job`.
"""

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from typing import IO

import servers

Server = servers.PostgreSQL | servers.MariaDB


def application_client(server: Server, database: str) -> list[str]:
    """Returns the client command of an account that cannot use the administrators' connections."""
    if isinstance(server, servers.PostgreSQL):
        return [*server.client(database), "-U", "app"]
    return [*server.client(), "-uapp", "--batch", "--skip-column-names", "--unbuffered", database]


def migrator_url(server: Server, database: str) -> str:
    scheme = "postgres" if server.engine == "postgres" else "mysql"
    return f"{scheme}://migrator@127.0.0.1:{server.port}/{database}"


def create_accounts(server: Server) -> None:
    if server.engine == "postgres":
        server.sql("CREATE ROLE app LOGIN; CREATE ROLE migrator LOGIN REPLICATION IN ROLE app;"
                   "GRANT SET ON PARAMETER session_replication_role TO migrator")
    else:
        server.sql("CREATE USER app, migrator; GRANT ALL ON `job%`.* TO app, migrator;"
                   "GRANT ALL ON `sterna%`.* TO migrator; GRANT SELECT ON mysql.proc TO migrator;"
                   "GRANT REPLICATION CLIENT, REPLICATION SLAVE, PROCESS, RELOAD ON *.* TO migrator")
    create_database(server, "job_login")


def create_database(server: Server, name: str) -> None:
    server.sql(f"CREATE DATABASE {name}" + (" OWNER app" if server.engine == "postgres" else ""))
    if server.engine == "postgres":
        server.sql("ALTER DEFAULT PRIVILEGES FOR ROLE migrator GRANT SELECT ON TABLES TO app", name)


@contextlib.contextmanager
def session(server: Server, database: str, errors: IO[str] | None = None) -> Iterator[Callable[[str], str]]:
    """Yields a function that runs SQL on one application connection, and returns one line.

    An SQL error ends the connection, and the function then returns an empty string.
    """
    command = application_client(server, database)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True) as client:
        def query(sql: str) -> str:
            assert client.stdin and client.stdout
            print(sql + ";", file=client.stdin, flush=True)
            return client.stdout.readline()
        yield query
