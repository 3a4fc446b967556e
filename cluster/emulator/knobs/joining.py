"""The arguments of `node add`, as scenarios and the dashboard write them."""

from __future__ import annotations

from typing import NamedTuple

from cluster.common.exits import UsageError


class Joining(NamedTuple):
    """New nodes. Without a `region`, `cluster.emulator.knobs.placement.places_of_new` chooses one."""

    nodes: int = 1
    learner: bool = False
    region: str = ""

    @property
    def line(self) -> str:
        """The command that `parse_add` reads."""
        learner = " --learner" if self.learner else ""
        region = f" --region {self.region}" if self.region else ""
        return f"node add {self.nodes}{learner}{region}"


def is_add(line: str) -> bool:
    """Tell whether a command adds nodes."""
    return line.removeprefix("raftdeck ").split()[:2] == ["node", "add"]


def parse_add(line: str) -> Joining:
    """Read a line for which `is_add` holds. Raises `UsageError`."""
    words = iter(line.removeprefix("raftdeck ").replace("=", " ").split()[2:])
    count, learner, region = 0, False, ""
    for word in words:
        if word == "--learner":
            learner = True
        elif word == "--region":
            if (region := next(words, "-")).startswith("-"):
                raise UsageError("node add: --region needs a name, as in: --region asia")
        elif word.startswith("--"):
            raise UsageError(f"node add has no option {word:.40} here; it has: --learner, --region")
        elif count or not word.isdecimal() or len(word) > 2 or not (count := int(word)):
            raise UsageError(f"node add: {word!r:.40} is not a number of nodes, as in: node add 2")
    return Joining(count or 1, learner, region)
