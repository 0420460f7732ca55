"""A Sphinx extension that links the types in the API reference and keeps the build working offline."""

import logging
import re
from pkgutil import resolve_name
from typing import Any

from sphinx.addnodes import desc_signature
from sphinx.application import Sphinx

_OWN_PACKAGES = (
    "pyrqlite.",
    "rqlite_embedded.",
    "sqlalchemy_rqlite.",
    "django_rqlite.",
)
# Applications get these objects from a connection or a function, so their constructors are private.
_PRIVATE_CONSTRUCTOR = re.compile(
    r".*\.(Async)?(Cursor|Stream|Feed|ReplicaStatus|Admin|Handler)"
)
# Annotations name the module that defines a class, but inventories list its public location.
_DEFINING_MODULE = re.compile(
    r"^(django\.db|pathlib|sqlalchemy\.(?:engine|orm|ext\.asyncio))\.[a-z_]+\."
)
# An annotation that uses an import under TYPE_CHECKING reaches Sphinx with unqualified names.
_STANDARD_NAMES = {
    name: f"{module}.{name}"
    for module, names in {
        "collections.abc": "AsyncIterator Awaitable Callable Iterable Iterator Mapping Sequence",
        "contextlib": "AbstractAsyncContextManager AbstractContextManager",
        "sqlalchemy.ext.asyncio": "async_sessionmaker",
        "sqlalchemy.orm": "scoped_session sessionmaker",
        "string.templatelib": "Template",
        "typing": "Any Literal Self Unpack",
    }.items()
    for name in names.split()
}


def _resolve_type(app: Sphinx, env: Any, node: Any, content: Any) -> Any:
    """Resolve our own types by short name, and normalize other names for intersphinx."""
    if node.get("refdomain") != "py":
        return None
    target = node["reftarget"]
    if target in _STANDARD_NAMES or (
        "." in target and not target.startswith(_OWN_PACKAGES)
    ):
        node["reftarget"] = _STANDARD_NAMES.get(target) or _DEFINING_MODULE.sub(
            r"\1.", target
        )
        return None
    name = target.rpartition(".")[2]
    domain = env.get_domain("py")
    for candidate in (name, f"pyrqlite.{name}"):
        if candidate in domain.objects:
            return domain.resolve_xref(
                env,
                node.get("refdoc", "api"),
                app.builder,
                "obj",
                candidate,
                node,
                content,
            )
    return None


def _clean_signature(
    _app: Sphinx,
    _kind: str,
    name: str,
    _obj: object,
    _options: object,
    signature: str | None,
    returns: str | None,
) -> tuple[str | None, str | None]:
    """Hide private constructors, and defaults such as `<factory>` that Sphinx cannot parse."""
    if _PRIVATE_CONSTRUCTOR.fullmatch(name):
        return "", None
    return signature and re.sub(r"<(?:[^<>]|<[^<>]*>)*>", "...", signature), returns


def _keep_summary(
    _app: Sphinx,
    kind: str,
    _name: str,
    _obj: object,
    _options: object,
    lines: list[str],
) -> None:
    """Stop napoleon from reading the words before a colon as an attribute's type."""
    if kind in ("attribute", "data", "property") and lines and ":" in lines[0]:
        lines[:0] = ["..", ""]  # an empty reStructuredText comment


def _is_standard_name(_app: Sphinx, _domain: object, node: Any) -> bool | None:
    """Suppress the warning for a qualified name, because `nitpick_ignore_regex` sees the original."""
    return node["reftarget"] in _STANDARD_NAMES.values() or None


def _locate_inherited_methods(_app: Sphinx, doctree: Any) -> None:
    """Point viewcode at the base class that defines an inherited method."""
    for node in doctree.findall(desc_signature):
        if node.parent["objtype"] == "method":
            method = resolve_name(f"{node['module']}.{node['fullname']}")
            if method.__qualname__ != node["fullname"]:
                node["module"] = method.__module__
                node["fullname"] = method.__qualname__


def _allow_offline(record: logging.LogRecord) -> bool:
    """Log an unreachable inventory as information. `suppress_warnings` cannot select this warning."""
    if "failed to reach any of the inventories" in str(record.msg):
        record.levelno = logging.INFO
    return True


def setup(app: Sphinx) -> None:
    """Register the handlers ahead of napoleon, viewcode and intersphinx, which have priority 500."""
    app.connect("missing-reference", _resolve_type, priority=400)
    app.connect("warn-missing-reference", _is_standard_name)
    app.connect("doctree-read", _locate_inherited_methods, priority=400)
    app.connect("autodoc-process-docstring", _keep_summary, priority=400)
    app.connect("autodoc-process-signature", _clean_signature)
    logging.getLogger("sphinx.sphinx.ext.intersphinx").addFilter(_allow_offline)
