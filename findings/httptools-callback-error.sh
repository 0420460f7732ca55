#!/bin/sh
# httptools 0.9.0: an exception raised by a callback is available only as HttpParserCallbackError.__context__.
# If feed_data() is called in an `except` block, __context__ is overwritten and the callback's exception is lost.
# Output seen: ['ValueError'] ['LookupError']
set -eu
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder"
"$folder/bin/pip" install -q httptools==0.9.0
"$folder/bin/python" -I - <<'PYTHON'
import httptools


class Protocol:
    def on_body(self, body):
        raise ValueError


def causes():
    try:
        httptools.HttpResponseParser(Protocol()).feed_data(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na")
    except httptools.HttpParserCallbackError as error:
        while error := error.__cause__ or error.__context__:
            yield type(error).__name__


outside = list(causes())
try:
    raise LookupError
except LookupError:
    inside = list(causes())
print(outside, inside)
assert (outside, inside) == (["ValueError"], ["LookupError"])
PYTHON
