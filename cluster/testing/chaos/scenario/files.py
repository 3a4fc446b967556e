"""Finds, reads and writes the files of scenarios."""

import re
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from cluster.common.exits import CommandError, UsageError
from cluster.common.scenario_terms import NEMESES
from cluster.common.text.documents import prepared
from cluster.common.text.plain import TextError, read_toml
from cluster.common.text.suggestions import as_choice, did_you_mean
from cluster.emulator.knobs.placement import size_of
from cluster.emulator.status.expectation import Expectation
from cluster.testing.chaos.scenario.checks import KEYS_OF_KINDS, check
from cluster.testing.chaos.scenario.expectations import OF_WRITES
from cluster.testing.chaos.scenario.script import (
    Scenario,
)
from cluster.testing.chaos.scenario.tables import read_scenario, scenario_table, step_table
from cluster.testing.chaos.workloads import CLIENT_WORKLOADS, WORKLOADS
from cluster.testing.chaos.workloads.catalog import CLIENT_API, located
from node.config import (
    ENGINES,
)
from wal.arguments import expand_home

SCENARIOS: Final = Path(__file__).parent / "scenarios"
STAGES: Final = (
    Path(__file__).parent / "raft_stages"
)  # a folder "stages" would hide the released function
"""The scenarios of the track "Write your own Raft". They need a user's program."""
OPTIONAL_STAGES: Final = ("raft-snapshots", "raft-retries", "raft-members")
"""`raftdeck test own-raft` does not run these."""
OF_PROCESSES: Final = ("memory_mb_max", "descriptors_max")
"""The limits on the processes of the nodes."""
FILE_BYTES_MAX: Final = 1 << 20
_OF_OWN_STORE: Final = frozenset(("keys", "skew", "value_bytes", "input", "api"))
"""With one of these keys, `lock` and `bank` are the workloads for raftdeck's own clients."""


def names() -> list[str]:
    """Return the names of the scenarios that come with raftdeck."""
    return sorted(path.stem for path in SCENARIOS.glob("*.toml"))


def stages() -> list[str]:
    """Return the names of the required stages for a user's own Raft."""
    return sorted(path.stem for path in STAGES.glob("*.toml") if path.stem not in OPTIONAL_STAGES)


def load(where: str | Path, *, server: str = "") -> Scenario:
    """Read and check a scenario, by its name or its path. Raises `CommandError` (usage).

    With the name of a `server`, a workload for a user's nodes is read as one for a user's client.
    """
    path = SCENARIOS / f"{where}.toml" if where in names() else Path(expand_home(where))
    path = STAGES / f"{where}.toml" if where in (*stages(), *OPTIONAL_STAGES) else path
    if path.is_dir():
        hint = "name a scenario file, or one finished run for `raftdeck test --shrink`"
        if (script := path / "repro.sh").is_file():
            hint = f"to repeat it, run: sh {shlex.quote(str(script))}"
        raise UsageError(f"{where} is a directory; {hint}")
    if not path.is_file():
        hint = did_you_mean(str(where), [*names(), *stages(), *OPTIONAL_STAGES])
        raise UsageError(f"{where}: no such scenario or file{hint}; see: raftdeck test --list")
    try:
        document = {"name": path.stem} | read_toml(path, limit=FILE_BYTES_MAX)
        ignored = _remove_writer(document.get("cluster"))
        scenario = read_scenario(prepared(document, Scenario)).noting(*ignored)
        scenario = replace(scenario, is_built_in=path.parent == SCENARIOS)
        kind = located(as_choice(scenario.workload.kind, WORKLOADS), path.parent)
        shape = replace(scenario.cluster, engine=as_choice(scenario.cluster.engine, ENGINES))
        shape = shape.on_hardware({}, path.parent)
        if "nodes" not in document.get("cluster", ()):
            shape = replace(shape, nodes=size_of(shape.regions) or shape.nodes)
        scenario = replace(scenario, cluster=shape, workload=replace(scenario.workload, kind=kind))
        kinds = tuple(as_choice(kind, NEMESES) for kind in scenario.nemesis.faults)
        scenario = replace(scenario, nemesis=replace(scenario.nemesis, faults=kinds))
        is_for_client = server and kind in CLIENT_WORKLOADS and path.parent != SCENARIOS
        if is_for_client and _OF_OWN_STORE.isdisjoint(scenario.chosen("workload")):
            scenario = replace(scenario, workload=replace(scenario.workload, api=CLIENT_API))
        if server and (scenario.has_guests or scenario.workload.api == CLIENT_API):
            scenario = replace(scenario, cluster=replace(scenario.cluster, server=server))
        if scenario.has_guests and "concurrency" not in document["workload"]:
            traffic = replace(scenario.workload, concurrency=scenario.cluster.nodes)
            scenario = replace(scenario, workload=traffic)
        check(scenario)
    except TextError:
        raise  # it names the file itself
    except (OSError, ValueError, RecursionError, msgspec.ValidationError, CommandError) as error:
        why = re.sub(r"step\[(\d+)\]\.?", lambda found: f"step {int(found[1]) + 1} ", str(error))
        raise UsageError(
            f"{path}: {why.replace('`$.', '`').replace(' `', ' ').replace('`', '')}"
        ) from None
    return scenario


