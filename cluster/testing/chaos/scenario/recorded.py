"""Turns a recording into a scenario: its commands and its changes of knobs become steps.

A selector stays as the user gave it. In another run a role is another node, so while the fault of a role stands,
a node's number is translated: after `node kill leader` has struck n2, `node start n2` refers to that step's name.
"""

import math
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from dataclasses import replace as changed
from typing import Any, Final

from msgspec.structs import replace

from cluster.common.exits import CommandError, InconclusiveError, UsageError
from cluster.common.scenario_terms import SECONDS_MAX
from cluster.common.text.command_line import Command
from cluster.emulator.faults.apis import api_of
from cluster.emulator.faults.table import Action
from cluster.emulator.knobs.nodes import changes_to, with_policy
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.recording.earlier import inferred_commands
from cluster.emulator.recording.reader import Recording
from cluster.emulator.recording.schema import RecordedCommand
from cluster.emulator.spec import load_spec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import TUNED, Knobs
from cluster.emulator.status.selectors import is_selector
from cluster.testing.chaos.scenario.checks import check_step
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step, Traffic
from cluster.testing.chaos.scenario.stored_commands import printed_command
from node.hardware.notation import texts_of

MARGIN_S: Final = 2
"""The workload runs this long before the first command, and after the last fault."""
_GUEST_RATE: Final = 10
_SLOW_RATE: Final = 2
_ONCE: Final = ("disk-fail", "disk-short", "disk-at")
"""With `--for`, these would strike again and again, and start their node at the end."""
_NUMBERS: Final = re.compile(r"n?\d+(,n?\d+)*")
_ROLE: Final = re.compile(r"leader|follower|random|coordinator")
_INFERRED: Final = "the recording is from an earlier release, so roles and short faults are missing"


@dataclass(slots=True)
class _Draft:
    """A step, with its times in the recording."""

    unix_ms: int
    step: Step
    nodes: frozenset[str] = frozenset()
    until_ms: float = 0
    role: str = ""
    """If it selects other nodes in another run: the name that it gets when a step refers to it."""

    def name(self) -> str:
        self.step = replace(self.step, name=self.role)
        return self.role


def recorded_scenario(
    recording: Recording, from_ms: int = 0, until_ms: int | None = None
) -> Scenario:
    """Return the faults and knobs of a run, or of the part between two times (Unix ms). Raises `CommandError`."""
    name, first, span = recording.header.name, recording.frame_from(from_ms), recording.span()
    run = shlex.quote(f"{recording.path}@{recording.number}")
    if first is None or span is None:
        raise InconclusiveError(
            f"{name}: nothing is recorded at that time; see: raftdeck runs show {run}"
        )
    first = recording.frame_at(from_ms) or first
    times = range(from_ms, min(span[1], until_ms or span[1]) + 1)
    stored, notes = recording.commands(), list[str]()
    commands = [
        x for x in stored or inferred_commands(recording, first.names) if x.unix_ms in times
    ]
    if commands and not stored:
        notes.append(_INFERRED)
    if any(part.node > len(first.nodes) for part in first.nodes):
        notes.append("the members had changed before, so check the numbers of the nodes")
    drafts = _fault_steps(recording, commands)
    drafts += _knob_steps(recording, first, times, has_removals=bool(stored))
    if not drafts:
        raise InconclusiveError(
            f"{name}: no fault and no change of a knob is recorded; see: raftdeck runs show {run}"
        )
    drafts.sort(key=lambda draft: draft.unix_ms)
    zero_ms = drafts[0].unix_ms - 1000 * MARGIN_S
    last_ms = max(max(x.unix_ms, 0 if x.until_ms == math.inf else x.until_ms) for x in drafts)
    if (seconds := math.ceil((last_ms - zero_ms) / 1000) + MARGIN_S) > SECONDS_MAX:
        raise UsageError(
            f"a scenario lasts at most {SECONDS_MAX:,.0f} s, and this one would last {seconds:,} s;"
            " choose a part with raftdeck export --at and --until"
        )
    shape = _shape(first)
    steps = [_placed(x.step, round((x.unix_ms - zero_ms) / 1000, 2), seconds) for x in drafts]
    traffic = _own_traffic(recording, first) or _traffic(first, steps)
    scenario = Scenario(
        f"The faults and knobs of cluster {name}",
        seconds=seconds,
        cluster=shape,
        workload=traffic,
    )
    return scenario.with_only([*_first_knobs(first, shape), *steps]).noting(*notes)


