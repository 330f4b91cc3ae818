"""The settings, which come from the environment."""

import os

SECRET_KEY: str = os.environ["SECRET_KEY"]
ALLOWED_HOSTS: list[str] = [".example.com"]
INSTALLED_APPS: list[str] = ["notes"]
MIDDLEWARE: list[str] = ["django.middleware.security.SecurityMiddleware"]
ROOT_URLCONF: str = "notes.urls"
MEDIA_ROOT: str = "/uploads"
DEFAULT_AUTO_FIELD: str = "django.db.models.AutoField"
SECURE_SSL_REDIRECT: bool = "SSL_REDIRECT" in os.environ
DATABASES: dict[str, dict[str, str]] = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "postgres",
        "USER": "postgres",
        "PASSWORD": os.environ["DATABASE_PASSWORD"],
    }
}
