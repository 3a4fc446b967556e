"""Keeps the recordings of a presented lesson, whose clusters are removed."""

import sqlite3
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.common.files.paths import default_data_dir
from cluster.emulator.recording.schema import RECORDING_DIRECTORY, RECORDING_FILE, open_to_read

PRESENTATIONS_MAX: Final = 30
"""Two whole tracks. A cluster records about 1 MB per minute, and 64 MiB at most."""
_LIST: Final = ".kept"
"""Has the name of its directory, and then those of the recordings."""


class Presentation:
    """The recordings of one presentation: a file for each of its clusters, in a directory that is named after the time."""

    def __init__(self, lesson_name: str) -> None:
        self.files: list[Path] = []
        """The recordings that were copied."""
        self.problems: list[str] = []
        """An error message for each recording that could not be copied."""
        # The data of any cluster is in STATE/clusters/NAME, so the name "x" does not matter.
        base = default_data_dir("x").parent.parent / "presentations"
        self._directory = base / f"{time.strftime('%Y%m%d-%H%M%S')}-{lesson_name}"

    def keep(self, data_dir: Path) -> None:
        """Copy the recording of a cluster that has ended. A failure must not end a class, so it is only noted."""
        path = self._directory / f"{len(self.files) + 1}.db"
        try:
            self._directory.mkdir(parents=True, exist_ok=True)
            if (source := open_to_read(data_dir / RECORDING_DIRECTORY / RECORDING_FILE)) is None:
                return
            # The dashboard still reads the file, so its last frames may be in SQLite's log.
            with closing(source), closing(sqlite3.connect(path)) as copy:
                source.backup(copy)
                copy.execute("PRAGMA journal_mode = DELETE")  # one file, which can be handed out
        except (OSError, sqlite3.Error, CommandError) as error:
            self.problems.append(f"cannot keep the recording as {path}: {error}")
            return
        self.files.append(path)
        with suppress(OSError):
            # `_make_room` may later remove only the files in this list.
            names = [self._directory.name, *(file.name for file in self.files)]
            (self._directory / _LIST).write_text("\n".join(names), "utf-8")
            self._make_room()

    def _make_room(self) -> None:
        """Remove all but the newest `PRESENTATIONS_MAX` presentations, whose names sort by time.

        Files that the teacher has added, copied, renamed or linked stay.
        """
        presentations = []
        for listing in sorted(self._directory.parent.glob(f"*/{_LIST}")):
            directory = listing.parent
            if directory.is_symlink():
                continue
            original_name, *recordings = listing.read_text("utf-8", "replace").split("\n")
            if original_name == directory.name:  # otherwise it was copied or renamed
                presentations.append((directory, recordings))
        for directory, recordings in presentations[:-PRESENTATIONS_MAX]:
            if directory == self._directory:
                continue
            for file in list(directory.iterdir()):
                if file.name in recordings or file.name == _LIST:
                    file.unlink()
            with suppress(OSError):  # the directory has other files
                directory.rmdir()
