"""A workload for `-w`: the reads and writes of lin-kv, without its compare-and-set."""

from collections.abc import Iterator
from typing import Any

independent = "key"


def requests(client: Any) -> Iterator[dict[str, Any]]:
    """Yield a read or a write. There are only two keys, so that concurrent requests often hit the same one."""
    key = client.random.randrange(2)
    if client.random.random() < 0.25:
        yield {"type": "write", "key": key, "value": client.unique()}
    else:
        yield {"type": "read", "key": key}


class Model:
    """One key, as a single machine would keep it."""

    def __init__(self) -> None:
        self.value: int | None = None

    def read(self, key: int) -> int | None:
        """Return the latest value."""
        return self.value

    def write(self, key: int, value: int) -> None:
        """Replace the value."""
        self.value = value
