"""Generates cluster/emulator/knobs/typed.py from `cluster.emulator.knobs.table`. `python -m scripts.reference` writes it."""

import json
from pathlib import Path

from cluster.emulator.knobs.table import KNOBS

PATH = Path(__file__).resolve().parents[1] / "cluster/emulator/knobs/typed.py"
_HEAD = '''"""The keywords of `LocalCluster.tune`, for editors and type checkers.

Generated from `cluster.emulator.knobs.table` by `python -m scripts.reference`. Do not edit.
"""

from typing import Literal, TypedDict


class KnobValues(TypedDict, total=False):
    """New values of knobs. A text may have a unit: "1MiB", "500us", "10k"."""

'''
_TYPES = {
    "SWITCH": "bool", "N": "int | str", "BYTES": "int | str", "RATE": "float | str", "MS": "float | str", "POLICY": "str",
    "PERCENT": "int | str", "TEXT": "str",
}  # fmt: skip


def source() -> str:
    """Return the text of the module."""
    return _HEAD + "".join(
        f'    {knob.name}: {_TYPES.get(knob.kind) or "Literal" + json.dumps(knob.steps)}\n    """{knob.help}"""\n'
        for knob in KNOBS.values()
    )
