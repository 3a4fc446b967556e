"""The options of the verbs in `cluster.actions`: their flags, types and limits.

The command line, scenario files and Python read them with `Option.read`, and the supervisor checks them with it.
"""

from __future__ import annotations

import re
import reprlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Literal

from cluster.exits import CommandError, Exit
from node.faults import NUMBERS, WORDS
from node.raft.messages import MESSAGE_TYPES

_UNITS: Final = {"ms": 1, "s": 1_000, "": 1_000, "m": 60_000, "h": 3_600_000}
_DURATION: Final = re.compile(r"([0-9]{1,12}(?:\.[0-9]+)?)(ms|s|m|h|)")
_MESSAGES: Final = tuple(kind.__name__ for kind in MESSAGE_TYPES.values())

Options = Mapping[str, int | str]
"""Values by the names in `OPTIONS`. Times are ms."""


@dataclass(frozen=True, slots=True)
class Option:
    """One option. Without dashes in its `flag`, it is an argument that follows the selector."""

    flag: str
    kind: Literal["TIME", "N", "WORD", "WORDS", "SELECTOR"]
    help: str
    limits: tuple[int, int] = (0, 0)
    words: tuple[str, ...] = ()

    def read(self, value: object) -> int | str:
        """Return the value for a person's text or a program's number. Raises `CommandError` (usage)."""
        if self.kind in ("TIME", "N"):
            return self._number(value)
        if isinstance(value, str):
            given = value.split(",") if self.kind == "WORDS" else [value]
            if self.kind == "SELECTOR" or set(given) <= set(self.words):
                return value
        raise self._refusal(value, f"not valid; valid are: {', '.join(self.words) or 'selectors'}")

    def show(self, value: int | str) -> str:
        """Return a value as a person writes it."""
        if self.kind != "TIME":
            return str(value)
        return f"{value}ms" if int(value) < 1_000 else f"{int(value) / 1_000:g}s"

    def _number(self, value: object) -> int:
        number = value
        if isinstance(value, str) and self.kind == "TIME":
            match = _DURATION.fullmatch(value.strip())
            if match is None:
                raise self._refusal(value, "no time; write it as 500ms, 2s or 1m")
            number = round(float(match[1]) * _UNITS[match[2]])
        elif isinstance(value, str) and re.fullmatch(r"[0-9]{1,20}%?", value):
            number = int(value.rstrip("%"))
        low, high = self.limits
        if type(number) is not int or not low <= number <= high:
            what = "time" if self.kind == "TIME" else "whole number"
            raise self._refusal(value, f"not a {what} from {self.show(low)} to {self.show(high)}")
        return number

    def _refusal(self, value: object, what: str) -> CommandError:
        return CommandError(Exit.USAGE, f"{self.flag}: {reprlib.repr(value)} is {what}")


OPTIONS: Final[Mapping[str, Option]] = {
    "for_ms": Option("--for", "TIME", "The fault ends by itself after this time.", NUMBERS["for_ms"]),
    "delay_ms": Option("--by", "TIME", "How long the delay or the jump is.", NUMBERS["delay_ms"]),
    "every_ms": Option("--every", "TIME", "Time between two changes.", (10, 60_000)),
    "odds": Option("--odds", "N", "Percent of the operations or messages that it affects.", NUMBERS["odds"]),
    "peer": Option("--peer", "SELECTOR", "Only the links with these nodes. [all]"),
    "messages": Option("--messages", "WORDS", "Only these types of messages, by commas.", words=_MESSAGES),
    "rate": Option("--rate", "N", "Bytes per second of each link.", (1, 1 << 40)),
    "speed": Option("--speed", "N", "Percent of the true speed; 0 stops the clock.", (0, 10_000)),
    "share": Option("--share", "N", "Percent of the time in which the process may run.", (1, 95)),
    "count": Option("--count", "N", "Nodes that join and leave in each round.", (1, 7)),
    "on": Option("--on", "WORD", "The disk operation that it affects. [sync]", words=WORDS["on"]),
    "times": Option("--times", "N", "How many operations it affects at most; 0: no limit. [0; fail, short, at: 1 without --for]", NUMBERS["times"]),
    "quota": Option("--bytes", "N", "Bytes that can still be written before the disk is full. [0]", NUMBERS["quota"]),
    "segment": Option("--segment", "N", "Number of the log segment. [the newest]", NUMBERS["segment"]),
    "offset": Option("--offset", "N", "Byte in the segment. [random]", NUMBERS["offset"]),
    "bit": Option("--bit", "N", "Bit in the byte, 0 to 7. [random]", NUMBERS["bit"]),
    "logs": Option("--logs", "WORD", "If the change would stop a distributed log: protect refuses it, and stop lets it happen. [protect]", words=("protect", "stop")),
    "point": Option("POINT", "WORD", "A point of the write path.", words=WORDS["point"]),
    "effect": Option("ACTION", "WORD", "What happens there.", words=WORDS["effect"]),
}  # fmt: skip
