"""Django's sessions, cache, users and admin site."""

from uuid import uuid4

from django.contrib.auth.models import Group, Permission, User
from django.contrib.sessions.backends.db import SessionStore
from django.core.cache import cache
from django.test import Client

from benchmarks.operations.registry import Steps, operation
from benchmarks.operations.shop.data import fill


def _admin_client() -> Client:
    user, _ = User.objects.get_or_create(username="root", is_staff=True, is_superuser=True)
    client = Client()
    client.force_login(user)
    return client


@operation(5)
def dj_session(size: int) -> Steps:
    yield
    for i in range(size):
        session = SessionStore()
        session["a"] = i
        session.save()

        session = SessionStore(session.session_key)
        session["a"] += 1
        session.save()
        session.delete()


@operation(10)
def dj_cache_set(size: int) -> Steps:
    cache.clear()
    yield
    for i in range(size):
        cache.set(f"k{i}", i)


@operation(10)
def dj_cache_get(size: int) -> Steps:
    cache.set("k", 1)
    yield
    return sum(cache.get("k") for _ in range(size))


@operation(10)
def dj_cache_set_many(size: int) -> Steps:
    cache.clear()
    yield
    return cache.set_many({f"k{i}": i for i in range(size)})


@operation(5)
def dj_cache_incr(size: int) -> Steps:
    cache.set("k", 1)
    yield
    return [cache.incr("k") for _ in range(size)]


@operation(3)
def dj_auth(size: int) -> Steps:
    group, _ = Group.objects.get_or_create(name="g")
    group.permissions.set(Permission.objects.all())
    yield
    for _ in range(size):
        user = User.objects.create_user(uuid4().hex, password="p")
        user.groups.add(group)
        assert user.has_perm("shop.add_book")


@operation(2)
def dj_delete_user(size: int) -> Steps:
    users = User.objects.bulk_create(User(username=uuid4().hex) for _ in range(size))
    yield
    return [user.delete() for user in users]


@operation(200)
def dj_admin_list(size: int) -> Steps:
    fill(size)
    client = _admin_client()
    yield
    assert client.get("/admin/shop/book/?q=b1").status_code == 200


@operation(5)
def dj_admin_inline(size: int) -> Steps:
    books = fill(size, authors=1)
    client = _admin_client()
    form = {"name": "z", "n": 1, "book_set-TOTAL_FORMS": size, "book_set-INITIAL_FORMS": size}
    for i, book in enumerate(books):
        form |= {f"book_set-{i}-id": book.pk, f"book_set-{i}-title": "new", f"book_set-{i}-n": 3}
    yield
    response = client.post(f"/admin/shop/author/{books[0].author_id}/change/", form)
    assert response.status_code == 302
