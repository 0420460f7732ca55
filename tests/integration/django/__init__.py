"""Tests for the Django backend."""

import tests.support.django_project  # noqa: F401  (it configures Django)
