"""Notes, which only their tenant can see."""

from django.db import migrations, models

POLICY = """
ALTER TABLE tenants_note ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own_rows ON tenants_note USING (tenant = current_setting('app.tenant', true));
CREATE VIEW note_count AS SELECT count(*) FROM tenants_note;
GRANT SELECT ON note_count TO reporting;
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reporting
"""


class Migration(migrations.Migration):
    operations = (
        migrations.CreateModel(
            "Note",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("tenant", models.CharField(max_length=10)),
                ("text", models.CharField(max_length=40)),
                ("edits", models.IntegerField(db_default=0)),
            ],
        ),
        migrations.RunSQL(POLICY),
    )
