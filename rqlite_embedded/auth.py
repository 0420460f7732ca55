"""Users, passwords and permissions, from the credential file that rqlited reads."""

from __future__ import annotations

import base64
import hmac
import json

_EVERYBODY = "*"
_ALL = "all"


class CredentialsError(ValueError):
    """The credential file is not a JSON list of users."""


class CredentialStore:
    """Who may do what. ``users`` holds (name, password, permissions)."""

    def __init__(self, users: list[tuple[str, str, frozenset[str]]]) -> None:
        self._passwords = {name: password for name, password, _ in users}
        self._permissions = {name: permissions for name, _, permissions in users}
        self._public = self._permissions.get(_EVERYBODY, frozenset())

    @classmethod
    def load(cls, path: str) -> CredentialStore:
        """Read a file: a list of ``{"username":..., "password":..., "perms":[...]}``."""
        with open(path, encoding="utf-8") as file:
            try:
                entries = json.load(file)
                users = [
                    (
                        _text(entry, "username"),
                        _text(entry, "password"),
                        frozenset(map(str, entry.get("perms") or ())),
                    )
                    for entry in entries
                ]
            except (ValueError, AttributeError, TypeError) as exc:
                raise CredentialsError(f"{path}: not a list of users: {exc}") from None
        return cls(users)

    def allow(self, authorization: str, *permissions: str) -> bool:
        """Whether the Authorization header gives every one of ``permissions``."""
        missing = [p for p in permissions if not {p, _ALL} & self._public]
        if not missing:
            return True
        name, password = _decode(authorization)
        expected = self._passwords.get(name)
        if not name or expected is None:
            return False
        if not hmac.compare_digest(expected.encode(), password.encode()):
            return False
        own = self._permissions[name]
        return _ALL in own or own.issuperset(missing)


def _text(entry: dict[str, object], name: str) -> str:
    value = entry.get(name, "")
    if not isinstance(value, str):
        # Neither None nor a number may become a password by its spelling.
        raise TypeError(f"{name} is not a string")
    return value


def _decode(authorization: str) -> tuple[str, str]:
    scheme, _, encoded = authorization.partition(" ")
    if scheme.lower() != "basic":
        return "", ""
    try:
        text = base64.b64decode(encoded, validate=True).decode("utf-8", "replace")
    except ValueError:
        return "", ""
    name, colon, password = text.partition(":")
    return (name, password) if colon else ("", "")
