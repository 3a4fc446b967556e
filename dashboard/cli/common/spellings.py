"""Other spellings of a verb's options and arguments.

Plain synonyms are click's aliases (`add_aliases`). `respelled` is the only place that rewrites a command
line. It handles what an alias cannot: the meaning depends on a value, or an argument stands for an option.
A spelling that a verb declares itself always keeps its meaning.

A *verb* is a subcommand, and its `path` is its full name, such as "net partition". A *flag* is the name of an option,
such as `--nodes`. Its *arity* is the number of values that it takes, and a *switch* is a flag that takes none.
"""

import os
import re
from collections import deque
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
class _Token:
    """An option with its values. If `flag` is "", it is a positional argument, the only item of `values`."""

    flag: str
    values: list[str]


def extra_argument(path: str, command: click.Command) -> str | None:
    """Return the option that a surplus positional argument stands for; None if the verb allows no such argument.

    For a verb without arguments, it is the option that names the cluster: `status deck` is `status --cluster deck`.
    """
    if any(isinstance(parameter, click.Argument) for parameter in command.params):
        return EXTRA_ARGUMENT.get(path)
    declared = {flag for parameter in command.params for flag in parameter.opts}
    return next((flag for flag in ("--name", "--cluster") if flag in declared), None)


def add_aliases(command: click.Command) -> None:
    """Let click accept the usual short flags (`-c`) and the long synonyms of a verb's options."""
    for option in command.params:
        short = _SHORT.get(option.opts[-1])  # the last of `opts` is the long flag
        if short and short not in _arities(command):
            option.opts.insert(0, short)
    declared_names = {
        alias.removeprefix("--"): flag.removeprefix("--")
        for alias, flag in _aliases(_arities(command)).items()
    }
    # click passes the name of each option through this function, without its dashes.
    command.context_settings = {
        **command.context_settings,
        "token_normalize_func": lambda name: declared_names.get(name, name),
    }


def _arities(command: click.Command) -> dict[str, int]:
    """Return how many values each flag of a command takes."""
    return {
        flag: 0 if parameter.is_flag else parameter.nargs
        for parameter in command.params
        if isinstance(parameter, click.Option)
        for flag in (*parameter.opts, *parameter.secondary_opts)
    }


def _aliases(arities: Mapping[str, int]) -> dict[str, str]:
    """Map each long synonym that a verb lacks to the flag that it declares.

    No synonym maps to `--name`, because the value of `--cluster` may be a path. `_declared_flag` handles that case.
    """
    aliases: dict[str, str] = {}
    for synonyms in SYNONYMS:
        long_flags = [flag for flag in synonyms if flag.startswith("--")]
        declared = [flag for flag in long_flags if arities.get(flag) and flag != "--name"]
        if declared:
            aliases |= {flag: declared[0] for flag in long_flags if flag not in arities}
    return aliases


def respelled(path: str, ctx: click.Context, words: list[str]) -> list[str]:
    """Rewrite the words after a verb to the spellings that it declares: options first, then `--` and the arguments.

    Arguments for the program of `--bin` or `--server` are moved to `ctx.meta`. Raises `click.UsageError`.
    """
    command = ctx.command
    if not command.allow_interspersed_args:  # its arguments are another program's command line
        return words
    arities = _arities(command)
    arities |= dict.fromkeys(_aliases(arities), 1)  # each synonym takes one value
    if _has_node_arguments(words, arities):
        separator = words.index("--")
        ctx.meta[NODE_ARGUMENTS] = words[separator + 1 :]
        words = words[:separator]
    if ctx.resilient_parsing:  # shell completion, so the line may be incomplete
        return words
    if path == "node exec":
        words = _separate_command(words, arities)
    tokens = _tokenize(words, arities)
    if tokens is None:  # an option lacks its value, which click reports
        return words
    for token in tokens:
        if token.flag and token.values and token.flag not in arities:
            token.flag = _declared_flag(token, arities)
    # The value of an unknown flag would look like a surplus argument, so leave such a line to click.
    all_flags_known = all(token.flag in arities for token in tokens if token.flag)
    arguments_max = _arguments_max(command)
    if all_flags_known and arguments_max is not None and len(_arguments(tokens)) > arguments_max:
        _refuse_split_unit(tokens)
        _extra_argument_to_option(tokens, arguments_max, extra_argument(path, command))
    options = [word for token in tokens if token.flag for word in (token.flag, *token.values)]
    arguments = [token.values[0] for token in _arguments(tokens)]
    return [*options, "--", *arguments]


def _has_node_arguments(words: list[str], arities: Mapping[str, int]) -> bool:
    """Tell whether the line has `--bin` or `--server`, and later `--`, after which that program's arguments follow."""
    if "--" not in words:
        return False
    typed_flags = {word.partition("=")[0] for word in words[: words.index("--")]}
    return any(flag in arities and flag in typed_flags for flag in ("--bin", "--server"))


def _arguments_max(command: click.Command) -> int | None:
    """Return how many positional arguments a command takes; None if there is no limit."""
    counts = [argument.nargs for argument in command.params if isinstance(argument, click.Argument)]
    return None if -1 in counts else sum(counts)  # -1 is click's "any number"


