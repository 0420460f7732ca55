"""Put a connection's user and TLS options into the commands that a report suggests."""

import os
from dataclasses import dataclass, field
from urllib.parse import quote, urlencode

from pyrqlite._runtime.shell import shell_quote
from pyrqlite.options import Options

_CURL_FLAGS = {"ca_cert": "--cacert", "client_cert": "--cert", "client_key": "--key"}
_ANY_WRITE = '["CREATE TABLE _any_write (a)", "DROP TABLE _any_write"]'


@dataclass(frozen=True)
class Login:
    """The settings that a command needs to connect. The password is never among them."""

    user: str | None = None
    files: dict[str, str] = field(default_factory=dict)  # the paths of PEM files, by option name
    insecure: bool = False

    @classmethod
    def from_options(cls, options: Options) -> Login:
        files = {}
        for name in _CURL_FLAGS:
            if path := getattr(options, name):
                files[name] = os.fspath(path)
        return cls(options.user, files, options.insecure)

    def url(self, address: str) -> str:
        """Return a `pyrqlite` command's URL for the node at `address`, quoted for the shell."""
        url = address
        if self.user is not None:
            url = url.replace("://", f"://{quote(self.user, safe='')}@", 1)

        query = dict(self.files)
        if self.insecure:
            query["insecure"] = "true"
        if query:
            url += f"?{urlencode(query, safe='/')}"
        return shell_quote(url)

    def write_command(self, address: str) -> str:
        """Return a curl command that makes a write without a lasting effect.

        A node takes a Raft snapshot only if something was written since its last one. The command
        asks for the password if there is a user.
        """
        words = ["curl"]
        if self.user is not None:
            words += ["--fail", "--user", self.user]  # a 401 response has no body to print
        for name, path in self.files.items():
            words += [_CURL_FLAGS[name], path]
        if self.insecure:
            words.append("--insecure")

        curl = " ".join(map(shell_quote, words))
        return f"{curl} -X POST {address}/db/execute -d '{_ANY_WRITE}'"
