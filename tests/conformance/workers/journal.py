"""The files through which a test and the application's processes communicate."""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Journal:
    """An append-only list of events for each job. Any process may record an event."""

    folder: Path

    def record(self, job: str, event: str, detail: object = "") -> None:
        with (self.folder / f"{job}.{event}").open("a") as file:
            file.write(f"{detail}\n")

    def read(self, job: str, event: str) -> list[str]:
        """Return the detail of each occurrence of an event."""
        file = self.folder / f"{job}.{event}"
        text = file.read_text() if file.exists() else ""
        return text.split("\n")[:-1]  # the last line is empty or incomplete
