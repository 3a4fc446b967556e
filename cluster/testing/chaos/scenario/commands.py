"""The `do` of a step as a value: a `Fault`, a `Query`, a `Tune` or a `Joining`.

A command is parsed once, where its text enters raftdeck, and `str` prints it for a shell.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final, Self, override

from cluster.common.exits import UsageError
from cluster.common.text.command_line import Command, Syntax, split_command
from cluster.common.text.suggestions import did_you_mean
from cluster.emulator.faults.options import OPTIONS, SELECTING, Options
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND, Action
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.status.conditions import Conditions, parse_conditions
from node.faults.fields import FOR_MS_MAX
from wal.common.quantities import decimal_text, is_unit, read_quantity

QUERIES: Final = ("status", "faults", "leader why")
"""The commands that only show the cluster."""
_SYNONYMS: Final = {"--seconds": "--for", "--duration": "--for", "-g": "--group"}


@dataclass(frozen=True, slots=True)
class Fault(Command):
    """A verb of the fault table: one that injects a fault, or one that ends it."""

    verb: Action
    selector: str
    options: Options = field(default_factory=dict, hash=False)

    @property
    @override
    def words(self) -> list[str]:
        """See `Command`."""
        return self.verb.words(self.selector, self.options)

    @property
    def selectors(self) -> list[str]:
        """Its selector, and those in options such as `--peer`."""
        peers = [str(self.options[name]) for name in SELECTING if name in self.options]
        return [self.selector, *peers]

    @property
    def terms(self) -> list[str]:
        """The nodes, roles and names that its selectors include or exclude."""
        return re.split(",-?", ",".join(self.selectors))

    @property
    def for_ms(self) -> int:
        """Its `--for`; 0 if it has none."""
        return int(self.options.get("for_ms", 0))

    @property
    def declared(self) -> str:
        """The name of the recipe's fault that it runs; empty for any other verb."""
        return str(self.options["name"]) if self.verb.name == DECLARED else ""

    def at(self, selector: str) -> Self:
        """Return it for other nodes."""
        return replace(self, selector=selector)

    def with_options(self, **options: int | str) -> Self:
        """Return it with further or other values."""
        return replace(self, options={**self.options, **options})

    def ended_after(self, lasted_ms: int) -> Self:
        """Return it so that it ends after this time at the latest, if its `--for` is such a limit."""
        if "for_ms" not in self.verb.options or self.verb.duration != "limit":
            return self
        for_ms = min(self.for_ms or FOR_MS_MAX, max(1, lasted_ms))
        implied = self.verb.implied(self.options)
        return replace(self, options={**implied, **self.options, "for_ms": for_ms})

    def stretched(self, factor: float) -> Self:
        """Return it with a `--for` that is longer by a factor."""
        if not self.for_ms:
            return self
        return self.with_options(for_ms=min(FOR_MS_MAX, max(1, round(self.for_ms * factor))))


@dataclass(frozen=True, slots=True)
class Query(Command):
    """One of `QUERIES`. Only `status` has options."""

    name: str
    wait: Conditions | None = None
    timeout_s: float | None = None

    @property
    @override
    def words(self) -> list[str]:
        """See `Command`."""
        words = self.name.split()
        if self.wait is not None:
            words += ["--wait", str(self.wait)]
        if self.timeout_s is not None:
            words += ["--timeout", decimal_text(self.timeout_s)]
        return words


def parse_command(line: str) -> Command:
    """Read a line such as "net delay leader --by 50ms". Raises `CommandError` (usage)."""
    return read_command(split_command(line))


def parse_fault(line: str) -> Fault:
    """Read a line that must have a verb of the fault table. Raises `CommandError` (usage)."""
    return read_fault(split_command(line))


def read_command(words: Sequence[str]) -> Command:
    """Read the arguments of `raftdeck`. Raises `CommandError` (usage)."""
    match words:
        case ["tune", *rest]:
            return Tune.read(rest)
        case ["node", "add", *rest]:
            return Joining.read(rest)
        case ["status" | "faults" as name, *rest]:
            return _read_query(name, rest)
        case ["leader", "why", *rest]:
            return _read_query("leader why", rest)
        case _:
            return read_fault(words)