def _placed(step: Step, at: float, seconds: float) -> Step:
    """The `--for` of a fault that a later step ends may reach beyond the scenario."""
    if step.fault and step.for_ms:
        step = replace(step, do=step.fault.ended_after(round(1000 * (seconds - at))))
    return replace(step, at=at)


# --- faults -----------------------------------------------------------------------------


def _fault_steps(recording: Recording, commands: Sequence[RecordedCommand]) -> list[_Draft]:
    ends = {one.fault: one.unix_ms for one in commands if one.fault and not one.line}
    end_ms = (recording.span() or (0, 0))[1] + 1000 * MARGIN_S
    drafts: list[_Draft] = []
    for command in (one for one in commands if one.line):
        typed = _as_step(command)
        if not isinstance(typed, Fault):
            drafts.append(_Draft(command.unix_ms, Step(do=typed)))
            continue
        fault = _limited(typed, command.unix_ms, ends.get(command.fault), end_ms)
        verb, selector = fault.verb, fault.selector
        nodes = frozenset(command.nodes.split(","))
        if not (verb.counts or verb.ends_faults or any(nodes & one.nodes for one in drafts)):
            continue  # no step has ended or frozen these nodes
        standing = [one for one in drafts if one.until_ms > command.unix_ms]
        undone = [one for one in standing if _undoes(verb, nodes, one)]
        if _NUMBERS.fullmatch(selector) and any(one.role for one in standing):
            frame = recording.frame_at(command.unix_ms - 1)
            selector = _translated(verb, nodes, undone or standing, frame) or selector
        for one in undone:
            one.until_ms = command.unix_ms
        step = Step(do=fault.at(selector), seed=command.seed)
        lasts_ms = fault.for_ms or (math.inf if verb.counts and verb.undone_by else 0)
        found = _ROLE.search(selector.lower())
        role = f"{found[0]}_{len(drafts) + 1}" if found else ""
        drafts.append(_Draft(command.unix_ms, step, nodes, command.unix_ms + lasts_ms, role))
    return drafts


def _as_step(recorded: RecordedCommand) -> Command:
    """Return the command for a step. Raises `InconclusiveError`, because a scenario without it would be another test."""
    try:
        command = printed_command(recorded.line)
        if isinstance(command, Fault) and not all(
            map(is_selector, re.split(",-?", command.selector))
        ):
            command = command.at(recorded.nodes)  # only the running cluster knew this selector
        check_step(Step(do=command), ())
    except UsageError as error:
        raise InconclusiveError(
            f"a step cannot express `{recorded.line}`: {error};"
            " choose a part without it, with raftdeck export --at and --until"
        ) from None
    return command


def _limited(fault: Fault, began_ms: int, ended_ms: int | None, end_ms: int) -> Fault:
    """Write the duration out. Without `--for`, a command has a default, but a step lasts until the end."""
    verb, options = fault.verb, fault.options
    if verb.name in _ONCE and not fault.for_ms:
        return changed(fault, options={"times": 1, **options})
    if usual := fault.for_ms or verb.options.get("for_ms"):
        fault = changed(fault, options={**verb.implied(options), **options, "for_ms": usual})
        ended_ms = ended_ms or end_ms
    return fault if ended_ms is None else fault.ended_after(ended_ms - began_ms)


def _undoes(verb: Action, nodes: frozenset[str], fault: _Draft) -> bool:
    opposite = fault.step.fault.verb.undone_by if fault.step.fault else None
    if verb.ends_faults:
        return verb.name in ("heal", opposite) and bool(nodes & fault.nodes)
    return verb.name.replace("restart", "start") == opposite and nodes >= fault.nodes


def _translated(
    verb: Action, nodes: frozenset[str], faults: Sequence[_Draft], frame: ClusterFrame | None
) -> str:
    """Return a selector that relates to the standing faults as these nodes did; empty if their numbers must do."""
    if same := [one for one in faults if one.nodes == nodes]:
        return same[-1].name()
    if not verb.counts:
        parts = [one for one in faults if one.role and one.nodes <= nodes]
        if not parts and len(nodes) == 1 and not verb.ends_faults:
            return "random"
        rest = nodes.difference(*(one.nodes for one in parts))
        return ",".join([*(one.name() for one in parts), *sorted(rest)])
    if len(nodes) > 1 or any(nodes & one.nodes for one in faults if one.role):
        return ""
    if frame and (leader := frame.leader()) and frame.names(leader) in nodes:
        return "leader"
    return ",-".join(["random", *(one.name() for one in faults if one.role)])


