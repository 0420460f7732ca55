"""The process that measures one row with one tree. Arguments: the row, rqlited, and the file for the figures."""

import json
import sys
import tempfile
from importlib import import_module
from pathlib import Path

if __name__ == "__main__":
    row, binary, output = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory:
        module = import_module(f"benchmarks.production.{row}")
        Path(output).write_text(json.dumps(module.measure(Path(binary), Path(directory))))
