"""The URL schemes that the driver accepts.

Every child process of `pyrqlite run` imports this module, so it must not import the driver.
"""

import re

HTTP_SCHEMES = ("http://", "https://")
FRAMEWORK_SCHEME = r"(?i)(?:rqlite(?:\+\w+)?|(?P<sqlite>sqlite)\+rqlite)://"


def is_url(target: str) -> bool:
    """Return whether a target has one of the URL schemes that the driver accepts.

    >>> is_url("HTTPS://a"), is_url("sqlite+rqlite:///app.db"), is_url("file:app.db")
    (True, True, False)
    """
    start = target.lstrip().lower()
    if start.startswith(HTTP_SCHEMES):
        return True
    return "://" in start and re.match(FRAMEWORK_SCHEME, start) is not None
