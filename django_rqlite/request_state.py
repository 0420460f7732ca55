"""Restore an HTTP request to its original state before a view is retried."""

import copy
import os
from collections.abc import Iterable
from tempfile import SpooledTemporaryFile
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends import cached_db, db, signed_cookies
from django.contrib.sessions.backends.base import SessionBase
from django.core.files.uploadedfile import TemporaryUploadedFile, UploadedFile
from django.db.models import Model
from django.http import HttpRequest
from django.utils.datastructures import MultiValueDict
from django.utils.functional import SimpleLazyObject, empty
from django.views import View

# The attributes in which Django's middleware caches `request.user` and `request.auser`.
_USER_CACHES = ("_cached_user", "_acached_user")
_PERMISSION_CACHES = ("_perm_cache", "_user_perm_cache", "_group_perm_cache")


class RequestState:
    """A snapshot of a view's request, taken before the first attempt.

    It covers every request and class-based view found in `arguments`.
    """

    def __init__(self, arguments: Iterable[object]) -> None:
        holders = _holders(arguments)
        self._requests = [holder for holder in holders if isinstance(holder, HttpRequest)]

        # Each stream is paired with its position.
        self._bodies: list[tuple[Any, int]] = []
        self._files: list[tuple[UploadedFile, int]] = []
        self._has_saved_session = False

        for request in self._requests:
            if body := _recorded_body(request):
                self._bodies.append((body, body.tell()))
            for file in _files(request):
                self._files.append((file, file.tell()))

            messages = getattr(request, "_messages", None)
            if hasattr(messages, "__dict__"):
                holders += [messages, *getattr(messages, "storages", ())]

            session = getattr(request, "session", None)
            if isinstance(session, SessionBase):
                holders.append(session)
                if not _is_rolled_back(session):
                    self._record_saves(session)

        self._attributes = [_Attributes(holder) for holder in holders]

    def _record_saves(self, session: SessionBase) -> None:
        save = session.save

        def record_and_save(*args: Any, **kwargs: Any) -> Any:
            self._has_saved_session = True
            return save(*args, **kwargs)

        session.save = record_and_save

    def obstacle(self) -> str | None:
        """Return the reason the request cannot be restored, or None if it can."""
        if any(_is_used_up(file) for file, _ in self._files):
            return "it has closed or moved an uploaded file"
        if self._has_saved_session:
            return "it has saved a session outside of the database"
        return None

    def restore(self) -> None:
        """Undo the previous attempt's changes to the request.

        Call this inside the new transaction, so that reloaded objects are validated at commit.
        """
        original_files = [file for file, _ in self._files]
        for request in self._requests:
            for file in _files(request):
                if not any(file is original for original in original_files):
                    file.close()  # the next attempt parses the body again

        for attributes in self._attributes:
            attributes.restore()

        for body, position in (*self._bodies, *self._files):
            body.seek(position)


def _holders(arguments: Iterable[object]) -> list[Any]:
    """Return the requests, class-based views and Django REST framework requests in `arguments`."""
    holders: dict[int, Any] = {}
    for value in arguments:
        # Not isinstance, which would evaluate a lazy object.
        if issubclass(type(value), View):
            holders[id(value)] = value
            value = getattr(value, "request", None)

        inner = getattr(value, "__dict__", {}).get("_request")
        if isinstance(inner, HttpRequest):
            holders[id(inner)] = inner
        if issubclass(type(value), HttpRequest) or isinstance(inner, HttpRequest):
            holders[id(value)] = value

    return list(holders.values())


def _is_rolled_back(session: SessionBase) -> bool:
    """Return whether a rollback undoes `session.save()`.

    A session that is stored in a cache or a file stays saved.
    """
    if isinstance(session, cached_db.SessionStore):
        return False
    return isinstance(session, (db.SessionStore, signed_cookies.SessionStore))


def _files(request: HttpRequest) -> list[UploadedFile]:
    """Return the open uploaded files, without triggering parsing of the body."""
    parsed = vars(request).get("_files") or MultiValueDict()
    open_files: list[UploadedFile] = []
    for _, files in parsed.lists():
        open_files += [file for file in files if not file.closed]
    return open_files


def _is_used_up(file: UploadedFile) -> bool:
    if file.closed:
        return True
    if isinstance(file, TemporaryUploadedFile):
        return not os.path.exists(file.temporary_file_path())
    return False


