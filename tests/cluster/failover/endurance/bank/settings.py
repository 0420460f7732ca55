"""Django settings with default driver options.

The URL supplies the address, user and certificate.
"""

import os

SECRET_KEY = "endurance"
ALLOWED_HOSTS = ["*"]
INSTALLED_APPS = [__package__]
ROOT_URLCONF = f"{__package__}.views"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": {"ENGINE": "django_rqlite", "NAME": os.environ["DATABASE_URL"]}}
