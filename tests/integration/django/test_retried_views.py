"""A retried view receives a fresh request, and a view is never retried after a commit."""

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib import messages
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import Group, Permission, User
from django.contrib.contenttypes.models import ContentType
from django.contrib.sessions.models import Session
from django.core.files.storage import FileSystemStorage
from django.core.files.uploadedfile import SimpleUploadedFile
from django.db import connections, transaction
from django.db.backends.sqlite3.base import DatabaseWrapper as SQLiteWrapper
from django.http import HttpResponse
from django.test import AsyncClient, Client, RequestFactory, override_settings
from django.urls import path
from django.utils.functional import SimpleLazyObject

from django_rqlite import SerializationError, retry_on_conflict
from django_rqlite.base import DatabaseWrapper
from tests.integration.django.clients import in_a_thread
from tests.support.django_project.databases import use
from tests.support.django_project.shop.models import Customer

MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
urlpatterns = [path("", lambda request: request.META["view"](request))]


@pytest.fixture(autouse=True)
def ann(shop: Any) -> None:
    Customer.objects.create(name="ann", balance=100)


@pytest.fixture
def client(shop: Any) -> Iterator[Client]:
    with shop.schema_editor() as editor:
        for model in (ContentType, Permission, Group, User, Session):
            editor.create_model(model)
    with override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=MIDDLEWARE):
        client = Client()
        client.force_login(User.objects.create(username="ann", last_name="100", is_staff=True))
        yield client


def take() -> None:
    """Decrement the balance, with a conflict on the first attempt."""
    balance = Customer.objects.get().balance
    in_a_thread(lambda: Customer.objects.update(balance=50))
    Customer.objects.update(balance=balance - 1)


def make_conflicting_view(look: Callable[[Any], Any], seen: list[Any]) -> Callable[..., Any]:
    """Return a view that conflicts once. Each attempt appends the result of `look` to `seen`."""

    @retry_on_conflict
    def view(request: Any) -> HttpResponse:
        seen.append(look(request))
        take()
        return HttpResponse()

    return view


