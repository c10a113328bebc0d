"""A new column, an index, and a new table with its own policy."""

from django.db import migrations, models

POLICY = """
ALTER TABLE tenants_tag ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own_rows ON tenants_tag USING (tenant = current_setting('app.tenant', true))
"""


class Migration(migrations.Migration):
    dependencies = (("tenants", "0001_notes"),)
    operations = (
        migrations.AddField("Note", "pinned", models.BooleanField(db_default=False)),
        migrations.AddIndex("Note", models.Index(fields=["tenant"], name="note_tenant")),
        migrations.CreateModel(
            "Tag",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("tenant", models.CharField(max_length=10)),
                ("note", models.ForeignKey("Note", models.CASCADE)),
            ],
        ),
        migrations.RunSQL(POLICY),
    )
