"""Deploys the migration histories of Wagtail and Django OAuth Toolkit under a write load.

Reads one command per line, and answers each with one line:

use URL   connect to this database, install the first release if it is empty, and start the load;
          answers with the number of migrations that are left
deploy    apply the next migration; answers with its name and its number of DDL statements
stop      stop the load; answers with the number of rows that it has updated
"""

import itertools
import random
import sys
import threading
import uuid
from contextlib import suppress
from urllib.parse import urlsplit

import django
import pymysql
from django.conf import settings
from django.db import DatabaseError, IntegrityError, connection, connections, models
from django.db.migrations.executor import MigrationExecutor
from django.db.utils import ConnectionHandler
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

FIRST_RELEASE = [
    ("contenttypes", "0002_remove_content_type_name"),
    ("auth", "0012_alter_user_first_name_max_length"),
    ("wagtailcore", "0030_index_on_pagerevision_created_at"),
    ("oauth2_provider", "0001_initial"),
]
# Data migrations depend on the rows that earlier ones have put into these tables.
SEEDED_MODELS = {"ContentType", "Permission", "Locale", "GroupPagePermission", "WorkflowPage"}
ROWS_MIN = 5
numbers = itertools.count(1)
chance = random.Random(1)


def connect(url):
    parts = urlsplit(url)
    database = {
        "ENGINE": "django.db.backends." + {"postgres": "postgresql", "mysql": "mysql"}[parts.scheme],
        "NAME": parts.path[1:],
        "USER": parts.username,
        "PASSWORD": parts.password or "",
        "HOST": parts.hostname,
        "PORT": parts.port,
    }
    connection.close()
    connections["default"] = ConnectionHandler({"default": database})["default"]


def value_for(field):
    if field.is_relation:
        return chance.choice(list(field.related_model._base_manager.values_list("pk", flat=True)) or [None])
    if field.name == "object_id":
        return str(chance.choice(field.model._meta.apps.get_model("wagtailcore", "Page").objects.all()).pk)
    if (field.model.__name__, field.name) == ("WorkflowState", "status"):
        # A page has at most one running workflow, which MariaDB does not enforce.
        return "approved" if field.model._base_manager.exists() else "in_progress"
    if field.choices:
        return chance.choice(list(field.choices))[0]
    if isinstance(field, models.JSONField):
        return ["urn:example"] if field.name == "resource" else {"title": "Ünïcode", "content_type": 1}
    if field.name.endswith("_json"):
        return '{"title": "Ünïcode", "content_type": 1}'
    if isinstance(field, models.BooleanField):
        return chance.random() < 0.5
    if isinstance(field, models.DateTimeField):
        return timezone.now()
    if isinstance(field, models.UUIDField):
        return uuid.UUID(int=chance.getrandbits(128), version=4)
    return next(numbers) if isinstance(field, models.IntegerField) else str(next(numbers))


def insert_row(model):
    fields = [field for field in model._meta.local_concrete_fields if field != model._meta.auto_field]
    try:
        model(**{field.attname: value_for(field) for field in fields}).save_base(raw=True, force_insert=True)
    except IntegrityError as error:
        # Random rows may violate a constraint, but a generated key must be new.
        if model._meta.auto_field and ("_pkey" in str(error) or "PRIMARY" in str(error)):
            raise


class Application:
    def __init__(self):
        self.stopping, self.writer, self.updated, self.state = threading.Event(), None, 0, None

    def use(self, url):
        connect(url)
        self.executor = MigrationExecutor(connection)
        if not self.state:
            self.state = self.executor.migrate(FIRST_RELEASE)
            self.executor = MigrationExecutor(connection)
            leaves = self.executor.loader.graph.leaf_nodes
            plans = [self.executor.migration_plan(leaves(app)) for app in ("wagtailcore", "oauth2_provider")]
            # Both histories advance at the same relative pace.
            steps = [(at / len(plan), step[0]) for plan in plans for at, step in enumerate(plan)]
            self.pending = [migration for _, migration in sorted(steps, key=lambda step: step[0])]
        self.insert_rows()
        self.stopping.clear()
        self.writer = threading.Thread(target=self.update_rows, args=[url], daemon=True)
        self.writer.start()
        return len(self.pending)

    def deploy(self):
        migration = self.pending.pop(0)
        with CaptureQueriesContext(connection) as queries:
            self.state = self.executor.apply_migration(self.state, migration)
        count = sum(any(verb in query["sql"] for verb in ("ALTER ", "CREATE ", "DROP ", "RENAME ")) for query in queries)
        if count:
            self.insert_rows()
        return f"{migration} {count}"

    def stop(self):
        assert self.writer.is_alive()
        self.stopping.set()
        self.writer.join()
        connection.close()
        return self.updated

    def insert_rows(self):
        """Inserts rows in the current layouts, because migrating an empty table proves little."""
        self.models = self.state.apps.get_models(include_auto_created=True)
        for model in self.models:
            if model.__name__ not in SEEDED_MODELS and not model._meta.proxy:
                for _ in range(max(1, ROWS_MIN - model._base_manager.count())):
                    insert_row(model)

    def update_rows(self, url):
        connect(url)
        if connection.vendor == "postgresql":
            # The migration must win a deadlock.
            connection.cursor().execute("SET lock_timeout = 100")
        while not self.stopping.wait(0.05):
            model = random.choice(self.models)
            times = [field for field in model._meta.local_concrete_fields if isinstance(field, models.DateTimeField)]
            # A running migration may have renamed the table or the column.
            with suppress(DatabaseError, IndexError):
                rows, field = model._base_manager, random.choice(times)
                key = random.choice(rows.order_by().values_list("pk", flat=True))
                self.updated += rows.filter(pk=key).update(**{field.name: timezone.now()})
        connection.close()


pymysql.install_as_MySQLdb()
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "taggit", "wagtail", "oauth2_provider"],
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    SECRET_KEY="test",
    STATIC_URL="/static/",
    TIME_ZONE="UTC",
)
django.setup()
application, answers, sys.stdout = Application(), sys.stdout, sys.stderr
for line in sys.stdin:
    command, *arguments = line.split()
    print(getattr(application, command)(*arguments), file=answers, flush=True)
