"""The entry point of the `pyrqlite` command, and of `python -m pyrqlite`."""

import sys


def main() -> int:
    """Run the command, and import only the driver's modules that it uses."""
    # Other packages may rely on their imports' side effects. So does `run`, which forks.
    if sys.version_info >= (3, 15) and sys.argv[1:2] != ["run"]:
        sys.set_lazy_imports_filter(lambda importer, *_: str(importer).startswith("pyrqlite."))
        sys.set_lazy_imports("all")

    from pyrqlite import _cli

    return _cli.main()


if __name__ == "__main__":
    sys.exit(main())
