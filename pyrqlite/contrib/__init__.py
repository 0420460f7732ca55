"""Optional integrations with third-party tools, which must be installed separately."""

__all__: list[str] = []  # importing an adapter would import its tool
