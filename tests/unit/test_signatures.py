"""`inspect.signature` works on the public API. It fails if an annotation names a missing import."""

import importlib
import inspect
import pkgutil
import subprocess
import sys

PACKAGES = ("pyrqlite", "rqlite_embedded", "sqlalchemy_rqlite", "django_rqlite")


def public_modules(name):
    try:
        module = importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name.startswith(PACKAGES):
            raise
        return  # it integrates a library that is not installed

    yield module
    for child in pkgutil.iter_modules(getattr(module, "__path__", ())):
        if not child.name.startswith("_"):
            yield from public_modules(f"{name}.{child.name}")


def is_ours(value):
    return (getattr(value, "__module__", None) or "").startswith(PACKAGES)


def public_callables(module):
    """Yield the module's functions and classes, and the methods that those define or inherit."""
    for name in {*dir(module), *getattr(module, "__all__", ())}:
        value = None if name.startswith("_") else getattr(module, name)
        if inspect.isfunction(value) and is_ours(value):
            yield name, value
        elif inspect.isclass(value) and is_ours(value):
            if inspect.isfunction(value.__init__) or inspect.isfunction(value.__new__):
                yield name, value
            for member_name, member in inspect.getmembers_static(value):
                for attribute in ("fget", "func", "__func__"):  # properties and class methods
                    member = getattr(member, attribute, member)
                is_private = member_name.startswith("_") and not member_name.endswith("__")
                if inspect.isfunction(member) and is_ours(member) and not is_private:
                    yield f"{name}.{member_name}", member


def check_signatures():
    import django
    from django.conf import settings

    settings.configure()
    django.setup()

    for package in PACKAGES:
        for module in public_modules(package):
            for name, value in public_callables(module):
                try:
                    inspect.signature(value)
                except NameError as error:
                    print(f"{module.__name__}.{name}: {error}", file=sys.stderr)
                else:
                    print(f"{module.__name__}.{name}")


def test_every_public_signature_can_be_read():
    # Some modules need Django's settings, or change SQLAlchemy when they are imported.
    done = subprocess.run([sys.executable, "-P", __file__], capture_output=True, text=True)

    assert (done.returncode, done.stderr) == (0, "")
    assert {
        "pyrqlite.connect",
        "pyrqlite.aio.AsyncConnection.commit",
        "rqlite_embedded.EmbeddedServer",
        "sqlalchemy_rqlite.sync.dialect.connect",
        "django_rqlite.base.DatabaseWrapper.get_new_connection",
    } <= set(done.stdout.split())


if __name__ == "__main__":
    check_signatures()
