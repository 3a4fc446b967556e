"""Turns a selector (`n3`, `leader`, `followers,n5`, …) into node ids.

A pure function of a text, a frame and (for `random`) a generator. `SELECTORS` is the table for the help.

A *term* is one selector of a comma-separated list. A *part* is a set of nodes that run one server of a recipe, such as an
application or its etcd. The *serving* part is the one that clients use; without parts, it is the whole cluster.
"""

import random
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.common.exits import CommandError, Exit, UsageError
from cluster.common.text.suggestions import choices, did_you_mean
from cluster.emulator import status
from cluster.emulator.kind.parts import Part, part_named
from cluster.emulator.status.states import ProcessState

SELECTOR_LENGTH_MAX: Final = 256

_NODE = re.compile(r"n?([0-9]{1,9})")
_LEADER = re.compile(r"leader:([0-9]{1,9})")
_PARTITION = re.compile(r"(?i:leader):([\w.-]+)(?:/([0-9]{1,9}))?")
_COORDINATOR = re.compile(r"(?i:coordinator):(.+)")
_REGION = re.compile(r"region:([a-z][a-z0-9_-]*)")
_OF_PART = re.compile(r"(?!leader:|coordinator:)([a-z][a-z0-9_]*):([a-z]+)")


class NoPartitionLeaderError(CommandError):
    """A partition has no leader. A new one has none for a moment."""


@dataclass(frozen=True, slots=True)
class Selection:
    """The selected nodes in ascending order, and notes about the selection for the user."""

    nodes: tuple[int, ...]
    notes: tuple[str, ...] = ()


def _all(frame: status.frames.ClusterFrame) -> list[int]:
    return [node_frame.node for node_frame in frame.nodes]


def _in_state(*states: ProcessState) -> Callable[[status.frames.ClusterFrame], list[int]]:
    """Return a function that selects the nodes whose process is in one of these states."""
    return lambda frame: [
        node_frame.node for node_frame in frame.nodes if node_frame.process.state in states
    ]


def _followers(frame: status.frames.ClusterFrame) -> list[int]:
    """Return the running nodes of the serving part that neither lead nor are learners."""
    excluded = {*_leaders(frame.serving()), *frame.learners()}
    return [node for node in _UP(frame.serving()) if node not in excluded]


def _leaders(frame: status.frames.ClusterFrame) -> list[int]:
    """Return all leaders. Without any, `_leader` raises the error that says why."""
    return list(frame.leaders()) or [_leader(frame, 0)]


