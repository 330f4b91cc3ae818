"""The work that Celery does."""

import os

import django
from celery import Celery

django.setup()
app: Celery = Celery(broker=os.environ["BROKER_URL"])


@app.task
def add(text: str) -> None:
    from notes.models import Note

    Note.objects.create(text=text)
