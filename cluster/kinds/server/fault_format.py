"""The format of a recipe's `[faults.NAME]` and `[[start]]`, and their checks. Every mistake names its key."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Annotated, Final, Literal

import msgspec

from cluster.common.scenario_terms import NEMESES

FOUND: Final = "found."
"""Begins the placeholder for a named group of an `expect`."""
STARTING: Final = ("start", "restart")
_NAME: Final = re.compile(r"[a-z][a-z0-9_-]{0,31}")

Words = str | tuple[str, ...]


class Call(msgspec.Struct, frozen=True, omit_defaults=True):
    """A command whose output is checked."""

    command: Words = ""
    env: dict[str, str] = {}
    expect: str = ""
    absent: str = ""

    def patterns(self) -> dict[str, str]:
        """Return the regular expressions by their keys."""
        return {key: text for key in ("expect", "absent") if (text := getattr(self, key))}


class Proof(Call, frozen=True, omit_defaults=True):
    """`prove`. It is repeated until it holds."""

    timeout_s: Annotated[float, msgspec.Meta(gt=0, le=60)] = 15


class FaultStep(Proof, frozen=True, omit_defaults=True):
    """An item of `begin` or `end`: a command, or something that happens to the node."""

    retry: bool = False
    node: Literal["stop", "kill", "wipe", "start", "restart"] | None = None
    program: str = ""
    args: Words = ""
    """With `program` and `env`: how the node runs from this start on."""


class Fault(msgspec.Struct, frozen=True, omit_defaults=True):
    """A `[faults.NAME]`. Without an `end`, its effect lasts."""

    begin: tuple[FaultStep, ...]
    prove: Proof = Proof()
    end: tuple[FaultStep, ...] = ()
    help: str = ""
    action: bool = False
    """An operator's action has taken effect when its commands have succeeded."""

    def steps(self, phase: str) -> dict[str, FaultStep]:
        """Return the steps of "begin" or "end" by their places, such as "begin 2"."""
        return {f"{phase} {n}": step for n, step in enumerate(getattr(self, phase), 1)}

    def calls(self) -> dict[str, Call]:
        """Return all steps and the proof by their places, in the order in which they run."""
        return {**self.steps("begin"), "prove": self.prove, **self.steps("end")}

    def place_of_trial(self) -> str | None:
        """Return the first step of "begin" before which `prove` has all its `{found.NAME}`, if there is one."""
        proof, steps = self.prove, self.steps("begin")
        words = (proof.command,) if isinstance(proof.command, str) else proof.command
        text = " ".join((*words, *proof.env.values(), proof.expect, proof.absent))
        first = None
        for place, step in reversed(steps.items()):
            if any(f"{{{name}}}" in text for name in groups_of(step)):
                break
            first = place
        return first


