"""Simulated users, who fill in each application's forms and record the accepted writes."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import ClassVar

import requests
from mechanicalsoup import StatefulBrowser

from pyrqlite import Connection

# The kind of a write, such as "topic", and the text that identifies it.
Write = tuple[str, str]


class User(ABC):
    """A browser session. Any HTTP error raises, and no request is repeated."""

    site: ClassVar[str]  # the module with the WSGI application
    database_url: ClassVar[str]  # a format string
    hang_label_query: ClassVar[str]  # selects the label that the hanging view stores

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self.address = address
        self.response_times: list[float] = []
        self.browser = StatefulBrowser()
        self.browser.session.trust_env = False
        self.browser.session.hooks["response"].append(self._check_response)

    def _check_response(self, response: requests.Response, **_: object) -> None:
        self.response_times.append(response.elapsed.total_seconds())
        response.raise_for_status()

    def open(self, path: str) -> None:
        self.browser.open(f"http://{self.address}{path}")

    def submit(self, fields: dict[str, str]) -> None:
        """Submit the form that has the first of these fields, and follow the redirect."""
        form = self.browser.select_form(f'form:has([name="{next(iter(fields))}"])')
        for name, value in fields.items():
            form[name] = value
        response = self.browser.submit_selected()
        assert response.history, f"{response.url} rejected {fields}"

    @abstractmethod
    def log_in(self) -> None: ...

    @abstractmethod
    def visit(self, label: str) -> Iterator[Write]:
        """Use the site once, and yield each accepted write. `label` is unique to this visit."""

    @staticmethod
    @abstractmethod
    def stored_writes(database: Connection) -> list[Write]:
        """Return the writes that the database contains."""


class Customer(User):
    """Buys the same product as all other customers."""

    site = "tests.conformance.load.sites.shop"
    database_url = "http://{hosts}"
    hang_label_query = "SELECT name FROM partner_partner"

    def log_in(self) -> None:
        self.open("/accounts/login/")
        self.submit({"login-username": f"{self.name}@example.org", "login-password": "secret"})

    def visit(self, label: str) -> Iterator[Write]:
        self.open("/catalogue/book_1/")
        self.submit({"quantity": "1"})
        self.open("/checkout/shipping-address/")
        self.submit(
            {
                "line1": label,
                "line4": "London",
                "postcode": "N1 9GU",
                "first_name": "A",
                "last_name": "B",
            }
        )
        self.open("/checkout/preview/")
        self.submit({"action": "place_order"})
        assert self.browser.url.endswith("/thank-you/"), f"checkout ended at {self.browser.url}"
        yield "order", label
        yield "allocation", "Book"

    @staticmethod
    def stored_writes(database: Connection) -> list[Write]:
        orders = database.execute(
            "SELECT line1 FROM order_order "
            "LEFT JOIN order_shippingaddress AS address ON address.id = shipping_address_id"
        )
        [(allocated,)] = database.execute(
            "SELECT coalesce(num_allocated, 0) FROM partner_stockrecord"
        )
        return [("order", label) for (label,) in orders] + [("allocation", "Book")] * allocated


class Member(User):
    """Replies to the same topic as all other members, and starts a topic in the same forum."""

    site = "tests.conformance.load.sites.forum"
    database_url = "sqlite+rqlite://{first_host}/app?host={other_hosts}"
    hang_label_query = "SELECT description FROM categories"

    def log_in(self) -> None:
        self.open("/auth/login")
        self.submit({"login": self.name, "password": "secret"})

    def visit(self, label: str) -> Iterator[Write]:
        self.open("/topic/1")
        self.submit({"content": f"Reply {label}"})
        yield "post", f"Reply {label}"
        self.open("/forum/1")
        self.open("/1/topic/new")
        self.submit({"title": label, "content": f"Question {label}"})
        yield "topic", label
        yield "post", f"Question {label}"

    @staticmethod
    def stored_writes(database: Connection) -> list[Write]:
        # The first topic and post are the welcome message. The post counters are not checked,
        # because FlaskBB also loses updates to them on PostgreSQL.
        rows = database.execute(
            "SELECT 'topic', title FROM topics WHERE id > 1 "
            "UNION ALL SELECT 'post', content FROM posts WHERE id > 1"
        )
        return [(kind, text) for kind, text in rows]
