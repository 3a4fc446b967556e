"""Other spellings of a verb's options and arguments.

Plain synonyms are click's aliases (`add_aliases`). `respelled` is the only place that rewrites a command
line. It handles what an alias cannot: the meaning depends on a value, or an argument stands for an option.
A spelling that a verb declares itself always keeps its meaning.
"""

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import pairwise
from pathlib import PurePath
from typing import Final

import click

from wal.common.quantities import is_unit

CLUSTER: Final = ("--cluster", "--name", "-c")
OUTPUT: Final = ("--out", "--output", "-o")
SYNONYMS: Final = (
    CLUSTER,
    OUTPUT,
    ("--for", "--seconds", "--duration"),
    ("--group", "-g"),
)
"""A verb that declares one option of a row takes the others too."""

EXTRA_ARGUMENT: Final[Mapping[str, str]] = {"net partition": "--peer"}
"""The option that a further argument stands for. In a verb without arguments, it is the cluster."""

NODE_ARGUMENTS: Final = "raftdeck.node_arguments"
"""In a context's `meta`: the words after `--`, which belong to the program of `--bin` or `--server`."""

_SHORT: Final = {"--cluster": "-c", "--out": "-o", "--output": "-o", "--group": "-g"}
_FORMATS: Final = ("--html", "--svg", "--cast", "--jsonl")
"""`--out report.html` is `--html report.html`."""
_NUMBER: Final = re.compile(r"[0-9.]+")
_SWITCH_WORDS: Final = ("true", "false", "yes", "no", "on", "off")


@dataclass(slots=True)
class _Piece:
    """An option with its values; without a flag, one argument."""

    flag: str
    values: list[str]


def extra_argument(path: str, command: click.Command) -> str | None:
    """Return the option for which a further argument of a verb stands. `path`: "net partition"."""
    if any(isinstance(each, click.Argument) for each in command.params):
        return EXTRA_ARGUMENT.get(path)
    declared = {flag for each in command.params for flag in each.opts}
    return next((flag for flag in ("--name", "--cluster") if flag in declared), None)


def add_aliases(command: click.Command) -> None:
    """Let click accept the synonyms of a verb's options."""
    for option in command.params:
        short = _SHORT.get(option.opts[-1])
        if short and short not in _arities(command):
            option.opts.insert(0, short)
    names = {alias[2:]: flag[2:] for alias, flag in _aliases(_arities(command)).items()}
    normalize = {"token_normalize_func": lambda name: names.get(name, name)}
    command.context_settings = {**command.context_settings, **normalize}


def _arities(command: click.Command) -> dict[str, int]:
    return {
        flag: 0 if each.is_flag else each.nargs
        for each in command.params
        if isinstance(each, click.Option)
        for flag in (*each.opts, *each.secondary_opts)
    }


def _aliases(arities: Mapping[str, int]) -> dict[str, str]:
    """Return the declared flag for each long synonym. `--name` has none, as a cluster may be a path."""
    found: dict[str, str] = {}
    for row in SYNONYMS:
        flags = [flag for flag in row if flag.startswith("--")]
        if declared := [flag for flag in flags if arities.get(flag) and flag != "--name"]:
            found |= {flag: declared[0] for flag in flags if flag not in arities}
    return found


def respelled(path: str, ctx: click.Context, words: list[str]) -> list[str]:
    """Return the words after a verb in a spelling that click knows."""
    command = ctx.command
    if not command.allow_interspersed_args:  # its arguments are another program's command line
        return words
    arities = _arities(command)
    arities |= dict.fromkeys(_aliases(arities), 1)
    end = words.index("--") if "--" in words else 0
    if {"--bin", "--server"} & arities.keys() & {word.partition("=")[0] for word in words[:end]}:
        words, ctx.meta[NODE_ARGUMENTS] = words[:end], words[end + 1 :]
    if ctx.resilient_parsing:
        return words
    if path == "node exec":
        words = _with_command_apart(words, arities)
    pieces = _pieces(words, arities)
    if pieces is None:
        return words
    for piece in pieces:
        if piece.flag and piece.values and piece.flag not in arities:
            piece.flag = _declared(piece, arities)
    is_known = all(piece.flag in arities for piece in pieces if piece.flag)
    counts = [each.nargs for each in command.params if isinstance(each, click.Argument)]
    if is_known and -1 not in counts and len(_arguments(pieces)) > sum(counts):
        _refuse_split_unit(pieces)
        _name_extra(pieces, sum(counts), extra_argument(path, command))
    options = [word for piece in pieces if piece.flag for word in (piece.flag, *piece.values)]
    return [*options, "--", *(piece.values[0] for piece in _arguments(pieces))]