class Start(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A `[[start]]`: what is special about some starts of a node."""

    when: Literal["first", "later", "bootstrap"]
    on: Literal["all", "first", "others"] = "all"
    args: Words = ""
    rank: str = ""
    """Integers. After all nodes have died, the node with the highest ones bootstraps."""


def calls_of(faults: Mapping[str, Fault], starts: Sequence[Start]) -> Iterator[tuple[str, Call]]:
    """Yield each step, proof and `[[start]]` with its place."""
    for name, fault in faults.items():
        yield from ((f"faults.{name}.{place}", call) for place, call in fault.calls().items())
    yield from ((f"start {number}", start) for number, start in enumerate(starts, 1))


def call_commands(calls: Iterable[tuple[str, Call]]) -> Iterator[tuple[str, Words]]:
    """Yield each command with its key. Another program counts as a command of one word."""
    for place, call in calls:
        if call.command:
            yield f"{place} command", call.command
        if isinstance(call, FaultStep) and call.program:
            yield f"{place} program", (call.program,)


def call_templates(
    calls: Iterable[tuple[str, Call]], words_of: Callable[[Words], list[str]]
) -> Iterator[tuple[str, str]]:
    """Yield each text that may have placeholders, with its key; not the commands."""
    for place, call in calls:
        yield from ((f"{place} env.{name}", text) for name, text in call.env.items())
        yield from ((f"{place} {key}", text) for key, text in call.patterns().items())
        try:
            yield from ((f"{place} args", word) for word in words_of(getattr(call, "args", "")))
        except ValueError as error:
            raise ValueError(f"{place} args: {str(error).lower()}") from None
        if isinstance(call, Start):
            yield f"{place} rank", call.rank


def groups_of(call: Call) -> set[str]:
    """Return the placeholders that a call's output fills."""
    return {FOUND + name for name in re.compile(call.expect).groupindex}


def check_calls(faults: Mapping[str, Fault], starts: Sequence[Start], run: Sequence[str]) -> None:
    """Raise ValueError for a mistake. `run` has the words of all `[[run]]` commands."""
    for name, fault in faults.items():
        _check_fault(name, fault)
    for place, call in calls_of(faults, starts):
        check_patterns(place, call)
        for key in ("args", "program"):
            if getattr(call, key, "") and f"{{{key}}}" not in run:
                raise ValueError(f"{place} {key}: no [[run]] command has the word {{{key}}}")
    for number, start in enumerate(starts, 1):
        if start.rank and (start.when != "bootstrap" or any(x.rank for x in starts[: number - 1])):
            raise ValueError(f'start {number} rank: give it once, with when = "bootstrap"')
        if start.when == "bootstrap" and start.on != "all":
            raise ValueError(f"start {number} on: `rank` chooses the node that bootstraps")


def check_patterns(place: str, call: Call) -> None:
    """Raise ValueError for a mistake in `expect` or `absent`."""
    for key, pattern in call.patterns().items():
        if not call.command:
            raise ValueError(f"{place} {key}: needs a command, whose output it checks")
        try:
            re.compile(pattern)
        except (re.error, OverflowError) as error:
            text = f"{place} {key}: is not a valid regular expression: {error}"
            raise ValueError(text) from None


def _check_fault(name: str, fault: Fault) -> None:
    key = f"faults.{name}"
    if not _NAME.fullmatch(name):
        raise ValueError(f"{key}: a name has up to 32 small letters, digits, - and _")
    if name.replace("_", "-") in (*NEMESES, "none"):
        raise ValueError(f"{key}: --nemesis already has this word; choose another name")
    if not fault.begin:
        raise ValueError(f"{key}.begin: is empty")
    if fault.action and (fault.end or any(step.node for step in fault.begin)):
        raise ValueError(f"{key}: an action has only commands, and no `end`; remove action = true")
    if not (fault.prove.command or fault.action):
        raise ValueError(f"{key}.prove: give a command that succeeds only if the fault took effect")
    is_up = True
    for place, step in (fault.steps("begin") | fault.steps("end")).items():
        if bool(step.command) == bool(step.node):
            raise ValueError(f"{key}.{place}: give either `command` or `node`")
        is_changed = step.program or step.args or (step.node and step.env)
        if is_changed and step.node not in STARTING:
            text = 'program, args and the env of a server need node = "start" or "restart"'
            raise ValueError(f"{key}.{place}: {text}")
        if step.node and step != msgspec.structs.replace(step, retry=False, timeout_s=15):
            raise ValueError(f"{key}.{place}: retry and timeout_s are for a command")
        if is_up and step.node in ("wipe", "start"):
            text = f'{step.node} needs an earlier step with node = "stop" or "kill"'
            raise ValueError(f"{key}.{place}: {text}")
        is_up = step.node in STARTING if step.node else is_up


def check_found(
    faults: Mapping[str, Fault], starts: Sequence[Start], uses: Iterable[tuple[str, str]]
) -> None:
    """Raise ValueError for a `{found.NAME}` that has no value where it stands. `uses` are keys and placeholders."""
    known: dict[str, set[str]] = {}
    for name, fault in faults.items():
        found: set[str] = set()
        for place, call in fault.calls().items():
            known[f"faults.{name}.{place} "] = found if call.command else set()
            found = found | groups_of(call)
    for number, start in enumerate(starts, 1):
        place, earlier = f"start {number} ", starts[: number - 1]
        if start.when == "bootstrap":
            known[f"{place}rank"] = _found_by(starts, "later")
            known[place] = known[f"{place}rank"] | _found_by(earlier, start.when)
        else:
            known[place] = _found_by((x for x in earlier if x.on in ("all", start.on)), start.when)
        known[f"{place}args"] = known[place] | groups_of(start)
    for key, name in uses:
        places = [place for place in known if key.startswith(place)]
        if name.startswith(FOUND) and not (places and name in known[max(places, key=len)]):
            group = f"(?P<{name.removeprefix(FOUND)}>...)"
            raise ValueError(
                f"{key}: {{{name}}} has no value here; it needs {group} in the `expect` of an"
                " earlier command of the same fault or start"
            )


def _found_by(starts: Iterable[Start], when: str) -> set[str]:
    return {name for start in starts if start.when == when for name in groups_of(start)}


def judge_output(
    call: Call, output: str, pattern: Callable[[str], re.Pattern[str]]
) -> dict[str, str]:
    """Return the values of `{found.NAME}` in a command's output. Raises ValueError if it is not as expected."""
    if call.absent and (unwanted := pattern(call.absent).search(output)):
        raise ValueError(f"printed {unwanted[0][:80]!r}, which must be absent")
    if (found := pattern(call.expect).search(output)) is None:
        raise ValueError(f"printed nothing that matches '{pattern(call.expect).pattern}'")
    return {FOUND + name: value for name, value in found.groupdict("").items()}
