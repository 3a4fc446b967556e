"""`RUN_DIR/refusals`: which users each listener has refused. The listeners append to it, and `raftdeck status` shows it."""

import contextlib
import pwd
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

REFUSALS_MAX: Final = 64
"""Later ones are neither recorded nor logged, so that a stranger cannot fill the disk."""
_FILE: Final = "refusals"


class Refusal(NamedTuple):
    """`user` is a name, an id without a name, or None if the system does not tell."""

    user: str | None
    port: int


def name_of(user: int) -> str:
    """Return a word for `--open-to` that means this user."""
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)


def read_refusals(run_dir: Path) -> list[Refusal]:
    """Return each refusal once, the oldest first."""
    try:
        lines = (run_dir / _FILE).read_text(errors="replace").split("\n")[:-1]
    except OSError:
        return []
    rows = (line.partition(" ") for line in dict.fromkeys(lines))
    return [Refusal(user or None, int(port)) for port, _, user in rows if port.isdecimal()]


def record_refusal(run_dir: Path, refusal: Refusal) -> bool:
    """Add a refusal. Return False if it is known, or if there are too many."""
    known = read_refusals(run_dir)
    if refusal in known or len(known) >= REFUSALS_MAX:
        return False
    with contextlib.suppress(OSError), (run_dir / _FILE).open("a", errors="replace") as file:
        file.write(f"{refusal.port} {refusal.user or ''}\n")
    return True


def describe_refusals(refusals: Iterable[Refusal]) -> list[str]:
    """Return a line for each user, with the remedy."""
    ports: dict[str | None, list[str]] = {}
    for user, port in refusals:
        ports.setdefault(user, []).append(str(port))
    return [
        f"refused {f'user {user}' if user else 'an unknown user'} at port{('s' if len(found) > 1 else '')}"
        f" {', '.join(found)}; to allow this, the owner stops the cluster, and starts it with --open-to {user or 'all'}"
        for user, found in ports.items()
    ]