def with_user(make: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a decorator that sets the user, as third-party middleware does."""

    def decorate(view: Any) -> Any:
        def outer(request: Any) -> Any:
            request.user = make(request.user)
            return view(request)

        return outer

    return decorate


@pytest.mark.parametrize(
    "outer",
    [
        lambda view: view,
        login_required,
        with_user(lambda user: User.objects.get()),
        with_user(lambda user: SimpleLazyObject(lambda: user)),
    ],
    ids=["unused", "loaded before", "plain", "wrapped"],
)
def test_user_is_loaded_again(outer: Any, client: Client) -> None:
    def buy(request: Any) -> None:
        request.user.last_name = str(int(request.user.last_name) - 10)
        request.user.save()
        in_a_thread(lambda: User.objects.update(last_name="150", is_staff=False))

    client.post("/", view=outer(make_conflicting_view(buy, [])))
    assert User.objects.values_list("last_name", "is_staff").get() == ("140", False)


def test_async_view(client: Client) -> None:
    def look(request: Any) -> tuple[str, bytes]:
        user = async_to_sync(request.auser)()
        user.last_name += "!"
        return user.last_name, request.read()

    async def view(request: Any) -> Any:
        await request.auser()
        return await sync_to_async(make_conflicting_view(look, seen))(request)

    seen: list[Any] = []
    browser = AsyncClient()
    browser.cookies = client.cookies
    urlpatterns[1:] = [path("async/", view)]
    async_to_sync(browser.post)("/async/", b"text", content_type="text/plain")
    assert seen == [("100!", b"text")] * 2


@pytest.mark.parametrize("is_changed_before", [False, True])
def test_session_and_messages(is_changed_before: bool, client: Client) -> None:
    def look(request: Any) -> list[str]:
        request.session["cart"] = cart = request.session.get("cart", [])
        cart.append("piano")
        request.session.cycle_key()
        messages.info(request, "bought")
        return [str(message) for message in messages.get_messages(request)]

    def view(request: Any) -> Any:
        messages.info(request, "hello")
        if is_changed_before:
            request.session["cart"] = ["gift"]
        return make_conflicting_view(look, seen)(request)

    seen: list[Any] = []
    client.post("/", view=view)
    assert seen == [["hello", "bought"]] * 2
    assert client.session["cart"] == ["gift"] * is_changed_before + ["piano"]


def test_view_is_not_retried_after_saving_a_cached_session(client: Client) -> None:
    engine = "django.contrib.sessions.backends.cached_db"
    with override_settings(SESSION_ENGINE=engine), pytest.raises(SerializationError):
        Client().post("/", view=make_conflicting_view(lambda request: request.session.save(), []))


@pytest.mark.parametrize("is_parsed_before", [False, True])
def test_form_files_and_attributes(is_parsed_before: bool) -> None:
    def look(request: Any) -> tuple[Any, ...]:
        found = (hasattr(request, "mark"), "mark" in request.META, request.FILES["file"].read())
        request.mark = request.META["mark"] = request.POST._mutable = True
        return *found, request.POST.pop("a")

    request = RequestFactory().post("/", {"a": "1", "file": SimpleUploadedFile("f", b"text")})
    assert not is_parsed_before or request.POST
    seen: list[Any] = []
    make_conflicting_view(look, seen)(request=request)
    assert seen == [(False, False, b"text", ["1"])] * 2


@pytest.mark.parametrize("is_read_before", [False, True])
@pytest.mark.parametrize(
    "read", [lambda incoming: incoming.body, b"".join, lambda incoming: incoming.read(99)]
)
def test_body(read: Callable[[Any], bytes], is_read_before: bool) -> None:
    request = RequestFactory().post("/", b"one\ntwo", content_type="text/plain")
    assert not is_read_before or request.body
    seen: list[Any] = []
    make_conflicting_view(read, seen)(request)
    assert seen == [b"one\ntwo"] * 2


@override_settings(FILE_UPLOAD_MAX_MEMORY_SIZE=1)
def test_moved_upload(tmp_path: Path) -> None:
    request = RequestFactory().post("/", {"file": SimpleUploadedFile("f", b"text")})
    with closing(request.FILES["file"]) as file, pytest.raises(SerializationError) as raised:
        make_conflicting_view(lambda _: FileSystemStorage(tmp_path).save("f", file), [])(request)
    assert "uploaded file" in raised.value.__notes__[0]


@pytest.mark.parametrize("writes", [False, True])
def test_conflict_after_the_commit(writes: bool, url: str) -> None:
    use("default", url, transaction_mode="DEFERRED")  # the callback's block can then conflict
    mails: list[int] = []

    @retry_on_conflict
    def order() -> None:
        if writes:
            Customer.objects.update(name="bob")
        transaction.on_commit(lambda: mails.append(1))
        transaction.on_commit(transaction.atomic(take))

    with pytest.raises(SerializationError):
        order()
    assert mails == [1]


@pytest.mark.parametrize("backend", [DatabaseWrapper, SQLiteWrapper])
def test_another_database(backend: Any, tmp_path: Path) -> None:
    def run(sql: str) -> Any:
        return connections["other"].cursor().execute(sql).fetchall()

    before = connections["other"]
    connections["other"] = backend({**before.settings_dict, "NAME": f"{tmp_path}/db"}, "other")
    try:
        run("CREATE TABLE log (x)")
        with transaction.atomic(using="other"), pytest.raises(SerializationError):
            make_conflicting_view(lambda _: run("INSERT INTO log VALUES (1)"), [])(None)
        Customer.objects.update(balance=100)
        seen: list[Any] = []
        make_conflicting_view(lambda _: run("SELECT count(*) FROM log"), seen)(None)
        assert seen == [[(1,)]] * 2
    finally:
        connections["other"].close()
        connections["other"] = before
