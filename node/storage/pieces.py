"""Decides which pieces of a file to request, and puts the answers in order. Pure.

After a silence, the pieces may be lost or only slow. Requesting them again would fill a narrow link with
copies. So a probe asks for the next few bytes. If its answer comes first, the pieces were lost.
"""

from dataclasses import dataclass
from typing import Final

FIRST_BYTES: Final = 512
"""The first piece is small, because the others must wait until it has told the size of the file."""
PROBE_BYTES: Final = 128
"""Enough for the header of a snapshot, which must arrive in one piece."""
PIECES_UNDER_WAY: Final = 4
"""Enough to keep the connection busy while the receiver's main loop does a turn of 5 ms."""


@dataclass(slots=True)
class _Request:
    length: int
    content: bytes = b""
    """The answer, while an earlier piece is missing."""


class PieceWindow:
    """The pieces of one file that are under way."""

    def __init__(self, piece_bytes: int) -> None:
        """Begin at the start of the file."""
        self.got = 0
        """Bytes that arrived, without a gap."""
        self._asked = 0
        """The offset of the next request."""
        self._requests: dict[int, _Request] = {}
        """The pieces that were requested and are not written yet, by their offsets."""
        self._piece_bytes = piece_bytes

    @property
    def arrived(self) -> int:
        """Bytes that arrived, also behind a gap."""
        return self.got + sum(len(request.content) for request in self._requests.values())

    def requests(self, size: int) -> list[tuple[int, int]]:
        """Return offset and length of each new piece to request, and record these pieces as under way.

        At most `PIECES_UNDER_WAY` are under way at once. `size` is the size of the file, or 0 while it is unknown.
        """
        new = []
        while len(self._requests) < PIECES_UNDER_WAY:
            if not size and self._asked:
                break  # wait for the first piece, which tells the size
            wanted = size - self._asked if size else FIRST_BYTES
            if wanted <= 0:
                break
            length = min(self._piece_bytes, wanted)
            self._requests[self._asked] = _Request(length)
            new.append((self._asked, length))
            self._asked += length
        return new

    def probe(self) -> tuple[int, int]:
        """Return offset and length of the request that follows a silence."""
        return self.got, PROBE_BYTES

    def take(self, offset: int, content: bytes) -> list[bytes]:
        """Record the bytes that have arrived for `offset`, and return the pieces that can be written now, in order.

        A piece that arrives after a gap is kept until the gap is filled.
        """
        request = self._requests.get(offset)
        is_requested_piece = request is not None and request.length == len(content)
        if not is_requested_piece:
            if offset != self.got:
                return []  # a late or repeated answer
            # The answer to a probe has overtaken the pieces, so they were lost. Ask again from here.
            self._requests.clear()
            self.got += len(content)
            self._asked = self.got
            return [content]
        self._requests[offset].content = content
        pieces = []
        while self.got in self._requests and self._requests[self.got].content:
            piece = self._requests.pop(self.got).content
            pieces.append(piece)
            self.got += len(piece)
        return pieces