# --- knobs and the cluster --------------------------------------------------------------


def _knob_steps(
    recording: Recording, first: ClusterFrame, times: range, *, has_removals: bool
) -> Iterator[_Draft]:
    """Compare the knobs after each event. With `has_removals`, other steps remove nodes."""
    known = first.knobs
    for event in recording.events():
        if event.unix_ms not in times or event.kind not in (TUNED, "started", "removed"):
            continue
        frame = recording.frame_from(event.unix_ms + 1) or recording.latest()
        if known is None or frame is None or (now := frame.knobs) is None:
            continue
        if event.kind != TUNED:
            now = changed(known, nodes=now.nodes, regions=now.regions)
            is_removal = has_removals and now.nodes < known.nodes
            is_played = is_removal or any(one.action == "churn" for one in frame.faults)
            known = now if is_played else changed(known, regions=now.regions)
        elif now.nodes != known.nodes:
            known = changed(known, regions=now.regions)  # the new members get their places
        yield from (_Draft(event.unix_ms, step) for step in _turning(known, now, first))
        known = now


def _turning(before: Knobs, after: Knobs, frame: ClusterFrame) -> list[Step]:
    changes = {
        x: y for x, y in changes_to(after, before).items() if not KNOBS[x].refusal(frame.kind)
    }
    return [Step(do=Tune.confirmed(changes))] if changes else []


def _first_knobs(first: ClusterFrame, shape: ScenarioCluster) -> list[Step]:
    """Return the step for the knobs that `[cluster]` lacks."""
    if first.knobs is None:
        return []
    keys = ("nodes", "engine", "slow", "power_loss", *texts_of(shape))
    given = Knobs(**{key: getattr(first.knobs, key) for key in keys}, **shape.timers._asdict())
    if first.knobs.wal == with_policy(given, shape.settings()["wal"]).wal:
        given = changed(given, wal=first.knobs.wal)  # every test begins with this policy
    return _turning(given, first.knobs, first)


def _shape(first: ClusterFrame) -> ScenarioCluster:
    knobs, usual = first.knobs or Knobs(), Knobs()
    own: dict[str, Any] = {"groups": first.groups, "hold": bool(first.held())}
    for key in ("engine", "slow", "election_ms_min", "election_ms_max"):
        if getattr(knobs, key) != getattr(usual, key):
            own[key] = getattr(knobs, key)
    own = {key: value for key, value in own.items() if key in first.kind.scenario_keys}
    own |= texts_of(knobs)
    own["power_loss"] = knobs.power_loss and "power_loss" in first.kind.settings
    return ScenarioCluster(len(first.nodes), server=first.server, kind=first.kind_name, **own)


def _own_traffic(recording: Recording, first: ClusterFrame) -> Traffic | None:
    """Return the workload of the test or of `up --workload`, if the files around the recording still have it."""
    data = recording.path.absolute().parent.parent
    with suppress(CommandError):
        if (data.parent / "evidence.json").is_file() and (data.parent / "history.jsonl").is_file():
            return load(data.parent / "scenario.toml").workload
        if first.guests and (spec := load_spec(data)) and spec.workload:
            return Traffic(spec.workload, spec.workload_rate, len(first.nodes))
    return None


def _traffic(first: ClusterFrame, steps: Sequence[Step]) -> Traffic:
    """A recording has no requests. Choose a workload that the faults can hit."""
    if first.guests and not first.server:
        return Traffic("lin-kv", _GUEST_RATE, len(first.nodes))
    traffic = Traffic(rate=_SLOW_RATE) if first.knobs and first.knobs.slow else Traffic()
    apis = {_api_of(x.fault) for x in steps if x.fault and x.fault.verb.group == "client"}
    if "kafka" in apis:
        return replace(traffic, kind="log", api="kafka")
    return replace(traffic, api="etcd") if apis and not first.server else traffic


def _api_of(fault: Fault) -> str:
    if "requests" in fault.options:
        return api_of(str(fault.options["requests"]))
    return str(fault.options.get("api", fault.verb.api))
