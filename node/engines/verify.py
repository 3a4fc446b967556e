"""Reads the engines of a stopped node, and changes nothing.

A child process does the reading, because damaged files can crash an engine's library.
"""

import subprocess
import sys
from collections import deque
from contextlib import closing
from pathlib import Path

from node.engines.checksums import verified_crcs
from node.engines.directory import ENGINE_DIRECTORY, engine_class, engine_in, is_trusted
from node.engines.ledger import CheckedLedger
from node.engines.protocol import FORMAT
from node.exits import StartError
from node.formats import require_known_format


def engine_damage(name: str, node_dir: Path) -> list[str]:
    """Check the files of the engine `name` for each group of a node. Return one message for each damaged group.

    Files that the next start would rebuild anyway are skipped: untrusted ones, and those of another engine.
    """
    found = []
    for state in sorted((node_dir / ENGINE_DIRECTORY).glob("*.state")):
        directory = state.with_suffix("")
        if is_trusted(directory) and engine_in(directory) in ("", name):
            # The child runs this module, and so `_read_all`.
            command = [sys.executable, "-P", "-m", __name__, name, str(directory)]
            done = subprocess.run(command, capture_output=True, errors="replace", check=False)
            # A negative code means that a signal killed the child. After an error, its last line is the message.
            if done.returncode < 0:
                found.append(f"{directory}: its files crash the library of {name}")
            elif done.returncode:
                found.append(done.stderr.strip().rpartition("\n")[2])
    return found


def _read_all(name: str, directory: Path) -> None:
    """Read every record of an engine, and raise an error if it is damaged. This runs in the child."""
    require_known_format(directory, FORMAT)
    if name == "ledger":
        # The constructor reads and verifies the whole ledger.
        CheckedLedger(directory)
        return
    with closing(engine_class(name)(directory, read_only=True)) as engine:
        if not engine.has_checksums:  # the others verify themselves when they open
            # Run the generator to its end, only for its checks.
            deque(verified_crcs(engine, directory), 0)


if __name__ == "__main__":
    try:
        _read_all(sys.argv[1], Path(sys.argv[2]))
    except (StartError, OSError) as error:
        sys.exit(str(error))
