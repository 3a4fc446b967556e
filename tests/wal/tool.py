"""What the tests of the log's tools share: a call of `raftdeck wal`, and a byte that is changed."""

from pathlib import Path

from tests.support.commands import Result, call_raftdeck


def run(*arguments: object) -> Result:
    """Call `raftdeck wal` in this process."""
    return call_raftdeck("wal", *arguments)


def flip(path: Path, offset: int) -> None:
    """Change one bit of a file."""
    content = bytearray(path.read_bytes())
    content[offset] ^= 0x10
    path.write_bytes(content)
