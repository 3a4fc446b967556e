"""The protocol of guests: their names, and one JSON object per line. No I/O.

    {"src": "c1", "dest": "n2", "body": {"type": "echo", "msg_id": 1}}

Guests are called n0 to n(N-1), and raftdeck numbers its nodes from 1 to N. So the guest n0 is raftdeck's last
node, all other names are equal, and no name ever means two nodes.
"""

import re
from itertools import accumulate
from typing import Any, Final, Literal

import msgspec

LINE_BYTES_MAX: Final = 8 << 20
"""The longest line of a guest. It holds a million small numbers."""
DIRECTORY_VARIABLE: Final = "RAFTDECK_NODE_DIR"
WAL: Final = "wal"
RAFTDECK: Final = "raftdeck"
"""The receiver of status messages. Hosts also use it for what they tell the supervisor."""
DEPTH_MAX: Final = 200
"""Arrays and objects within each other. Every process that reads a message must stay below Python's limit."""
_QUOTED_MAX: Final = 120
_STRINGS: Final = re.compile(rb'"[^"\\]*+(?:\\.[^"\\]*+)*+"')
_NO_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))

MistakeKind = Literal[
    "start",
    "init",
    "silent",
    "crash",
    "output",
    "json",
    "envelope",
    "dest",
    "reply",
    "status",
    "flood",
    "unread",
    "line",
]


class MistakeError(Exception):
    """A guest has broken the protocol. The text says how, and what to do."""

    def __init__(self, kind: MistakeKind, text: str) -> None:
        super().__init__("".join(char if char.isprintable() else "?" for char in text))
        self.kind: MistakeKind = kind


class Envelope(msgspec.Struct, forbid_unknown_fields=True):
    """One message. Its body travels as the bytes that its sender wrote."""

    src: str
    dest: str
    body: msgspec.Raw
    id: int | None = None

    def line(self) -> bytes:
        """Return the message as a line, without the newline."""
        return msgspec.json.encode(self)


class Head(msgspec.Struct):
    """The fields of a body that a host reads. Bodies between guests need none of them."""

    type: Any = None
    msg_id: Any = None
    in_reply_to: Any = None

    @property
    def kind(self) -> str:
        """The name under which the message is shown, and by which faults select it."""
        is_name = isinstance(self.type, str) and self.type.isprintable()
        return self.type[:64] if is_name and self.type else "message"


_ENVELOPES: Final = msgspec.json.Decoder(Envelope)
_HEADS: Final = msgspec.json.Decoder(Head)


def guest_name(node: int, nodes: int) -> str:
    """Return the name by which guests know a node."""
    return f"n{node % nodes}"


def guest_numbers(nodes: int) -> dict[str, int]:
    """Return the number of each guest by its name, beginning with n0."""
    return {f"n{place}": place or nodes for place in range(nodes)}


def is_client(name: str) -> bool:
    """Tell whether a name is that of a client."""
    return name.startswith("c")


def envelope_of(src: str, dest: str, body: object) -> Envelope:
    """Return a message with a body of plain values."""
    return Envelope(src, dest, msgspec.Raw(msgspec.json.encode(body)), 0)


def decode_line(line: bytes) -> tuple[Envelope, Head]:
    """Decode one line. Raises `MistakeError`, and nothing else."""
    try:
        line.decode()  # the decoders do not check the strings that they skip
        envelope = _ENVELOPES.decode(line)
        if len(line) > 2 * DEPTH_MAX and _is_too_deep(line):
            raise ValueError(f"it is nested more than {DEPTH_MAX} levels deep")
        return envelope, _HEADS.decode(envelope.body)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise _explain(line, error) from None


def _is_too_deep(line: bytes) -> bool:
    if line.count(b"[") + line.count(b"{") <= DEPTH_MAX:
        return False
    brackets = _STRINGS.sub(b"", line).translate(None, _NO_BRACKETS)
    return max(accumulate(1 if byte in b"[{" else -1 for byte in brackets)) > DEPTH_MAX


def _explain(line: bytes, error: Exception) -> MistakeError:
    if not line.lstrip().startswith(b"{"):
        return MistakeError(
            "output",
            f"wrote {quoted(line)} to stdout, which is only for messages; print debug output to stderr",
        )
    try:
        msgspec.json.decode(line)
    except (ValueError, msgspec.DecodeError, RecursionError) as cause:
        return MistakeError(
            "json",
            f"wrote a line that is not valid JSON ({cause}): {quoted(line)}; write each message"
            " on one line with a JSON library, and let only one thread write at a time",
        )
    return MistakeError(
        "envelope",
        f"wrote JSON that is not a message ({error!s:.100}): {quoted(line)}; a message has the"
        " strings src and dest and the object body, and all other fields belong in the body",
    )


def quoted(line: bytes) -> str:
    """Return the beginning of a line for an error message, without control characters."""
    return repr(line[:_QUOTED_MAX].decode(errors="replace")) + (
        "…" if len(line) > _QUOTED_MAX else ""
    )


class LineReader:
    """Cuts a stream of bytes into lines. It never holds more than `limit` bytes."""

    def __init__(self, limit: int = LINE_BYTES_MAX) -> None:
        self.rest = bytearray()
        """The beginning of a line whose end has not arrived."""
        self.is_overrun = False
        """Whether a line was too long. Nothing after it is read."""
        self._limit = limit

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the lines that a chunk completes, without blank ones."""
        if self.is_overrun:
            return []
        *lines, last = chunk.split(b"\n")
        if not (last or self.rest) and len(chunk) <= self._limit:  # whole lines, as nearly always
            return list(filter(bytes.strip, lines))
        if lines and self.rest:
            lines[0] = bytes(self.rest) + lines[0]
            self.rest.clear()
        self.rest += last
        for place, line in enumerate([*lines, self.rest]):
            if len(line) > self._limit:
                self.is_overrun, self.rest = True, bytearray(line[: self._limit])
                del lines[place:]
                break
        return [line for line in lines if line and not line.isspace()]
