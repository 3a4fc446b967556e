"""Short ways to write a history."""

import pytest

from cluster.testing.check.formats.detect import read_history

QUERIES = ("read", "dequeue", "drain")


def events_of(line):
    """`0 write 1` and `0 read 1` are whole operations that succeed. Any other line is one event."""
    match line.split(maxsplit=2):
        case [process, f, value] if process.isdigit() and f.isalpha():
            asked = "" if f in QUERIES else f" {value}"
            return f"{process} :invoke :{f}{asked}\n{process} :ok :{f} {value}"
    return line.strip()


@pytest.fixture
def log():
    """Read a history written as `process :type :f value` lines, indented at will."""
    return lambda text: read_history("\n".join(map(events_of, text.splitlines())).encode())
