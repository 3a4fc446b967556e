"""Saves a plan as JSON, so that people can keep it, edit it, and run it again.

    {"schema": "raftdeck.schedule/1", "plan": {…the fields of `Plan`…}, "expect": "…"}

`expect` says how the run is known to fail. It is only a note for the reader.
"""

import json
import re
from typing import Final

import msgspec

from cluster.client.types import read_mode
from cluster.common.text.documents import prepared
from cluster.common.text.plain import TextError, parse_json
from cluster.testing.sim.world.liveness.lasting import Lasting
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.schedule import GUESTS_ONLY
from node.config import TIMER_MS_MAX, Timers
from node.formats import NewerFormatError, check_format
from node.hardware.notation import read_hardware, texts_of
from wal.policy import fixed_changes, policy_of_text

SCHEMA: Final = "raftdeck.schedule/1"
GUEST_SCHEMA: Final = "raftdeck.guest-schedule/2"
"""Of a `GuestPlan`. It names no program, so a file cannot start one."""
_GUEST_SCHEMA_1: Final = "raftdeck.guest-schedule/1"
"""It lacks some fields, whose defaults give the run that it always gave."""


class ScheduleError(ValueError):
    """The document is not a schedule. The text says where it is wrong."""


def encode_plan(plan: object, expect: str = "") -> str:
    """Return the document of a `Plan` or a `GuestPlan`."""
    schema = SCHEMA if isinstance(plan, Plan) else GUEST_SCHEMA
    document = {"schema": schema, "expect": expect, "plan": msgspec.to_builtins(plan)}
    return json.dumps(document, indent=1) + "\n"


def decode_as[PlanT](kind: type[PlanT], text: str) -> PlanT:
    """Return the `Plan` or `GuestPlan` of a document. `ScheduleError` names the mistake."""
    try:
        document = parse_json(text, "schedule")
    except TextError as error:
        raise ScheduleError(str(error).removeprefix("schedule: ")) from None
    schema = document.get("schema") if isinstance(document, dict) else None
    _check_schema(schema, SCHEMA if kind is Plan else GUEST_SCHEMA)
    try:
        plan = msgspec.convert(prepared(document.get("plan"), kind, "plan"), kind)
    except msgspec.ValidationError as error:
        what, _, path = str(error).replace("`", "").partition(" - at $")
        place = re.sub(r"\[(\d+)\]\.?", lambda found: f" {int(found[1]) + 1} ", path)
        raise ScheduleError(f"plan{place.rstrip()}: {what}") from None
    except ValueError as error:
        raise ScheduleError(str(error)) from None
    if isinstance(plan, Plan):
        _check_values(plan)
        _check_policy_changes(plan)
        _check_machines(plan)
    return plan


def _check_values(plan: Plan) -> None:
    """Check what the types cannot say."""
    for mode in plan.reads:
        try:
            read_mode(mode)
        except ValueError as error:
            raise ScheduleError(f"plan.reads: {error}") from None
    parts = {"plan.": plan, "plan.links.": plan.links, "plan.disk.": plan.disk}
    if plan.lasting is not None:
        parts["plan.lasting."] = plan.lasting
        _check_lasting(plan, plan.lasting)
    faults = {f"plan.faults {number} ": fault for number, fault in enumerate(plan.faults, 1)}
    turns = {f"plan.sync_turns {number} ": turn for number, turn in enumerate(plan.sync_turns, 1)}
    for place, part in {**parts, **faults, **turns}.items():
        for name, value in msgspec.to_builtins(part).items():
            if isinstance(value, int) and value < 0 and name != "seed":
                raise ScheduleError(f"{place}{name}: {value} is negative; give 0 or more")
    for place, fault in faults.items():
        if fault.kind in GUESTS_ONLY:
            raise ScheduleError(f"{place}kind: {fault.kind.value} needs a program (--bin)")
    if plan.nodes < 1 or plan.clients < 1 or plan.groups < 1 or not plan.value_bytes:
        raise ScheduleError(
            "plan: needs at least one node, one client, one group and one value size"
        )
    if (at_ns := min(plan.snapshots_at_ns, default=0)) < 0:
        raise ScheduleError(f"plan.snapshots_at_ns: {at_ns} is negative; give 0 or more")
    if (size := min(plan.value_bytes)) < 0:
        raise ScheduleError(f"plan.value_bytes: {size} is negative; give 0 or more")
    if not plan.dlog_groups and not (plan.keys and plan.reads):
        raise ScheduleError(f"plan.{'reads' if plan.keys else 'keys'}: give at least one")
    _check_timers("plan", plan.timers)
    for number, change in enumerate(plan.timer_changes, 1):
        _check_timers(place := f"plan.timer_changes {number}", change.timers)
        if change.at_ns < 0 or change.node < 1:
            raise ScheduleError(f"{place}: at_ns must be 0 or more, and node 1 or more")


def _check_lasting(plan: Plan, lasting: Lasting) -> None:
    if not all(lasting.outsiders):
        raise ScheduleError("plan.lasting.outsiders: give each node at least one fault")
    if lasting.change == "log" and not plan.dlog_groups:
        raise ScheduleError("plan.lasting.change: this plan has no log; set dlog_groups")


def _check_timers(place: str, timers: Timers) -> None:
    beat, low, high = timers
    if not 0 < beat < low <= high <= TIMER_MS_MAX:
        raise ScheduleError(
            f"{place}: expected 0 < heartbeat_ms < election_ms_min <= election_ms_max <="
            f" {TIMER_MS_MAX}, got {beat}, {low}, {high}"
        )


def _check_policy_changes(plan: Plan) -> None:
    for number, change in enumerate(plan.policy_changes, 1):
        place = f"plan.policy_changes {number}"
        try:
            fixed = fixed_changes(plan.policy, policy_of_text(change.policy, plan.policy))
        except ValueError as error:
            raise ScheduleError(f"{place}: {error}") from None
        if fixed:
            raise ScheduleError(f"{place}: a running log cannot change {', '.join(fixed)}")
        if change.at_ns < 0 or change.node < 1:
            raise ScheduleError(f"{place}: at_ns must be 0 or more, and node 1 or more")


def _check_machines(plan: Plan) -> None:
    for number, machines in enumerate(plan.machines, 1):
        if machines.at_ns < 0:
            raise ScheduleError(f"plan.machines {number}: at_ns must be 0 or more")
        try:
            read_hardware(**texts_of(machines))
        except ValueError as error:
            raise ScheduleError(f"plan.machines {number}: {error}") from None


def _check_schema(schema: object, wanted: str) -> None:
    if found := re.fullmatch(r"raftdeck\.(guest-)?schedule/([0-9]{1,9})", str(schema)):
        try:
            check_format("schema", int(found[2]), 2 if found[1] else 1)
        except NewerFormatError as error:
            raise ScheduleError(str(error)) from None
    schema = GUEST_SCHEMA if schema == _GUEST_SCHEMA_1 else schema
    if schema == wanted:
        return
    if schema == GUEST_SCHEMA:
        raise ScheduleError("is for your own node; give it to sim replay or sim watch, with --bin")
    if schema == SCHEMA:
        raise ScheduleError("is for raftdeck's own node; leave out --bin")
    raise ScheduleError(f"not a schedule: its schema must be {wanted}")