class _Attributes:
    """A snapshot of an object's attributes, including the contents of dicts and lists."""

    def __init__(self, holder: object) -> None:
        self._holder = holder
        self._values = dict(vars(holder))
        self._saved = {name: _saved(value) for name, value in self._values.items()}

        if isinstance(holder, SessionBase):
            # If middleware has modified the session, keep a copy of its data to restore before a
            # retry. An unmodified session is simply reloaded.
            self._values.pop("_session_cache", None)
            self._saved.pop("_session_cache", None)
            self._session = copy.deepcopy(holder._session) if holder.modified else None

        # Model instances that lazy attributes returned during earlier attempts.
        self._used_instances: list[Model] = []

    def restore(self) -> None:
        attributes = vars(self._holder)
        for value in (*attributes.values(), *self._values.values()):
            used = _evaluated(value)
            if isinstance(used, Model):
                self._used_instances.append(used)

        attributes.clear()
        for name, value in self._values.items():
            if name not in _USER_CACHES:
                attributes[name] = self._restored(value, self._saved[name])

        if isinstance(self._holder, SessionBase) and self._session is not None:
            attributes["_session_cache"] = copy.deepcopy(self._session)

    def _restored(self, value: Any, saved: Any) -> Any:
        if isinstance(value, SimpleLazyObject):
            return SimpleLazyObject(lambda: self._reevaluate(value))
        if isinstance(value, Model):
            return _reloaded(saved)

        # Restore in place, because these objects are shared. For example, META is the WSGI environ.
        if isinstance(value, dict) and saved is not None:
            dict.clear(value)
            dict.update(value, _saved_items(value, saved))
        elif isinstance(value, list):
            value[:] = saved
        return value

    def _reevaluate(self, lazy: SimpleLazyObject) -> Any:
        value = lazy._setupfunc()

        # Middleware may keep its own cache and return the same model instance as in an earlier
        # attempt. That attempt may have modified the instance, so reload it.
        if any(_evaluated(value) is instance for instance in self._used_instances):
            return _reloaded(_evaluated(value))
        return value


def _saved(value: Any) -> Any:
    if isinstance(value, SimpleLazyObject):
        return None
    if type(value) is dict or isinstance(value, MultiValueDict):
        return _saved_items(value, value)
    if isinstance(value, (Model, list)):
        return copy.copy(value)
    return None


def _saved_items(original: dict[Any, Any], items: dict[Any, Any]) -> dict[Any, Any]:
    if isinstance(original, MultiValueDict):
        return {key: list(values) for key, values in dict.items(items)}
    return dict(dict.items(items))


def _evaluated(value: Any) -> Any:
    """Unwrap a lazy object, or return None if it has not been evaluated."""
    while isinstance(value, SimpleLazyObject):
        value = value._wrapped
    return None if value is empty else value


def _reloaded(instance: Model) -> Model:
    """Return a copy of a model instance, refreshed from the database.

    The copy has no cached related objects or permissions.
    """
    fresh = copy.copy(instance)
    if not fresh._state.adding:
        fresh.refresh_from_db()
        fresh._state.fields_cache.clear()

    for name in _PERMISSION_CACHES:
        vars(fresh).pop(name, None)
    return fresh


def _recorded_body(request: HttpRequest) -> Any:
    """Make the request's body stream rewindable, and return the new stream.

    Return None if the request has no open stream.
    """
    stream = vars(request).get("_stream")
    if stream is None or getattr(stream, "closed", False):
        return None

    if hasattr(stream, "seekable") and stream.seekable():
        request._stream = _NonClosingStream(stream)
    else:
        request._stream = _RecordedStream(stream)
    return request._stream


class _NonClosingStream:
    """Wraps a seekable stream so that Django cannot close it. The web server closes it later."""

    def __init__(self, stream: Any) -> None:
        self.read = stream.read
        self.readline = stream.readline
        self.seek = stream.seek
        self.tell = stream.tell
        self.seekable = stream.seekable

    def close(self) -> None:
        """Do nothing, because the next attempt must be able to read the stream."""


class _RecordedStream:
    """Buffers the data read from a non-seekable stream so that it can be read again."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream
        self._record = SpooledTemporaryFile(settings.FILE_UPLOAD_MAX_MEMORY_SIZE)  # noqa: SIM115
        self.seek = self._record.seek
        self.tell = self._record.tell

    def seekable(self) -> bool:
        """Return False, so that Django 6.1 does not seek to the end to measure the body."""
        return False

    def read(self, size: int | None = -1, /) -> bytes:
        buffered = self._record.read(-1 if size is None else size)
        return self._read_rest(buffered, size, "read")

    def readline(self, size: int | None = -1, /) -> bytes:
        line = self._record.readline(-1 if size is None else size)
        if line.endswith(b"\n"):
            return line
        return self._read_rest(line, size, "readline")

    def _read_rest(self, buffered: bytes, size: int | None, method: str) -> bytes:
        if len(buffered) == size:
            return buffered

        read = getattr(self._stream, method)
        if size is None or size < 0:
            rest: bytes = read()
        else:
            rest = read(size - len(buffered))

        self._record.write(rest)
        return buffered + rest

    def close(self) -> None:
        """Do nothing, because the next attempt must be able to read the stream."""

    def __del__(self) -> None:
        self._record.close()
