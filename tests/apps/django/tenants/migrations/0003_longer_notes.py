"""A changed column type, a dropped column and a new constraint."""

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("tenants", "0002_tags"),)
    operations = (
        migrations.AlterField("Note", "text", models.TextField()),
        migrations.RemoveField("Note", "pinned"),
        migrations.AddConstraint("Tag", models.UniqueConstraint(fields=["note"], name="one_tag")),
    )
