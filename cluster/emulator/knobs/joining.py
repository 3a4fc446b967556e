"""The command `node add`, which scenarios, recordings and the dashboard parse and print."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self, override

from cluster.common.exits import UsageError
from cluster.common.text.command_line import Command, Syntax

_SYNTAX: Final = Syntax("node add", ("--region",), ("--learner",))


@dataclass(frozen=True, slots=True)
class Joining(Command):
    """A request to add nodes. Without a `region`, `cluster.emulator.knobs.placement.places_of_new` chooses one."""

    nodes: int = 1
    learner: bool = False
    region: str = ""

    @classmethod
    def read(cls, words: Sequence[str]) -> Self:
        """Read the words after `node add`. Raises `UsageError`."""
        arguments, values, switches = _SYNTAX.read(words)
        count = " ".join(arguments) if arguments else "1"
        if not count.isdecimal() or len(count) > 2 or not int(count):  # only 1 to 99 is valid
            raise UsageError(f"node add: {count!r:.40} is not a number of nodes, as in: node add 2")
        return cls(int(count), "--learner" in switches, values.get("--region", ""))

    @property
    @override
    def words(self) -> list[str]:
        """The command as a list of words, without the values that are defaults."""
        words = ["node", "add"]
        if self.nodes != 1:
            words.append(str(self.nodes))
        if self.learner:
            words.append("--learner")
        if self.region:
            words += ["--region", self.region]
        return words
