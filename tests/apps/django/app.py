"""A shop in Django, with contrib's users, permissions and sessions. Prints its SQL: see ../record."""

import datetime as dt
import sys
import uuid
from decimal import Decimal

import django
import pymysql
from django.conf import settings
from django.utils import timezone

kind, port = sys.argv[1:]
pymysql.install_as_MySQLdb()
server = {"NAME": "django", "HOST": "127.0.0.1", "PORT": port}
database = {
    "postgres": {"ENGINE": "django.db.backends.postgresql", "USER": "postgres", **server},
    "sqlite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}.get(kind, {"ENGINE": "django.db.backends.mysql", "USER": "root", **server})
settings.configure(
    DATABASES={"default": database},
    INSTALLED_APPS=[f"django.contrib.{app}" for app in ("contenttypes", "auth", "sessions")],
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    TIME_ZONE="UTC",
)
NOW = dt.datetime(2024, 1, 2, 3, 4, 5, 123456, dt.timezone.utc)
timezone.now = lambda: NOW  # so that two recordings are the same
django.setup()

from django.contrib.auth.models import Group, Permission, User
from django.contrib.sessions.models import Session
from django.core.management import call_command
from django.db import DataError, IntegrityError, connection, models


class Order(models.Model):
    user = models.ForeignKey(User, models.PROTECT)
    total = models.DecimalField(max_digits=8, decimal_places=2)
    placed = models.DateField()
    pieces = models.PositiveIntegerField(db_default=1)
    paid = models.BooleanField(db_default=False)
    note = models.TextField(blank=True)
    ref = models.UUIDField(null=True, unique=True)
    extra = models.JSONField(null=True)

    class Meta:
        app_label = "shop"


asking = False


def record(execute, sql, params, many, context):
    verb = sql.split()[0].upper()
    if verb in ("CREATE", "ALTER", "DROP", "INSERT", "UPDATE", "DELETE") or (asking and verb == "SELECT"):
        cursor = context["cursor"].cursor
        if params is None:
            whole = sql
        elif kind == "sqlite":
            whole = connection.ops.last_executed_query(cursor, sql, params)
        else:
            whole = cursor.mogrify(sql, params)
        print(f"{whole};")
    return execute(sql, params, many, context)


def answers(name, answer, question):
    global asking
    print(f"-- {name}: answers {answer!r}")
    asking = True
    assert question() == answer, name
    asking = False


def done(name, action):
    print(f"-- {name}: done")
    action()


def refused(name, action):
    print(f"-- {name}: refused")
    try:
        action()
    except (DataError, IntegrityError):
        return
    raise AssertionError(name)


def first(rows, column):
    return rows.values_list(column, flat=True).first


print(f"-- Django {django.get_version()} on {kind}, written by tests/apps/record.")
connection.features.supports_json_field  # run this feature probe now, so that it is not recorded
connection.execute_wrappers.append(record)
print("-- schema")
call_command("migrate", verbosity=0)
with connection.schema_editor() as editor:
    editor.create_model(Order)

print("-- rows")
users, orders, day = User.objects, Order.objects, dt.date(2024, 2, 29)
REF = uuid.UUID("a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11")
ann = users.create(username="Ann", password="pbkdf2$1", is_superuser=True)
bob = users.create(username="bob", password="pbkdf2$2", is_active=False, last_login=NOW.replace(microsecond=0))
users.create(username="gone").delete()
clerks = Group.objects.create(name="clerks")
clerks.permissions.add(Permission.objects.get(codename="view_user"))
bob.groups.add(clerks)
Session.objects.create(session_key="k1", session_data="e30:1rK", expire_date=NOW + dt.timedelta(days=14))
orders.create(user=ann, total=Decimal("9.5"), placed=day, pieces=2, paid=True, note="Größe 🙂", ref=REF, extra={"wrap": "red"})
orders.create(user=bob, total=Decimal("100.25"), placed=dt.date(2023, 12, 31), pieces=0)

answers("booleans", 1, users.filter(is_active=True, is_superuser=True, last_login=None).count)
answers("a name without case", 1, users.filter(username__iexact="ANN").count)
answers("microseconds", 2, users.filter(date_joined__gt=NOW.replace(microsecond=123455)).count)
answers("the same moment", 2, users.filter(date_joined=NOW).count)
answers("a whole second", "bob", first(users.filter(last_login=NOW.replace(microsecond=0)), "username"))
answers("a group's permission", "view_user", first(Permission.objects.filter(group__user=bob), "codename"))
answers("a session", "e30:1rK", first(Session.objects.filter(session_key="k1", expire_date__gt=NOW), "session_data"))
answers("decimals in order", 2, first(orders.order_by("-total"), "user_id"))
answers("a year", "Größe 🙂", first(orders.filter(placed__year=2024), "note"))
answers("a UUID", 1, orders.filter(ref=REF).count)
answers("a key in JSON", 1, orders.filter(extra__wrap="red").count)
done("a user without id", lambda: users.create(username="cy"))
answers("no id comes twice", 4, first(users.filter(username="cy"), "id"))
done("an order of defaults", lambda: orders.create(user=ann, total=1, placed=day))
answers("defaults", 1, orders.filter(id=3, pieces=1, paid=False).count)
refused("a name twice", lambda: users.create(username="cy"))
refused("a member twice", lambda: User.groups.through.objects.create(user=bob, group=clerks))
refused("an order of nobody", lambda: orders.create(user_id=99, total=1, placed=day))
refused("less than nothing", lambda: orders.create(user=ann, total=1, placed=day, pieces=-1))
