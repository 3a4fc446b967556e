"""What earlier releases of the screen offered, as thin aliases."""

from __future__ import annotations

from functools import wraps
from pathlib import Path
from typing import Any, Final

from cluster.kinds.program import KIND
from cluster.local import LocalCluster
from cluster.system.exits import CommandError
from dashboard.screen.guests import key_refusal

RATE_MAX: Final = 5_000


class OldLoadVerbs:
    """Members of `LiveWriter`, which had a load of its own. These verbs now steer the cluster's."""

    _run_dir: Path
    load = ""
    """The rate or the error of `start_load` in words; empty after `stop_load`."""

    def start_load(self, rate: float) -> None:
        """Begin to write `rate` keys per second."""
        self.load = f"load: {self._tune(load=True, rate=rate) or f'{rate:,g} writes/s'}"

    def stop_load(self) -> None:
        """End the load that `start_load` has begun."""
        if self.load:
            self._tune(load=False)
            self.load = ""

    def _tune(self, **changes: Any) -> CommandError | None:
        try:
            with LocalCluster(self._run_dir) as cluster:
                cluster.tune(**changes)
        except CommandError as error:
            return error
        return None


def with_load_verbs(cls: Any) -> None:
    """Give `LiveWriter` the members of `OldLoadVerbs`. Its `close` also ends their load."""
    for name in ("load", "start_load", "stop_load", "_tune"):
        setattr(cls, name, vars(OldLoadVerbs)[name])
    close = cls.close

    @wraps(close)
    def close_with_load(writer: Any) -> None:
        writer.stop_load()
        close(writer)

    cls.close = close_with_load


REFUSED: Final = {
    command: why
    for command in ("write", "load", "toggle load", "keys", "dlog", "sql")
    if (why := key_refusal(KIND, command))
}
"""Why the command of a key cannot work with a user's program."""
