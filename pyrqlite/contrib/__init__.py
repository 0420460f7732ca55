"""Integrations with `harlequin` and `opentelemetry`, which must be installed separately."""

__all__: list[str] = []  # importing an adapter would import its tool