def _majority(frame: status.frames.ClusterFrame) -> list[int]:
    """Return the smallest majority: the voters with the lowest numbers."""
    learners = frame.learners()
    nodes = [node for node in _all(frame.serving()) if node not in learners]
    return nodes[: len(nodes) // 2 + 1]


def _minority(frame: status.frames.ClusterFrame) -> list[int]:
    """Return the nodes of the serving part that are not in `_majority`, including the learners."""
    majority = _majority(frame)
    return [node for node in _all(frame.serving()) if node not in majority]


_UP = _in_state(ProcessState.RUNNING)

_BY_ROLE: Final = ("leader", "follower")
_SETS: Final[Mapping[str, Callable[[status.frames.ClusterFrame], list[int]]]] = {
    "leader": lambda frame: [_leader(frame, 0)],
    "leaders": _leaders,
    "followers": _followers,
    "majority": _majority,
    "minority": _minority,
    "newest": lambda frame: _all(frame)[-1:],
    "up": _UP,
    "frozen": _in_state(ProcessState.FROZEN),
    "down": _in_state(ProcessState.KILLED, ProcessState.STOPPED, ProcessState.CRASHED),
    "all": _all,
}

_WORDS: Final = (*_SETS, "follower", "random")
"""They can follow the name of a part."""

SELECTORS: Final[Mapping[str, str]] = {
    "n3, 3": "the node with this number",
    "leader": "the leader of group 0",
    "leader:7": "the leader of group 7",
    "leader:orders/2": "the leader of this partition of a topic or log; without /2: of its only one",
    "coordinator:billing": "the coordinator of this Kafka consumer group or transactional id",
    "leaders": "all leaders of a sharded server (`leader` is one of them), or of all parts",
    "followers": "the running nodes that do not lead group 0, without learners",
    "follower": "one of them, chosen with --seed",
    "majority": "the smallest majority: the nodes with the lowest numbers",
    "minority": "all nodes that are not in `majority`",
    "newest": "the node with the highest number",
    "up": "the nodes that run",
    "frozen": "the nodes that are paused",
    "down": "the nodes that are killed, stopped or crashed",
    "random": "one node to which the verb applies, chosen with --seed",
    "all": "every node",
    "region:eu": "the nodes in this region (up --regions)",
    "app:leader": "any of these words within one part of a recipe, such as etcd:all or app:random",
}


def describe_selectors() -> str:
    """Return the table of selectors as lines of text, for help."""
    width = max(map(len, SELECTORS))
    return "\n".join(f"{name:<{width}}  {help}" for name, help in SELECTORS.items())


def is_selector(term: str) -> bool:
    """Tell whether a word has the form of a selector. It need not match a node of any running cluster."""
    term = term.lower()
    if _REGION.fullmatch(term):
        return True
    if match := _OF_PART.fullmatch(term):  # PART:WORD, such as "app:leader"
        return match[2] in _WORDS
    return (
        any(pattern.fullmatch(term) for pattern in (_NODE, _PARTITION, _COORDINATOR))
        or term in SELECTORS
    )


def check_parts(text: str, parts: Sequence[Part]) -> None:
    """Raise `UsageError` if a selector in `text`, such as "app:leader", names a part that is not in `parts`."""
    # In a scenario, a "-" before a term excludes its nodes.
    for term in re.split(",-?", text.lower()):
        if (match := _OF_PART.fullmatch(term.strip())) and not _region_in(term.strip(), parts):
            part_named(parts, match[1])  # raises for an unknown name


def regions_in(selectors: Sequence[str]) -> set[str]:
    """Return the regions that selectors such as "region:eu" name, also excluded ones (",-region:eu").

    "region:leader" and the like are left out, because they may select within a part that is called "region".
    """
    terms = (_REGION.fullmatch(term) for term in re.split(",-?", ",".join(selectors).lower()))
    return {found[1] for found in terms if found and found[1] not in _WORDS}


def _region_in(term: str, parts: Sequence[Part]) -> str:
    """Return the region that a selector such as "region:eu" names; empty for any other selector.

    If a recipe has a part that is called "region", then "region:leader" selects within that part.
    """
    match = _REGION.fullmatch(term)
    if not match:
        return ""
    name = match[1]
    is_of_part = name in _WORDS and any(part.name == "region" for part in parts)
    return "" if is_of_part else name


def _of_region(frame: status.frames.ClusterFrame, name: str) -> list[int]:
    """Return the nodes of a region. Raises `CommandError` if the region is unknown or empty."""
    hardware = frame.hardware
    if name not in hardware.regions:
        advice = (
            choices(name, hardware.regions)
            if hardware.regions
            else "; to have regions: raftdeck tune --regions us,eu,asia"
        )
        raise UsageError(f"there is no region {name!r} in cluster {frame.name!r}{advice}")
    if not (nodes := hardware.by_region(_all(frame)).get(name)):
        raise CommandError(Exit.FAILED, f"selector 'region:{name}': there is no such node now")
    return list(nodes)


def refuse_coordinators(text: str) -> None:
    """Raise `UsageError` if `text` has a "coordinator:NAME" selector. Call it for a cluster without Kafka's API."""
    for term in map(str.strip, text.split(",")):
        if _COORDINATOR.fullmatch(term):
            raise _needs_kafka(term)


def _needs_kafka(term: str) -> UsageError:
    return UsageError(f"selector {term!r} needs a cluster that was started with --kafka")


def select(
    text: str,
    frame: status.frames.ClusterFrame,
    *,
    candidates: tuple[int, ...] | None = None,
    seed: int | None = None,
) -> Selection:
    """Find the nodes for a list of selectors, separated by commas.

    `candidates` is what `random` chooses from (default: the running nodes). Raises `CommandError`: usage
    for a name that does not exist, failed for one that matches no node now.
    """
    from cluster.emulator.status.symbols import INFERRED, are_roles_inferred

    if len(text) > SELECTOR_LENGTH_MAX:
        raise CommandError(Exit.USAGE, f"the selector is too long: {len(text)} characters")
    nodes: set[int] = set()
    notes: list[str] = []
    frame = frame.as_last_reported()  # a leader whose status is late still leads
    for term in text.split(","):
        found, note = _select_one(term.strip(), frame, candidates, seed)
        nodes.update(found)
        if note:
            notes.append(note)
        if term.strip().lower().startswith(_BY_ROLE) and are_roles_inferred(frame):
            notes.append(
                f"{term.strip()} is {frame.names.join(found)}, as {INFERRED} from the program's messages"
            )
    return Selection(tuple(sorted(nodes)), tuple(notes))


def _select_one(
    typed: str,
    frame: status.frames.ClusterFrame,
    candidates: tuple[int, ...] | None,
    seed: int | None,
) -> tuple[list[int], str]:
    """Return the nodes for one selector, and a note for the user if the choice was random."""
    term = typed.lower()
    if any(part.name == term for part in frame.parts if part.name):
        term += ":all"  # the bare name of a part means all its nodes
    if region := _region_in(term, frame.parts):
        return _of_region(frame, region), ""
    if match := _OF_PART.fullmatch(term):
        return _select_in_part(frame, match[1], match[2], candidates, seed)
    if match := _NODE.fullmatch(term):
        node = frame.names.number(match[1])
        if node in _all(frame):
            return [node], ""
    elif match := _LEADER.fullmatch(term):
        group = int(match[1])
        if group < frame.groups:
            return [_leader(frame, group)], ""
    # The names of topics and consumer groups are case-sensitive, so these two patterns match the text as typed.
    elif match := _PARTITION.fullmatch(typed):
        return [_partition_leader(frame, match[1], match[2])], ""
    elif match := _COORDINATOR.fullmatch(typed):
        return [_coordinator(frame, match[1])], ""
    elif term == "random":
        return _random(frame, candidates, seed, term)
    elif term == "follower":
        return _random(frame, tuple(_followers(frame)), seed, term)
    elif term == "leader" and len(leaders := _leaders(frame.serving())) > 1:
        # A sharded server has several leaders, and "leader" means one of them.
        return _random(frame, tuple(leaders), seed, term)
    elif term in _SETS:
        found = _SETS[term](frame)
        if not found:
            raise CommandError(Exit.FAILED, f"selector {term!r}: there is no such node now")
        return found, ""
    raise CommandError(
        Exit.USAGE,
        f"no node {term!r} in cluster {frame.name!r}; choose from: {_valid_selectors(frame)}",
    )


def _select_in_part(
    frame: status.frames.ClusterFrame,
    name: str,
    word: str,
    candidates: tuple[int, ...] | None,
    seed: int | None,
) -> tuple[list[int], str]:
    """Return the nodes and the note for the selector `name:word`, where `name` is a part of the recipe."""
    part = part_named(frame.parts, name)
    if word not in _WORDS:
        raise UsageError(f"selector '{name}:{word}': there is no {word!r}{choices(word, _WORDS)}")
    candidates_in_part = (
        None if candidates is None else tuple(node for node in candidates if node in part.nodes)
    )
    try:
        nodes, note = _select_one(word, frame.of_part(part), candidates_in_part, seed)
    except CommandError as error:
        # The error quotes only `word`. Show the selector as the user typed it.
        text = str(error).replace(repr(word), repr(f"{name}:{word}"))
        raise CommandError(error.exit_code, text) from None
    return nodes, f"{name}:{note}" if note else ""


def _random(
    frame: status.frames.ClusterFrame,
    candidates: tuple[int, ...] | None,
    seed: int | None,
    term: str,
) -> tuple[list[int], str]:
    """Pick one of the candidates (default: the running nodes), with a note that tells how to repeat the choice."""
    pool = sorted(_UP(frame) if candidates is None else candidates)
    if not pool:
        raise CommandError(Exit.FAILED, f"selector {term!r}: there is no node to choose from")
    used_seed = random.SystemRandom().randrange(1 << 32) if seed is None else seed
    node = random.Random(used_seed).choice(pool)
    return [node], f"{term} picked {frame.names(node)} (--seed {used_seed})"


def _leader(frame: status.frames.ClusterFrame, group: int) -> int:
    """Return the leader of a group. Raises `CommandError` with the reason if none is known."""
    from cluster.emulator.status.symbols import has_roles, why_leader_unknown

    if has_roles(frame) and (why := why_leader_unknown(frame, group)):
        raise CommandError(Exit.FAILED, why)
    leader = frame.leader(group)
    parts = frame.serving().parts
    # The recipe has named parts, so the error names the one that serves clients.
    if leader is None and parts and (name := parts[0].name):
        if not parts[0].has_roles:
            raise CommandError(Exit.FAILED, f"the part {name} has no [role], so no leader is known")
        advice = f"wait for one with: raftdeck status --wait {name}:leader=1"
        raise CommandError(Exit.FAILED, f"no node leads {name} at present; {advice}")
    if leader is None and not has_roles(frame):
        raise CommandError(Exit.FAILED, f"{frame.kind.words.no_leader}; name a node, such as n1")
    if leader is None:
        raise CommandError(
            Exit.FAILED,
            f"no node leads group {group} at present; wait for one with:"
            " raftdeck status --wait leader=all",
        )
    return leader


def _partition_leader(frame: status.frames.ClusterFrame, log: str, number: str | None) -> int:
    """Return the leader of a partition of a topic or log. Without `number`, the log must have only one."""
    from cluster.emulator.status import dlog, kafka

    if any(part.name == log for part in frame.parts) and not kafka.is_real(frame):
        raise UsageError(f"selector 'leader:{log}': write {log}:leader for the leader of this part")
    if frame.server:  # a real server: ask Kafka's metadata instead of raftdeck's distributed logs
        if number is None and any(
            row.number for row in kafka.partitions(frame) if row.topic == log
        ):
            raise _several_partitions_error(log)
        return _of_real_kafka(lambda: kafka.leader_of(frame, log, int(number or 0)))
    all_rows = dlog.partitions(frame)
    rows = {row.number: row for row in all_rows if row.log == log}
    if number is None and any(partition > 0 for partition in rows):
        raise _several_partitions_error(log)
    row = rows.get(int(number or 0))
    name = f"{log}/{number or 0}"
    if row is not None:
        sessions = frame.brokers
        # With Kafka's gateways, the leader is the broker that clients are told. Otherwise it is the sequencer.
        leader = sessions.roles(row.id, row.replicas).leader if sessions else row.sequencer
        if leader > 0:
            return leader
    # The statuses may list only some partitions. A missing one surely does not exist only if all are listed.
    total = max((report.total for report in dlog.reports(frame).values()), default=0)
    if row is None and len(all_rows) >= total:
        known = [f"{row.log}/{row.number}" for row in all_rows]
        problem = f"there is no partition {name}{did_you_mean(name, known)}"
    else:
        problem = f"no node reports that it leads {name} at present"
    raise NoPartitionLeaderError(Exit.FAILED, f"{problem}; see: raftdeck dlog ls")


def _several_partitions_error(log: str) -> UsageError:
    return UsageError(f"{log} has several partitions; name one, as in leader:{log}/0")


def _of_real_kafka(find: Callable[[], int]) -> int:
    """Run a lookup in a real Kafka's metadata, and turn its `LookupError` into a command's error."""
    try:
        return find()
    except LookupError as error:
        raise NoPartitionLeaderError(Exit.FAILED, f"{error}; see: raftdeck status") from None


def _coordinator(frame: status.frames.ClusterFrame, name: str) -> int:
    """Return the coordinator of a consumer group or transactional id.

    As in Kafka, every name has a coordinator, also before its first use.
    """
    from cluster.emulator.status.brokers import coordinator
    from cluster.emulator.status.kafka import coordinator_of

    if frame.server:  # a real server, not raftdeck's own nodes
        return _of_real_kafka(lambda: coordinator_of(frame, name))
    if frame.brokers is None:
        raise _needs_kafka(f"coordinator:{name}")
    if not (registered_brokers := frame.able_brokers()):
        raise CommandError(Exit.FAILED, f"no node can coordinate {name!r}; see: raftdeck status")
    return coordinator(name, registered_brokers, frame.brokers)


def _valid_selectors(frame: status.frames.ClusterFrame) -> str:
    """List the selectors that work in this cluster, for an error message."""
    valid = [frame.names.join(_all(frame), ", "), "leader"]
    valid.append("leader:GROUP" if frame.groups > 1 else "leader:0")
    # "leader" is listed already. Without parts, "leaders" would mean the same.
    valid += [name for name in _SETS if name != "leader" and (frame.parts or name != "leaders")]
    valid += ["follower", "random"]
    if frame.kind.runs_raft or any(
        node_frame.server and node_frame.server.kafka for node_frame in frame.nodes
    ):
        valid += ["leader:TOPIC/PARTITION", "coordinator:NAME"]
    valid += [f"region:{name}" for name in frame.hardware.by_region(_all(frame))]
    for part in frame.parts:
        if part.name:
            valid += [part.name, f"{part.name}:leader"]
    return ", ".join(valid)