def _separate_command(words: list[str], arities: Mapping[str, int]) -> list[str]:
    """For `node exec`, rewrite `n2 ls -l` to `n2 -- ls -l`, so that `-l` goes to `ls`."""
    for index, word in enumerate(words):
        if word == "--":
            break
        tokens_so_far = _tokenize(words[: index + 1], arities) or []
        if len(_arguments(tokens_so_far)) == 2:  # the node, and then the name of the program
            return [*words[:index], "--", *words[index:]]
    return words


def _tokenize(words: list[str], arities: Mapping[str, int]) -> list[_Token] | None:
    """Split a command line into options and arguments, as click will. None if an option lacks its value."""
    # A synonym takes one value, unless the verb declares that flag itself.
    arity_of = {flag: 1 for synonyms in SYNONYMS for flag in synonyms} | dict(arities)
    tokens: list[_Token] = []
    unread = deque(words)
    while unread:
        word = unread.popleft()
        if word == "--":
            return tokens + [_Token("", [argument]) for argument in unread]
        if not word.startswith("-") or word == "-":
            tokens.append(_Token("", [word]))
            continue
        flag, attached = _split_option(word)
        is_switch_with_value = (
            flag.startswith("--") and attached is not None and not arity_of.get(flag)
        )
        if flag not in arity_of or is_switch_with_value:
            tokens.append(_Token(word, []))  # --help, or an error for click to report
            continue
        if attached is not None:
            # After a short switch come further switches: `-yf` is `-y -f`.
            unread.appendleft(attached if arity_of[flag] else f"-{attached}")
        if len(unread) < arity_of[flag]:
            return None
        tokens.append(_Token(flag, [unread.popleft() for _ in range(arity_of[flag])]))
    return tokens


def _split_option(word: str) -> tuple[str, str | None]:
    """Split `--nodes=3` or `-n3` into the flag and the attached text; None if nothing is attached."""
    if word.startswith("--"):
        flag, equals, value = word.partition("=")
        return flag, value if equals else None
    return word[:2], word[2:] or None


def _declared_flag(token: _Token, arities: Mapping[str, int]) -> str:
    """Translate a synonym whose meaning depends on its value; return any other flag unchanged.

    `--cluster` becomes `--name`, or `--data` for a path. `--out a.html` becomes `--html`.
    """
    if token.flag in CLUSTER and arities.get("--name"):
        return "--data" if os.sep in token.values[0] and "--data" in arities else "--name"
    if token.flag in OUTPUT and (formats := [flag for flag in _FORMATS if arities.get(flag)]):
        by_suffix = "--" + PurePath(token.values[0]).suffix[1:].lower()
        if by_suffix not in formats:
            endings = " or ".join(f".{flag[2:]}" for flag in formats)
            raise click.UsageError(f"{token.flag}: the name must end with {endings}")
        return by_suffix
    return token.flag


def _arguments(tokens: list[_Token]) -> list[_Token]:
    """Return the positional arguments among the tokens."""
    return [token for token in tokens if not token.flag]


def _refuse_split_unit(tokens: list[_Token]) -> None:
    """Refuse `--for 5 ms`, whose unit would otherwise be taken for the name of a cluster."""
    for previous, token in pairwise(tokens):
        if token.flag or not previous.values:
            continue
        number = previous.values[-1]
        unit = token.values[0]
        if unit and _NUMBER.fullmatch(number) and is_unit(unit):
            raise click.UsageError(f"write {number}{unit}, without a space")


def _extra_argument_to_option(tokens: list[_Token], arguments_max: int, flag: str | None) -> None:
    """Turn a single surplus argument into the option `flag`, unless that option is given too.

    So `raftdeck status deck` means `raftdeck status --cluster deck`.
    """
    surplus = _arguments(tokens)[arguments_max:]
    synonyms = CLUSTER if flag in CLUSTER else (flag,)
    if flag is None or len(surplus) != 1 or any(token.flag in synonyms for token in tokens):
        return
    argument = surplus[0]
    word = argument.values[0]
    if flag in CLUSTER:
        _refuse_value_as_cluster(word, flag, _switch_before(argument, tokens))
    # A name has no slash, so a word with one is the data directory.
    argument.flag = "--data" if flag == "--name" and os.sep in word else flag


def _switch_before(argument: _Token, tokens: list[_Token]) -> str:
    """Return the flag just before an argument if that flag takes no value; otherwise ""."""
    for previous, token in pairwise(tokens):
        if token is argument and not previous.values:
            return previous.flag
    return ""


def _refuse_value_as_cluster(word: str, flag: str, switch: str) -> None:
    """Raise a usage error if `word` is more likely a misplaced value than a cluster, as in `up 5` or `--slow yes`.

    `flag` is the option that names the cluster. `switch` is the switch just before `word`, or "".
    """
    is_switch_value = bool(switch) and word in ("0", "1")
    # A verb with --name describes a cluster to start, so a number there probably means --nodes.
    if flag == "--name" and word.isdecimal() and not is_switch_value:
        raise click.UsageError(f"for {word} nodes, write --nodes {word}; for a name, --name {word}")
    is_number = _NUMBER.fullmatch(word) and word.strip(".")  # "." and ".." are directories
    if is_number or word.lower() in _SWITCH_WORDS:
        if switch:
            problem = f"{switch} takes no value: give it or leave it out"
        else:
            problem = f"{word} is not the value of any option"
        raise click.UsageError(f"{problem}; for a cluster of that name, write {flag} {word}")
