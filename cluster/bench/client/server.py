"""The server of the bench: a map in memory. A request is a line `KEY`, `KEY NEW` or `KEY NEW OLD`.

Each one is answered with the value that the key had.
"""

import asyncio
import sys
from typing import cast, override

VALUES: dict[bytes, bytes] = {}


class Registers(asyncio.Protocol):
    """One connection. Its client waits for each answer."""

    _transport: asyncio.Transport
    _line = b""

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See `asyncio.Protocol`."""
        self._transport = cast("asyncio.Transport", transport)

    @override
    def data_received(self, data: bytes) -> None:
        """See `asyncio.Protocol`."""
        self._line += data
        if self._line.endswith(b"\n"):
            (key, *values), self._line = self._line.split(), b""
            held = VALUES.get(key, b"")
            if values and values[1:] in ([], [held]):
                VALUES[key] = values[0]
            self._transport.write(held + b"\n")


async def main(port: int) -> None:
    """Serve until a signal ends the process."""
    server = await asyncio.get_running_loop().create_server(Registers, "127.0.0.1", port)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
