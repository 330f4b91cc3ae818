"""Creates the table."""

from django.db import migrations, models


class Migration(migrations.Migration):
    operations: tuple[migrations.CreateModel] = (
        migrations.CreateModel("Note", [("id", models.AutoField(primary_key=True)), ("text", models.TextField())]),
    )
