"""A real node that answers now and then from memory: of every 20 reads that could, one is an old value."""

import itertools
import sys
from unittest.mock import patch

from node.kv.machine import KeyValueMachine
from node.process.main import main

EVERY = 20
original = KeyValueMachine._answer
seen: dict[bytes, object] = {}
chances = itertools.count(1)


def answered(self: KeyValueMachine, asked: object) -> tuple[list[object], int]:
    answer, size = original(self, asked)
    if isinstance(asked, list) and asked[0] == 1 and answer[1]:
        old = seen.get(asked[1])
        if old is None:
            seen[asked[1]] = answer[1]
        elif old != answer[1] and next(chances) % EVERY == 0:
            return [answer[0], old], size
    return answer, size


if __name__ == "__main__":
    with patch.object(KeyValueMachine, "_answer", answered):
        sys.exit(main())
