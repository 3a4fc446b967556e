"""The command `tune` as a step of a scenario: "tune --sync naive --sync-ms 4"."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, Self, override

from cluster.common.exits import UsageError
from cluster.common.text.command_line import Command, Syntax
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.knobs.table import KNOBS, Changes, check_knobs, read_changes

_NAMES: Final = {knob.flag: knob.name for knob in KNOBS.values()}
_SYNTAX: Final = Syntax(
    "tune", _NAMES, ("--unsafe", "--restart"), continues=lambda flag, _text, _word: bool(flag)
)
"""`tune` has no arguments, so every word up to the next option belongs to a value."""


@dataclass(frozen=True, slots=True)
class Tune(Command):
    """The arguments of `LocalCluster.tune`."""

    changes: Changes = field(hash=False)
    unsafe: bool = False
    restart: bool = False

    @classmethod
    def confirmed(cls, changes: Changes) -> Self:
        """Return the command for a change, with `--unsafe` and `--restart` set if the change needs them."""
        unsafe = any(KNOBS[name].warning(value) for name, value in changes.items())
        return cls(changes, unsafe, any(KNOBS[name].needs_restart for name in changes))

    @classmethod
    def read(cls, words: Sequence[str]) -> Self:
        """Read the words after `tune`. Raises `UsageError`."""
        arguments, values, switches = _SYNTAX.read(words)
        if arguments or not values:
            raise UsageError("tune needs knobs as options, as in: tune --sync naive --sync-ms 4")
        changes = read_changes({_NAMES[flag]: text for flag, text in values.items()})
        for name, new in changes.items():
            if (warning := KNOBS[name].warning(new)) and "--unsafe" not in switches:
                raise UsageError(f"{warning}; confirm it with --unsafe")
        return cls(changes, "--unsafe" in switches, "--restart" in switches)

    @property
    @override
    def words(self) -> list[str]:
        """The command as a list of words, which `read` accepts after the first."""
        words = ["tune"]
        for name, value in self.changes.items():
            shown = KNOBS[name].show(value)
            # A number and its unit must be one word: "4 ms" becomes "4ms".
            words += [KNOBS[name].flag, shown if isinstance(value, str) else shown.replace(" ", "")]
        if self.unsafe:
            words.append("--unsafe")
        if self.restart:
            words.append("--restart")
        return words

    def check_fits(self, kind: NodeKind) -> None:
        """Raise `UnsupportedFaultError` if a kind of node lacks one of the knobs."""
        check_knobs(self.changes, kind)
