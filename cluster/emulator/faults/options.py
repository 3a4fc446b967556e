"""The options of the verbs in `cluster.emulator.faults.table`: their flags, types and limits.

The command line, scenario files and Python read them with `Option.read`, and the supervisor checks them with it.
"""

import re
import reprlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from cluster.common.exits import CommandError, Exit
from cluster.common.files.copies import COPIES_MAX
from cluster.common.text.suggestions import as_choice, did_you_mean
from cluster.emulator.faults.apis import ERRORS, REQUESTS
from node.faults.fields import NUMBERS, WORDS
from node.wire.messages import MESSAGE_TYPES
from wal.common.quantities import Unit, decimal_text, read_quantity, read_whole

_MESSAGES: Final = tuple(kind.__name__ for kind in MESSAGE_TYPES.values())
DIRECTIONS: Final = "requests", "replies"
"""The bytes that a client sends, and those that it receives."""
EVENTS: Final = (
    "kill",
    "isolate",
    "reset",
    "cut",
    "expire-lease",
    "expire-token",
    "compact",
    "rebalance",
    "evict",
    "move-leader",
    "move-coordinator",
    "expire-transaction",
)
"""The verbs that `client before` can run."""
_GUEST_TYPE: Final = re.compile(r"type:\S{1,64}")

Options = Mapping[str, int | str]
"""Values by the names in `OPTIONS`. Times are ms."""


@dataclass(frozen=True, slots=True)
class Option:
    """One option of a verb. If its `flag` has no dashes, it is a positional argument that follows the selector.

    A *selector* names nodes, as "leader" or "n1,n2" do. `limits` are the lowest and highest number, or length of a
    text. `words` are the valid choices of the kinds WORD and WORDS.
    """

    flag: str
    kind: Literal["TIME", "N", "WORD", "WORDS", "SELECTOR", "TEXT", "FLAG"]
    help: str
    limits: tuple[int, int] = (0, 0)
    words: tuple[str, ...] = ()
    unit: Unit = field(default="count", kw_only=True)
    """What a bare number of the kind "N" means. A bare time is seconds."""

    def read(self, value: object) -> int | str:
        """Parse and validate a value, given as text or as a number. Raises `CommandError` with the usage exit code.

        A flag becomes 0 or 1, and a time becomes ms.
        """
        if self.kind == "FLAG":
            word = str(value).lower()
            if word not in ("true", "false", "1", "0"):
                raise self._refusal(value, "neither true nor false")
            return int(word in ("true", "1"))
        if self.kind in ("TIME", "N"):
            return self._number(value)
        if self.kind == "TEXT":
            _, length_max = self.limits
            if isinstance(value, str) and 0 < len(value) <= length_max and value.isprintable():
                return value
            raise self._refusal(value, f"not a string of 1 to {length_max} printable characters")
        return self._choice(value)

    def _choice(self, value: object) -> str:
        """Validate one word, or a comma-separated list for WORDS, and return it spelt as in `words`.

        A selector passes unchecked, because only a cluster can resolve it. Raises `CommandError`.
        """
        if isinstance(value, str):
            typed = value.split(",") if self.kind == "WORDS" else [value]
            given = [as_choice(word, self.words) for word in typed]
            wrong = [word for word in given if word not in self.words]
            if self.words is _MESSAGES:  # a user's program names its own types of messages
                wrong = [word for word in wrong if not _GUEST_TYPE.fullmatch(word)]
            if self.kind == "SELECTOR" or not wrong:
                return ",".join(given)
            value = wrong[0]  # the error names the first invalid word
        valid = ", ".join(self.words) or "selectors"
        raise self._refusal(
            value, f"not valid{did_you_mean(str(value), self.words)}; choose from: {valid}"
        )

    def show(self, value: int | str) -> str:
        """Return a value as a person writes it: a time, which is in ms, gets its unit."""
        if self.kind != "TIME":
            return str(value)
        return f"{value}ms" if int(value) < 1_000 else f"{decimal_text(int(value) / 1_000)}s"

    def _number(self, value: object) -> int:
        """Return an integer within the option's limits; a time is in ms. Raises `CommandError`."""
        number = value
        try:
            if isinstance(value, str) and self.kind == "TIME":
                number = round(read_quantity(value, "s") * 1_000)
            elif isinstance(value, str):
                number = read_whole(value.removesuffix("%"), self.unit)
        except ValueError as error:
            raise CommandError(Exit.USAGE, f"{self.flag}: {error}") from None
        low, high = self.limits
        if type(number) is not int or not low <= number <= high:
            what = "a time" if self.kind == "TIME" else "an integer"
            raise self._refusal(value, f"not {what} from {self.show(low)} to {self.show(high)}")
        return number

    def _refusal(self, value: object, what: str) -> CommandError:
        return CommandError(Exit.USAGE, f"{self.flag}: {reprlib.repr(value)} is {what}")