def _with_command_apart(words: list[str], arities: Mapping[str, int]) -> list[str]:
    """Rewrite `n2 ls -l` to `n2 -- ls -l`: the options after a command's name are its own."""
    for at, word in enumerate(words):
        if word == "--":
            break
        if len(_arguments(_pieces(words[: at + 1], arities) or [])) == 2:
            return [*words[:at], "--", *words[at:]]
    return words


def _pieces(words: list[str], arities: Mapping[str, int]) -> list[_Piece] | None:
    """Split a command line as click will. None if a value is missing, which click then explains."""
    known = {flag: 1 for row in SYNONYMS for flag in row} | dict(arities)
    pieces: list[_Piece] = []
    rest = words[::-1]
    while rest:
        word = rest.pop()
        if word == "--":
            return pieces + [_Piece("", [each]) for each in reversed(rest)]
        if not word.startswith("-") or word == "-":
            pieces.append(_Piece("", [word]))
            continue
        is_long = word.startswith("--")
        flag, has_more, more = word.partition("=") if is_long else (word[:2], word[2:], word[2:])
        if flag not in known or (has_more and is_long and not known[flag]):
            pieces.append(_Piece(word, []))  # --help, or an error for click to report
            continue
        if has_more:
            rest.append(more if known[flag] else f"-{more}")
        if len(rest) < known[flag]:
            return None
        pieces.append(_Piece(flag, [rest.pop() for _ in range(known[flag])]))
    return pieces


def _declared(piece: _Piece, arities: Mapping[str, int]) -> str:
    """Return the flag that a value belongs to; the same flag if there is none."""
    if piece.flag in CLUSTER and arities.get("--name"):
        return "--data" if os.sep in piece.values[0] and "--data" in arities else "--name"
    if piece.flag in OUTPUT and (formats := [flag for flag in _FORMATS if arities.get(flag)]):
        by_suffix = "--" + PurePath(piece.values[0]).suffix[1:].lower()
        if by_suffix not in formats:
            endings = " or ".join(f".{flag[2:]}" for flag in formats)
            raise click.UsageError(f"{piece.flag}: the name must end with {endings}")
        return by_suffix
    return piece.flag


def _arguments(pieces: list[_Piece]) -> list[_Piece]:
    return [piece for piece in pieces if not piece.flag]


def _refuse_split_unit(pieces: list[_Piece]) -> None:
    """The unit of `--for 5 ms` must not become the name of a cluster."""
    for before, piece in pairwise(pieces):
        number, unit = "".join(before.values[-1:]), "" if piece.flag else piece.values[0]
        if unit and _NUMBER.fullmatch(number) and is_unit(unit):
            raise click.UsageError(f"write {number}{unit}, without a space")


def _name_extra(pieces: list[_Piece], count: int, flag: str | None) -> None:
    """Turn one argument too many into the option that it stands for, unless that is given too."""
    extra = _arguments(pieces)[count:]
    same = CLUSTER if flag in CLUSTER else (flag,)
    if flag is None or len(extra) != 1 or any(piece.flag in same for piece in pieces):
        return
    (word,) = extra[0].values
    is_value = word.lower() in _SWITCH_WORDS or (_NUMBER.fullmatch(word) and word.strip("."))
    at = next(at for at, piece in enumerate(pieces) if piece is extra[0])
    switch = pieces[at - 1].flag if at and not pieces[at - 1].values else ""
    if flag == "--name" and word.isdecimal() and not (switch and word in ("0", "1")):
        raise click.UsageError(f"for {word} nodes, write --nodes {word}; for a name, --name {word}")
    if flag in CLUSTER and is_value:
        why = (
            f"{switch} takes no value: give it or leave it out"
            if switch
            else f"{word} is not the value of any option"
        )
        raise click.UsageError(f"{why}; for a cluster of that name, write {flag} {word}")
    extra[0].flag = "--data" if flag == "--name" and os.sep in word else flag
