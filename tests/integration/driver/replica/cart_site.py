"""One server of a Django site with logins and carts, using its own replica.

Each line on stdin is a JSON request: [path, cookie]. Each output line is [status, page, cookie,
replica hits so far].
"""

import asyncio
import io
import json
import sys
from http.cookies import SimpleCookie
from typing import Any

import django
from django.conf import settings
from django.contrib import auth
from django.core.handlers.asgi import ASGIHandler
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
from django.http import JsonResponse
from django.urls import path

from pyrqlite._replica import replica_reader

Response = tuple[int, bytes, SimpleCookie]


def show(request: Any) -> JsonResponse:
    return JsonResponse({"user": request.user.username, "cart": request.session.get("cart", [])})


def log_in(request: Any, name: str) -> JsonResponse:
    auth.login(request, auth.get_user_model().objects.create(username=name))
    return show(request)


def add(request: Any, item: int) -> JsonResponse:
    request.session["cart"] = [*request.session.get("cart", []), item]
    return show(request)


urlpatterns = [path("", show), path("login/<name>", log_in), path("add/<int:item>", add)]


def by_wsgi(address: str, cookie: str) -> Response:
    environ = {"REQUEST_METHOD": "GET", "PATH_INFO": address, "HTTP_COOKIE": cookie}
    response: Any = WSGIHandler()({**environ, "wsgi.input": io.BytesIO()}, lambda *_: None)
    response.close()
    return response.status_code, response.content, response.cookies


async def by_asgi(address: str, cookie: str) -> Response:
    received, sent = asyncio.Queue[Any](), asyncio.Queue[Any]()
    received.put_nowait({"type": "http.request"})
    headers = [(b"cookie", cookie.encode())]
    scope = {"type": "http", "method": "GET", "path": address, "headers": headers}
    await ASGIHandler()(scope, received.get, sent.put)
    head, body = sent.get_nowait(), sent.get_nowait()
    cookies = dict(head["headers"]).get(b"Set-Cookie", b"")
    return head["status"], body["body"], SimpleCookie(cookies.decode())


def main(url: str, replica: str, task: str) -> None:
    entry = {"ENGINE": "django_rqlite", "NAME": url, "OPTIONS": {"replica": replica}}
    settings.configure(
        SECRET_KEY="for tests",
        DEBUG_PROPAGATE_EXCEPTIONS=True,
        ROOT_URLCONF=__name__,
        INSTALLED_APPS=[f"django.contrib.{app}" for app in ("auth", "contenttypes", "sessions")],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
        ],
        DATABASES={"default": {**entry, "CONN_MAX_AGE": None if task == "persistent" else 0}},
    )
    django.setup()
    if task == "migrate":
        call_command("migrate", verbosity=0)
        return
    reader = replica_reader.acquire(replica)
    for line in sys.stdin:
        address, cookie = json.loads(line)
        status, body, cookies = (
            asyncio.run(by_asgi(address, cookie)) if task == "asgi" else by_wsgi(address, cookie)
        )
        if cookies:
            cookie = f"sessionid={cookies['sessionid'].value}"
        print(json.dumps([status, json.loads(body), cookie, reader.hits]), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