OPTIONS: Final[Mapping[str, Option]] = {
    "for_ms": Option("--for", "TIME", "The fault ends by itself after this time.", NUMBERS["for_ms"]),
    "delay_ms": Option("--by", "TIME", "How long the delay or the jump is.", NUMBERS["delay_ms"]),
    "rolling": Option("--rolling", "FLAG", "One node at a time, the leader last. Each waits until all nodes are ready."),
    "every_ms": Option("--every", "TIME", "Time between two changes.", (10, 60_000)),
    "odds": Option("--odds", "N", "Percent of the operations, messages or requests that it affects.", NUMBERS["odds"], unit="%"),
    "peer": Option("--peer", "SELECTOR", "Only the links with these nodes; in a partition, the second side. [all]"),
    "messages": Option("--messages", "WORDS", "Only these types of messages, separated by commas; with --bin: type:NAME.", words=_MESSAGES),
    "to": Option("--to", "SELECTOR", "Only messages to these nodes. [all]"),
    "how_many": Option("--count", "N", "How many messages, oldest first; 0: all that match.", (0, 1_000_000)),
    "message_id": Option("--id", "N", "Only the message with this number: 17 for n1.17 in `raftdeck messages`.", (1, 1 << 62)),
    "rate": Option("--rate", "N", "Bytes per second of each link or connection.", (1, 1 << 40), unit="bytes/s"),
    "speed": Option("--speed", "N", "Percent of the true speed; 0 stops the clock.", (0, 10_000), unit="%"),
    "share": Option("--share", "N", "Percent of the time in which the process may run.", (1, 95), unit="%"),
    "count": Option("--count", "N", "Nodes that join and leave in each round.", (1, 7)),
    "on": Option("--on", "WORD", "The disk operation that it affects. [sync]", words=WORDS["on"]),
    "times": Option("--times", "N", "How many operations or requests it affects at most; 0: no limit. [0; fail, fail-after, fail-part, short, at, lose-reply: 1 without --for; for clients, also without --odds]", NUMBERS["times"]),
    "quota": Option("--bytes", "N", "Bytes that can still be written before the disk is full. [0]", NUMBERS["quota"], unit="bytes"),
    "writes": Option("--writes", "WORD", "Which writes need space. With growing, a log first uses up its prepared segments; all is a copy-on-write file system. [growing]", words=WORDS["writes"]),
    "segment": Option("--segment", "N", "Number of the log segment. [the newest]", NUMBERS["segment"]),
    "offset": Option("--offset", "N", "Byte in the segment. [random]", NUMBERS["offset"], unit="bytes"),
    "bit": Option("--bit", "N", "Bit in the byte, 0 to 7. [random]", NUMBERS["bit"]),
    "files": Option("--files", "TEXT", "Only the files whose path ends like this pattern, such as '*.wal'. Except in `disk at`, it needs --server or --bin. [the file with the most data; wipe, at: all]", (1, 1_024)),
    "logs": Option("--logs", "WORD", "If the change would stop a distributed log: protect refuses it, and stop lets it happen. [protect]", words=("protect", "stop")),
    "name": Option("NAME", "TEXT", "The name of a table [faults.NAME] of the recipe.", (1, 32)),
    "point": Option("POINT", "WORD", "A point of the write path.", words=WORDS["point"]),
    "effect": Option("ACTION", "WORD", "What happens at that point.", words=(*WORDS["effect"], "powercut")),
    "restart": Option("--restart", "FLAG", "Kill and restart the node first, so that the fault also covers its recovery."),
    "requests": Option("KIND", "WORDS", "The kinds of requests, separated by commas.", words=sum(REQUESTS.values(), ())),
    "event": Option("EVENT", "WORD", "What happens while the request waits.", words=EVENTS),
    "nth": Option("--nth", "N", "Begin with this request among those that fit, and wait up to an hour for it. [1]", (1, 1_000_000)),
    "reset_ms": Option("--reset", "TIME", "Reset the connection so long after the reply was lost. [never]", (0, NUMBERS["for_ms"][1])),
    "lease": Option("--lease", "N", "Let only one lease expire: 1 is the one with the oldest key. [all]", (1, 1_000_000)),
    "quiet_ms": Option("--quiet", "TIME", "Go on when the other clients have been idle for this time.", (1, 60_000)),
    "copy": Option("--copy", "N", "Only this copy of the service. [any]", (1, COPIES_MAX)),
    "applied": Option("--applied", "FLAG", "Send the signal after the request is applied, and before its reply."),
    "brief": Option("--brief", "FLAG", "Skip the wait for a new leader after kill or isolate."),
    "error": Option("--error", "WORD", f"The error that the client gets. [{ERRORS['etcd'][0]}; Kafka: one that fits the request]", words=sum(ERRORS.values(), ())),
    "api": Option("--api", "WORD", "Only the endpoints of this API. [all]", words=tuple(REQUESTS)),
    "only": Option("--only", "WORD", "Only this direction of the connections. With it, cut resets a connection when bytes come in that direction. [both]", words=DIRECTIONS),
    "key": Option("--key", "TEXT", "Only the requests, watches or leases of keys with this prefix. [all]", (1, 1_024)),
    "group": Option("--group", "TEXT", "Only this consumer group. [all]", (1, 1_024)),
    "topic": Option("--topic", "TEXT", "Only the partitions of this topic, or the requests that name it. [all]", (1, 249)),
    "partition": Option("--partition", "N", "Only the partition with this number. [all]", (0, (1 << 31) - 1)),
    "id": Option("--id", "TEXT", "Only the transaction of this transactional id. [all]", (1, 1_024)),
}  # fmt: skip


def message_kinds(given: Options) -> tuple[str, ...]:
    """Return the types of messages that `--messages` names, without the prefix "type:". Empty means all types."""
    words = str(given.get("messages", "")).split(",")
    return tuple(word.removeprefix("type:") for word in words if word)


SELECTING: Final = tuple(name for name, option in OPTIONS.items() if option.kind == "SELECTOR")
"""The options whose values are selectors."""
