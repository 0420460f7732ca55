"""Default options: only the address, the user and the certificate are set, by a URL."""

import os

SECRET_KEY = "endurance"
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = [__package__]
ROOT_URLCONF = f"{__package__}.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": {"ENGINE": "django_rqlite", "NAME": os.environ["DATABASE_URL"]}}
