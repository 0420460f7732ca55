"""What the default options cost in production.

Each module without an underscore is one row of the table. It has a function

    def measure(binary: Path, directory: Path) -> dict[str, float | str]

that gets rqlited and an empty folder, starts the servers that it needs, and returns its figures by names that end
with the unit. It runs in a new process for each tree, so it may use only what both trees have.
"""
