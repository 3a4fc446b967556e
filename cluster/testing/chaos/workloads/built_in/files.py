"""The workload files."""

from collections.abc import Hashable
from pathlib import Path
from random import Random
from typing import override

from cluster.emulator.load.workload import read_input, standard_library
from cluster.testing.chaos.workloads.base import Routine
from cluster.testing.chaos.workloads.built_in.register import Register
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.requests import Put
from cluster.testing.chaos.workloads.store import ask, digest
from cluster.testing.check.recorder import HistoryRecorder


class Files(Register):
    """Registers whose values are real files. The history has their digests."""

    requests = "writes and reads of real files"
    apis = ("raftdeck",)

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        source = read_input(Path(options.input)) if options.input else standard_library()
        self._items = source.rounds()

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Write the next file, with its name."""
        value = b"\n".join(next(self._items))
        which = self._skewed(rng)
        return (
            yield from self._write("write", which, digest(value), ask(Put(self._key(which), value)))
        )

    @override
    def _name(self, value: bytes) -> Hashable:
        return digest(value)
