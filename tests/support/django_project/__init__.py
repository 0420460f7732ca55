"""The tests' Django project. Settings are configured here, before any model is imported."""

import django
from django.conf import settings

urlpatterns: list[object] = []  # the tests call views directly

if not settings.configured:
    settings.configure(
        DATABASES={
            "default": {"ENGINE": "django_rqlite", "NAME": ":memory:"},
            "other": {"ENGINE": "django_rqlite", "NAME": ":memory:"},
        },
        INSTALLED_APPS=[
            "django.contrib.contenttypes",
            "django.contrib.auth",
            "django.contrib.sessions",
            "tests.support.django_project.shop",
        ],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
        SECRET_KEY="for tests",
        ROOT_URLCONF=__name__,
        ALLOWED_HOSTS=["*"],
        USE_TZ=True,
    )
    django.setup()
