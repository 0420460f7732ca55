"""The settings for Django's own test suite. `django_suite.py` passes two URLs in SUITE_URLS."""

import os

import django

from tests.support.upstream_suites import record_queries, require_known_syntax

require_known_syntax()
record_queries()
DATABASES = {
    alias: {"ENGINE": "django_rqlite", "NAME": ":memory:", "TEST": {"NAME": url}}
    for alias, url in zip(("default", "other"), os.environ["SUITE_URLS"].split(), strict=True)
}
SECRET_KEY = "for tests"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
USE_TZ = False
if django.VERSION < (6,):  # These versions' tests expect the old default.
    DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