def read_fault(words: Sequence[str]) -> Fault:
    """Read arguments that must begin with a verb of the fault table. Raises `CommandError` (usage)."""
    command = " ".join(words[:2])
    if (verb := ACTIONS_BY_COMMAND.get(command)) is None:
        raise UsageError(f"there is no command {command!r}{_command_choices(words)}")
    names = {OPTIONS[name].flag: name for name in verb.options if name not in verb.arguments}
    arguments, values, switches = _syntax(verb, names).read(words[2:])
    if not arguments and verb.word != "heal":
        raise UsageError(
            f"{command} needs a selector, as in: {verb.example.removeprefix('raftdeck ')}"
        )
    selector, *rest = arguments or ["all"]
    places = verb.arguments
    if verb.name == "net-partition" and "--peer" not in values:
        places = ["peer"]
    if extra := rest[len(places) :]:
        raise UsageError(
            f"{command}: {extra[0]!r:.40} is one word too many; put a value with spaces in quotes"
        )
    given: dict[str, object] = dict(zip(places, rest, strict=False))
    given |= {names[flag]: text for flag, text in values.items()}
    given |= {name: True for flag, name in names.items() if flag in switches}
    return Fault(verb, selector, verb.checked(given))


def _syntax(verb: Action, names: dict[str, str]) -> Syntax:
    """`names` has the verb's options by their flags."""
    kinds = {flag: OPTIONS[name].kind for flag, name in names.items()}

    def continues(flag: str, text: str, word: str) -> bool:
        """Join `5 s` and `n1, n2`. Free text, such as a key, is never joined."""
        if kinds.get(flag) in ("TIME", "N"):
            return text[-1:].isdigit() and is_unit(word)
        return kinds.get(flag) != "TEXT" and text.endswith(",")

    flags = [flag for flag in kinds if kinds[flag] != "FLAG"]
    switches = [flag for flag in kinds if kinds[flag] == "FLAG"]
    return Syntax(verb.command, flags, switches, _SYNONYMS, continues)


def _read_query(name: str, words: Sequence[str]) -> Query:
    flags = ("--wait", "--timeout") if name == "status" else ()
    syntax = Syntax(name, flags, continues=lambda flag, _text, _word: bool(flag))
    forms = (
        f"a step has only these forms: {', '.join(QUERIES)}, status --wait CONDITIONS [--timeout S]"
    )
    try:
        arguments, values, _ = syntax.read(words)
    except UsageError as error:
        raise UsageError(f"{error}; {forms}") from None
    if arguments:
        raise UsageError(f"{name}: {arguments[0]!r:.40} is one word too many; {forms}")
    wait = parse_conditions(values["--wait"]) if "--wait" in values else None
    if "--timeout" not in values:
        return Query(name, wait)
    try:
        return Query(name, wait, float(read_quantity(values["--timeout"], "s")))
    except ValueError as error:
        raise UsageError(f"status --timeout: {error}") from None


def _command_choices(words: Sequence[str]) -> str:
    """Return the nearest command, and the verbs of its group or else the groups."""
    first = words[0] if words else ""
    actions = ACTIONS_BY_COMMAND.values()
    verbs = [action.word for action in actions if action.group == first]
    same = [action.command for action in actions if action.word == first]
    near = did_you_mean(same[0] if same else " ".join(words[:2]), ACTIONS_BY_COMMAND)
    if verbs:
        return f"{near}; {first} has: {', '.join(verbs)}"
    if first == "kv":
        return '; a test gets its requests from [workload], so check them with expect = "writes"'
    others = ("tune", *QUERIES)
    groups = ", ".join([*dict.fromkeys(a.group for a in actions), *others])
    return f"{near or did_you_mean(first, others)}; a command begins with: {groups}"
