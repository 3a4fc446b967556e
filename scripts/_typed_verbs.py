"""Generates cluster/emulator/faults/typed_verbs.py from `cluster.emulator.faults.table`. `python -m scripts.reference` writes it."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Final, get_args

from cluster.emulator.faults.options import OPTIONS, Option
from cluster.emulator.faults.table import ACTIONS, Action, Group
from cluster.emulator.faults.verbs import keywords, signature_of

PATH = Path(__file__).resolve().parents[1] / "cluster/emulator/faults/typed_verbs.py"

_ALIASES: Final = {"error": "ErrorName"}
"""Options with so many words that their list would hide the signature."""
_HEAD = '''\
"""The signatures of the methods of `cluster.emulator.faults.verbs.Verbs`, for editors and type checkers.

Generated from `cluster.emulator.faults.table` by `python -m scripts.reference`. Do not edit.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING, Literal

from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.verbs import ConnectingVerbs, Verbs

if TYPE_CHECKING:
    from cluster.client.api import Client  # noqa: F401 - in the quoted base of ClientVerbs

Selector = str | int | Collection[str | int]
"""Nodes: "leader", "n2", 2 or [1, 2]."""
Time = float | str
"""Seconds, or a text such as "50ms"."""
'''


def source() -> str:
    """Return the text of the module, formatted as all other code."""
    aliases = "".join(
        f'{alias} = {_literal(OPTIONS[name])}\n"""The words of `{OPTIONS[name].flag}`."""\n'
        for name, alias in _ALIASES.items()
    )
    text = _HEAD + aliases + "".join(map(_class, get_args(Group)))
    command = [sys.executable, "-m", "ruff", "format", "--stdin-filename", str(PATH)]
    return subprocess.check_output(command, input=text, encoding="utf-8")


def _class(group: str) -> str:
    special = {"client": 'ConnectingVerbs["Client"]'}
    bases = special.get(group, "Verbs")
    head = f'\n\nclass {group.title()}Verbs({bases}):\n    """The verbs of `raftdeck {group}`."""\n'
    methods = "".join(_method(action) for action in ACTIONS if action.group == group)
    return f"{head}\n    if TYPE_CHECKING:\n{methods}"


def _method(action: Action) -> str:
    types = {
        keyword: _ALIASES.get(name) or _annotation(OPTIONS[name])
        for keyword, name in keywords(action).items()
    }
    types |= {"selector": "Selector", "seed": "int | None"}
    parts = ["self"]
    for name, parameter in signature_of(action).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and "*" not in parts:
            parts.append("*")
        default = "..." if parameter.default is ... else repr(parameter.default).replace("'", '"')
        is_required = parameter.default is parameter.empty
        parts.append(f"{name}: {types[name]}{'' if is_required else f' = {default}'}")
    parameters = ", ".join(parts)
    signature = f"def {action.method}({parameters}) -> ActionResult:"
    return f'\n        {signature}\n            """{action.help}"""\n'


def _literal(option: Option) -> str:
    return f"Literal{json.dumps(option.words)}"


def _annotation(option: Option) -> str:
    if option.flag == "NAME":
        return "str"
    words = _literal(option)
    by_kind = {
        "FLAG": "bool",
        "TIME": "Time",
        "SELECTOR": "Selector",
        "WORD": words,
        "WORDS": "Collection[str]",
    }
    return by_kind.get(option.kind, "str | bytes" if option.kind == "TEXT" else "int | str")
