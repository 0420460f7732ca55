"""HTTP Basic authentication and permissions, using rqlited's credentials file format."""

import base64
import hmac
import json

_EVERYBODY = "*"
_ALL = "all"


class CredentialsError(ValueError):
    """The credential file is not a JSON list of users."""


class CredentialStore:
    """Checks credentials against a list of `(name, password, permissions)` tuples."""

    def __init__(self, users: list[tuple[str, str, frozenset[str]]]) -> None:
        self._passwords = {name: password for name, password, _ in users}
        self._permissions = {name: permissions for name, _, permissions in users}
        self._public = self._permissions.get(_EVERYBODY, frozenset())

    @classmethod
    def load(cls, path: str) -> CredentialStore:
        """Load a JSON list of `{"username": ..., "password": ..., "perms": [...]}` objects."""
        with open(path, encoding="utf-8") as file:
            try:
                users = []
                for entry in json.load(file):
                    name = _text(entry, "username")
                    password = _text(entry, "password")
                    permissions = frozenset(map(str, entry.get("perms") or ()))
                    users.append((name, password, permissions))
            except (ValueError, AttributeError, TypeError) as exc:
                raise CredentialsError(f"{path}: expected a JSON list of users: {exc}") from None
        return cls(users)

    def allow(self, authorization: str, *permissions: str) -> bool:
        """Return whether the Authorization header grants all of `permissions`."""
        if _ALL in self._public:
            return True
        missing = [permission for permission in permissions if permission not in self._public]
        if not missing:
            return True

        name, password = _decode(authorization)
        expected = self._passwords.get(name)
        if not name or expected is None:
            return False
        if not hmac.compare_digest(expected.encode(), password.encode()):
            return False

        granted = self._permissions[name]
        return _ALL in granted or granted.issuperset(missing)


def _text(entry: dict[str, object], name: str) -> str:
    value = entry.get(name, "")
    if not isinstance(value, str):
        # Do not coerce with str(), which would turn null into the password "None".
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
    if not colon:
        return "", ""
    return name, password
