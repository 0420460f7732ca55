"""An option with the wrong type immediately raises an error that names the option."""

import dataclasses
import ssl
from typing import Any

import pytest

import pyrqlite
from pyrqlite.options import Options


@pytest.mark.parametrize("value", [object(), ["a"], b"a"], ids=["object", "list", "bytes"])
@pytest.mark.parametrize("name", [field.name for field in dataclasses.fields(Options)])
def test_each_option_is_checked(name: str, value: Any) -> None:
    with pytest.raises(pyrqlite.InterfaceError, match=name):
        pyrqlite.connect(**{name: value})


@pytest.mark.parametrize("name", ["insecure", "autocommit", "log_values"])
def test_the_string_false_does_not_count_as_true(name: str) -> None:
    options: dict[str, Any] = {name: "false"}
    with pytest.raises(pyrqlite.InterfaceError, match="True or False, not str"):
        pyrqlite.connect(**options)


@pytest.mark.parametrize("value", [True, False, 1, "yes"])
def test_replica_rejects_booleans(value: Any) -> None:
    with pytest.raises(pyrqlite.InterfaceError, match="must be a file path"):
        pyrqlite.connect(replica=value)
    with pytest.raises(pyrqlite.InterfaceError, match="must be a file path"):
        pyrqlite.connect(f"http://localhost:4001/?replica={value}")


@pytest.mark.parametrize("query", ["ca_cert=ca.pem", "client_cert=client.pem", "insecure=true"])
def test_ssl_context_does_not_silently_replace_other_options(query: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with pytest.raises(pyrqlite.InterfaceError, match="replaces the other TLS options"):
        pyrqlite.connect(f"https://a/?{query}", ssl_context=context)
