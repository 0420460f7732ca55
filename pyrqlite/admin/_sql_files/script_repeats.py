"""Keep the many similar statements of a dump in little memory.

As objects, short INSERTs need several times their size. Compressed, they need a fraction of it.
"""

import pickle
import zlib
from collections.abc import Iterator

from pyrqlite.admin._sql_files.script_reader import Command

_BLOCK_BYTES = 1 << 17


class Repeats:
    """Consecutive commands, each with the number of its statement and the offset of its rows.

    Attributes:
        numbers: The distinct statement numbers, in order.
        count: The number of commands.
        size: The length of their texts.
    """

    def __init__(self) -> None:
        self.numbers: dict[int, None] = {}
        self.count = 0
        self.size = 0
        self._blocks: list[bytes] = []
        self._pending: list[tuple[str, int, bytes, int, int]] = []
        self._compressed_size = 0

    def append(self, command: Command, number: int, rows_at: int) -> None:
        """Add a command. Call `flush` after the last one."""
        self.numbers[number] = None
        self.count += 1
        self.size += len(command.text)
        self._pending.append((*command, number, rows_at))
        if self.size - self._compressed_size >= _BLOCK_BYTES:
            self.flush()

    def flush(self) -> None:
        """Compress the commands that were added."""
        self._blocks.append(zlib.compress(pickle.dumps(self._pending), level=1))
        self._pending = []
        self._compressed_size = self.size

    def __iter__(self) -> Iterator[tuple[Command, int, int]]:
        for block in self._blocks:
            for source, line, text, number, rows_at in pickle.loads(zlib.decompress(block)):
                yield Command(source, line, text), number, rows_at