def _remove_writer(table: object) -> list[str]:
    """Take a lesson's key `writer` out of a `[cluster]`, and return the note about it."""
    writer = table.pop("writer", True) if isinstance(table, dict) else True
    if not isinstance(writer, bool):
        raise UsageError(f"cluster.writer: expected true or false, got {writer!r}")
    return [] if writer else ["cluster.writer = false is ignored: [workload] sets the clients"]


def is_shipped(scenario: Scenario) -> bool:
    """Tell whether a scenario comes with raftdeck, and is unchanged."""
    return scenario == _original_of(scenario)


def has_shipped_limit(scenario: Scenario, key: str) -> bool:
    """Tell whether a limit of `invariants` is set, and comes with raftdeck. A limit of the user is never left out."""
    limit = getattr(scenario.invariants, key)
    original = _original_of(scenario)
    return limit is not None and original is not None and limit == getattr(original.invariants, key)


def without_shipped_limits(scenario: Scenario, keys: Sequence[str], where: str) -> Scenario:
    """Remove those of these limits that come with raftdeck, and note that they are not checked `where`."""
    shipped = [key for key in keys if has_shipped_limit(scenario, key)]
    scenario = replace(scenario, invariants=replace(scenario.invariants, **dict.fromkeys(shipped)))
    return scenario.noting(*(f"invariants.{key} is not checked {where}" for key in shipped))


def has_shipped_write_checks(scenario: Scenario) -> bool:
    """Tell whether the steps that expect writes, or none, come with raftdeck."""

    def checks(one: Scenario) -> list[Expectation | None]:
        return [step.expect for step in one.step if step.expect in OF_WRITES]

    original = _original_of(scenario)
    return original is not None and checks(scenario) == checks(original)


def _original_of(scenario: Scenario) -> Scenario | None:
    """Return the built-in scenario from which this one was made."""
    return load(scenario.name) if scenario.is_built_in and scenario.name in names() else None


def as_toml(scenario: Scenario) -> str:
    """Return a file for a scenario, with every setting."""
    return _toml(scenario, lambda _table, _key: True)


def as_short_toml(scenario: Scenario) -> str:
    """Return a file for a scenario, without the settings that have their default."""
    return _toml(scenario, _is_needed)


def _is_needed(table: Any, key: str) -> bool:
    """The defaults of `nodes` and `concurrency` depend on other keys, and a reader wants to see `kind`."""
    if isinstance(table, dict) or key in ("seconds", "nodes", "concurrency", "kind"):
        return True
    usual = Scenario("") if isinstance(table, Scenario) else type(table)()
    return bool(getattr(table, key) != getattr(usual, key))


def _toml(scenario: Scenario, is_wanted: Callable[[Any, str], bool]) -> str:
    """A value in JSON is also one in TOML."""
    whole = scenario_table(scenario)
    tables: list[tuple[str, Any, dict[str, Any]]] = [("", scenario, whole)]
    heads = ["cluster", "workload", "invariants", "mix"]
    if scenario.nemesis.faults:
        heads.append("nemesis")
    tables += [(f"[{name}]", getattr(scenario, name), whole[name]) for name in heads]
    tables += [("[[step]]", step, step_table(step)) for step in scenario.step]
    foreign = {"step", "is_built_in"}.union(*KEYS_OF_KINDS.values()) - scenario.kind.scenario_keys
    foreign |= set() if scenario.stage else {"stage"}
    lines = []
    for head, part, table in tables:
        pairs = []
        for key, value in table.items():
            is_plain = value not in (None, "") and not isinstance(value, dict)
            if is_plain and key not in foreign and is_wanted(part, key):
                name = key if key.isidentifier() else msgspec.json.encode(key).decode()
                pairs.append(f"{name} = {msgspec.json.encode(value).decode()}")
        if pairs or head == "[[step]]":
            lines += ["", head, *pairs]
    return "\n".join(lines).strip() + "\n"
