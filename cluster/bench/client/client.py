"""The client of the bench, for the workload lin-kv."""

import socket


class Client:
    """Speaks the protocol of `server`."""

    def __init__(self, host: str, port: int) -> None:
        self._link = socket.create_connection((host, port))
        self._answers = self._link.makefile("rb")

    def read(self, key: int) -> int | None:
        """Return the value of a key."""
        return self._ask(b"%d\n" % key)

    def write(self, key: int, value: int) -> None:
        """Set a key."""
        self._ask(b"%d %d\n" % (key, value))

    def cas(self, key: int, old: int, new: int) -> bool:
        """Set a key if it has the old value."""
        return self._ask(b"%d %d %d\n" % (key, new, old)) == old

    def _ask(self, line: bytes) -> int | None:
        self._link.sendall(line)
        answer = self._answers.readline()
        return None if answer == b"\n" else int(answer)
