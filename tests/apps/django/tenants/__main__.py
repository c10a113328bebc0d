"""Runs the application as its own database role.

python -m tenants PORT migrate NAME   apply the migrations up to NAME
python -m tenants PORT serve SEED     handle random requests until standard input is closed

`serve` prints the ID of each committed note, and fails on any error or on a row of another tenant.
"""

import random
import select
import sys

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models, transaction
from django.db.migrations.loader import MigrationLoader

port, command, argument = sys.argv[1:]
database = {"NAME": "shop", "USER": "app", "HOST": "127.0.0.1", "PORT": port, "DISABLE_SERVER_SIDE_CURSORS": True}
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}},
    INSTALLED_APPS=["tenants"],
    TIME_ZONE="UTC",
)
django.setup()


def handle_request(apps, chance, has_tags):
    notes, tenant = apps.get_model("tenants", "Note").objects, chance.choice(["acme", "bolt", "core"])
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT set_config('app.tenant', %s, true)", [tenant])
        note = notes.create(tenant=tenant, text=f"note {chance.random()}")
        notes.filter(id=chance.randint(1, note.id)).update(edits=models.F("edits") + 1)
        assert set(notes.values_list("tenant", flat=True)) == {tenant}
        if has_tags:
            cursor.execute("INSERT INTO tenants_tag (tenant, note_id) VALUES (%s, %s)", [tenant, note.id])
    return note.id


def serve(seed):
    # The first release keeps running while later migrations are deployed.
    apps = MigrationLoader(None).project_state(("tenants", "0001_notes")).apps
    chance = random.Random(seed)
    while not select.select([sys.stdin], [], [], 0.2)[0]:
        has_tags = "tenants_tag" in connection.introspection.table_names()
        print(handle_request(apps, chance, has_tags), flush=True)


if command == "migrate":
    call_command("migrate", "tenants", argument, verbosity=0)
else:
    serve(int(argument))
