"""The pages."""

import os

from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.http import HttpRequest, HttpResponse
from django.urls import URLPattern, path

from notes import tasks
from notes.models import Note

RELEASE: str = "one"


def index(request: HttpRequest) -> HttpResponse:
    notes = ",".join(Note.objects.order_by("id").values_list("text", flat=True))
    return HttpResponse(f"{RELEASE} {os.environ.get('MAIL_KEY')} [{notes}]\n")


def add(request: HttpRequest, text: str) -> HttpResponse:
    tasks.add.delay(text)
    return HttpResponse("queued\n")


def upload(request: HttpRequest, name: str) -> HttpResponse:
    if request.method == "PUT":
        default_storage.save(name, ContentFile(request.body))
    with default_storage.open(name) as file:
        return HttpResponse(file.read())


urlpatterns: list[URLPattern] = [path("", index), path("add/<text>", add), path("uploads/<name>", upload)]
