"""Writes the imports by which editors and type checkers know the lazy exports of `raftdeck`."""

from pathlib import Path

from dashboard.public._exports import HOMES

PATH = Path(__file__).resolve().parents[1] / "dashboard" / "public" / "_typed.py"
_HEAD = '''\
"""The exports of `raftdeck`, for editors and type checkers. No program imports this.

Generated from `_exports` by `python -m scripts.reference`. Do not edit.
"""

# ruff: noqa: I001, RUF022
# fmt: off
'''


def source() -> str:
    """Return the text of the module."""
    imports = sorted(
        f"from {module} import {name if name == own else f'{own} as {name}'}\n"
        for name, (module, own) in HOMES.items()
    )
    names = [f'    "{name}",\n' for name in sorted(HOMES)]
    return "".join([_HEAD, *imports, "\n__all__ = [\n", *names, "]\n"])
