"""The experiments about Raft's messages, and the lines that show messages and logs (see `experiments.py`)."""

import re
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Annotated, Final

from msgspec import Meta
from msgspec.structs import replace

from cluster.client.types import ClientError
from cluster.common.exits import UsageError
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.logs import log_text
from cluster.emulator.status.messages import MessageRecord, filtered, fold
from cluster.emulator.status.raft_messages import check_kinds
from cluster.testing.chaos.scenario import files as scenarios
from cluster.testing.chaos.scenario.script import Step
from dashboard.course.lab import Lab
from node.status.metrics import GroupSnapshot

LOOK_S: Final = 0.1


def write(
    lab: Lab,
    colours: Annotated[list[str], Meta(min_length=1, max_length=100)],
    wait_s: Annotated[float, Meta(gt=0, le=60)] = 20,
    key: Annotated[str, Meta(min_length=1)] = "colour",
) -> Iterator[str]:
    """Set a key to each of the values `colours`, with the lab's client."""
    for colour in colours:
        began = time.monotonic()
        try:
            lab.answer(lab.client.put_nowait(key.encode(), colour.encode(), wait_s))
        except ClientError:
            yield f"write {key}←{colour}: no answer in {wait_s:g} s; the client gives up"
        else:
            took_s = time.monotonic() - began
            decimals = 1 if took_s > 0.1 else 3
            yield f"write {key}←{colour}: acknowledged after {took_s:.{decimals}f} s"


def read(
    lab: Lab,
    key: Annotated[str, Meta(min_length=1)] = "colour",
    wait_s: Annotated[float, Meta(gt=0, le=60)] = 20,
) -> Iterator[str]:
    """Read a key with the lab's client."""
    try:
        item = lab.answer(lab.client.get_nowait(key.encode(), wait_s)).item
    except ClientError:
        yield f"read {key}: no answer in {wait_s:g} s; the client gives up"
    else:
        yield f"read {key}: {item.value.decode(errors='replace') if item else 'no such key'}"


def change_members(lab: Lab, command: str) -> Iterator[str]:
    """Run a command, and show each membership that a leader has on the way."""
    with_leader = lab.wait_for(lambda frame: frame.leader() is not None)
    previous = _membership_text(_leader_state(with_leader))
    yield f"$ raftdeck {command}"
    count = 0
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(lab.must, command)
        is_over = False
        while not is_over:
            # The status is read once more after the command has ended, so the final membership is not missed.
            is_over = bool(wait([running], LOOK_S).done)
            current = _membership_text(_leader_state(lab.cluster.frame())) or previous
            if current != previous:
                count += 1
                previous = current
                yield f"membership {count}: {current}"
        running.result()
    yield f"the change took {count} memberships"


def _leader_state(frame: ClusterFrame) -> GroupSnapshot | None:
    """Return the leader's state in group 0; None without a leader."""
    leader = frame.leader()
    return None if leader is None else frame.node(leader).group()


def _membership_text(state: GroupSnapshot | None) -> str:
    """Describe a node's membership configuration in words; empty without a state."""
    if state is None:
        return ""
    if state.outgoing:  # joint consensus: `outgoing` are the old voters, and `voters` the new ones
        return f"joint, a majority of {_names(state.outgoing)} and one of {_names(state.voters)}"
    # `incoming` are the future voters. They are learners until they have caught up.
    learners = [node for node in state.incoming if node not in state.voters]
    return f"voters {_names(state.voters)}" + (f", learner {_names(learners)}" if learners else "")


def _names(nodes: Sequence[int]) -> str:
    return " ".join(f"n{node}" for node in nodes)


def scenario(lab: Lab, name: str, part: str) -> Iterator[str]:
    """Play the steps of a scenario from the title `part` to the next title, and check what they expect."""
    for step in part_of(name, part):
        lab.check_interrupt()
        list(lab.stage.lines(replace(step, at=0)))  # play it at once, and discard its output
    yield from ()  # the logs and messages of the step show the result


def part_of(name: str, part: str) -> list[Step]:
    """Return the steps of the scenario `name` from the title `part` to the next title. Raises `UsageError`."""
    parts: dict[str, list[Step]] = {}
    title = ""
    for step in scenarios.load(name).step:
        title = step.title or title
        parts.setdefault(title, []).append(step)
    if part not in parts:
        raise UsageError(f"{name} has no step with the title {part!r}; it has: {', '.join(parts)}")
    return parts[part]


def chosen(records: Sequence[MessageRecord], words: str) -> list[MessageRecord]:
    """Return the messages of Raft group 0 that match `words`: nodes and kinds of message, as in "n1 vote".

    Raises `UsageError` for an unknown kind.
    """
    nodes = [word for word in words.split() if re.fullmatch(r"n\d+", word)]
    kinds = [word for word in words.split() if word not in nodes]
    check_kinds(kinds, "messages:")
    return filtered(records, nodes, kinds, group=0)


def message_lines(records: Sequence[MessageRecord]) -> list[str]:
    """Return a line for each message; repeated ones share a line.

    A line names the fault that hit its message, except `net hold`, which the lesson explains itself.
    """
    plain = [
        replace(record, fault="") if record.fault.startswith("net hold") else record
        for record in records
    ]
    return [row.text for row in fold(plain)] or ["no such message was sent"]


def log_lines(frame: ClusterFrame) -> list[str]:
    """Return a table of the nodes with their logs."""
    lines = ["node role          term  the term of each entry; those before | are committed"]
    for node_frame in frame.nodes:
        state = node_frame.group() if node_frame.fresh else None
        if state is None:
            lines.append(f"n{node_frame.node:<3} {node_frame.process.state.value}")
        else:
            lines.append(
                f"n{node_frame.node:<3} {state.role:<13} {state.term:>4}  {log_text(frame, node_frame.node)}"
            )
    return lines


EXPERIMENTS: Final[tuple[Callable[..., Iterator[str]], ...]] = (
    write,
    read,
    change_members,
    scenario,
)
