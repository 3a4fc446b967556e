"""Saves a plan as JSON, so that people can keep it, edit it, and run it again.

    {"schema": "raftdeck.schedule/1", "plan": {…the fields of `Plan`…}, "expect": "…"}

`expect` says how the run is known to fail. It is only a note for the reader.
"""

from __future__ import annotations

import json
import re
from dataclasses import asdict
from enum import Enum
from typing import Final

import msgspec

from cluster.client.types import read_mode
from cluster.sim.world.plan import Plan
from cluster.system.documents import prepared
from cluster.system.text import TextError, parse_json
from node.config import TIMER_MS_MAX
from node.formats import NewerFormatError, check_format

SCHEMA: Final = "raftdeck.schedule/1"


class ScheduleError(ValueError):
    """The document is not a schedule. The text says where it is wrong."""


def encode_plan(plan: Plan, expect: str = "") -> str:
    """Return the document of a plan."""
    document = {"schema": SCHEMA, "expect": expect, "plan": asdict(plan)}
    return json.dumps(document, indent=1, default=_plain) + "\n"


def decode_plan(text: str) -> Plan:
    """Return the plan of a document. `ScheduleError` names the mistake."""
    try:
        document = parse_json(text, "schedule")
    except TextError as error:
        raise ScheduleError(str(error).removeprefix("schedule: ")) from None
    _check_schema(document.get("schema") if isinstance(document, dict) else None)
    try:
        plan = msgspec.convert(prepared(document.get("plan"), Plan, "plan"), Plan)
    except msgspec.ValidationError as error:
        what, _, path = str(error).replace("`", "").partition(" - at $")
        place = re.sub(r"\[(\d+)\]\.?", lambda found: f" {int(found[1]) + 1} ", path)
        raise ScheduleError(f"plan{place.rstrip()}: {what}") from None
    except ValueError as error:
        raise ScheduleError(str(error)) from None
    _check_values(plan)
    return plan


def _check_values(plan: Plan) -> None:
    """Check what the types cannot say."""
    for mode in plan.reads:
        try:
            read_mode(mode)
        except ValueError as error:
            raise ScheduleError(f"plan.reads: {error}") from None
    parts = {"plan.": plan, "plan.links.": plan.links, "plan.disk.": plan.disk}
    faults = {f"plan.faults {number} ": fault for number, fault in enumerate(plan.faults, 1)}
    for place, part in {**parts, **faults}.items():
        for name, value in msgspec.to_builtins(part).items():
            if isinstance(value, int) and value < 0 and name != "seed":
                raise ScheduleError(f"{place}{name}: {value} is negative; give 0 or more")
    if plan.nodes < 1 or plan.clients < 1 or plan.groups < 1 or not plan.value_bytes:
        raise ScheduleError("plan: at least one node, one client, one group and one size of values")
    if (size := min(plan.value_bytes)) < 0:
        raise ScheduleError(f"plan.value_bytes: {size} is negative; give 0 or more")
    if not plan.dlog_groups and not (plan.keys and plan.reads):
        raise ScheduleError(f"plan.{'reads' if plan.keys else 'keys'}: give at least one")
    if not 0 < plan.heartbeat_ms < plan.election_ms_min <= plan.election_ms_max <= TIMER_MS_MAX:
        raise ScheduleError(
            f"plan: 0 < heartbeat_ms < election_ms_min <= election_ms_max <= {TIMER_MS_MAX} does not"
            f" hold for {plan.heartbeat_ms}, {plan.election_ms_min}, {plan.election_ms_max}"
        )


def _check_schema(schema: object) -> None:
    if found := re.fullmatch(r"raftdeck\.schedule/([0-9]{1,9})", str(schema)):
        try:
            check_format("schema", int(found[1]), 1)
        except NewerFormatError as error:
            raise ScheduleError(str(error)) from None
    if schema != SCHEMA:
        raise ScheduleError(f"no schedule: its schema must be {SCHEMA}")


def _plain(value: object) -> object:
    if isinstance(value, Enum):
        return value.value
    raise TypeError(f"{value!r} has no place in a schedule")
