"""The procedures of the verbs that drive a cluster by hand: deliver, drop or copy held messages, time out, and step."""

import time
from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from cluster.common.exits import OperationFailedError, UsageError
from cluster.common.names import NodeNames
from cluster.emulator.faults.fault import nodes_in
from cluster.emulator.faults.options import Options, message_kinds
from cluster.emulator.status.faults import HOLD
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.inject.faults import Faults, Running
from cluster.emulator.supervisor.operations import Operation, together
from node.transport.held import Label

MATCH_S: Final = 2.0
"""How long a verb waits for its messages. A reply appears only after its sender's sync."""
_POLL_S: Final = 0.02
_REPLY_S: Final = 0.05
"""A step ends this much later, so that the next one finds the replies, and does not go on to a timer."""
_DEEDS: Final = {
    "heartbeat": "sends its heartbeat", "election": "starts an election", "step down": "stops leading",
}  # fmt: skip
_LISTED_MAX: Final = 12
_DONE: Final = {"deliver": "delivered", "drop": "dropped", "copy": "copied"}


class Held(NamedTuple):
    """A held message of any node."""

    sender: int
    label: Label
    reachable: bool

    def text(self, names: NodeNames) -> str:
        """Return its ends and its kind."""
        return f"{names(self.sender)} → {names(self.label.to)} {self.label.kind}"


def matching(held: Sequence[Held], senders: Sequence[int], given: Options) -> list[Held]:
    """Return the messages that the options of a verb describe, oldest first."""
    receivers = nodes_in(str(given["to"])) if "to" in given else None
    kinds = message_kinds(given)
    found = [
        message
        for message in held
        if message.sender in senders
        and (receivers is None or message.label.to in receivers)
        and (not kinds or message.label.kind in kinds)
        and message.label.number == given.get("message_id", message.label.number)
    ]
    return sorted(
        found, key=lambda message: (message.label.sent_ns, message.sender, message.label.number)
    )


def pass_on(faults: Faults, fault: Running) -> Operation[None]:
    """Deliver, drop or copy messages. Nothing happens unless enough of them match."""
    word = fault.verb.word
    wanted = fault.option("how_many")
    if "message_id" in fault.given and len(fault.nodes) > 1:
        raise UsageError(f"net {word}: --id needs one sender; the message n1.17 is: n1 --id 17")
    if not any(active.action == HOLD for active in faults.standing()):
        raise OperationFailedError(f"net {word}: nothing is held; first: raftdeck net hold all")
    deadline = time.monotonic() + MATCH_S
    while True:
        held = yield from _held(faults)
        found = matching(held, fault.nodes, fault.given)
        able = [message for message in found if message.reachable or word != "deliver"]
        if len(able) >= max(1, wanted):
            break
        if time.monotonic() > deadline:
            raise OperationFailedError(_no_match(fault, found, able, held))
        yield from fault.pause(_POLL_S)
    chosen = able[: wanted or None]
    for sender in dict.fromkeys(message.sender for message in chosen):
        own = [message for message in chosen if message.sender == sender]
        args = {"verb": word, "numbers": [message.label.number for message in own]}
        refusals = yield from faults.operations.asked(sender, "hand", args)
        fault.struck(refusals.count(""))
        for message, refusal in zip(own, refusals, strict=True):
            if refusal:
                raise OperationFailedError(f"net {word}: {message.text(fault.names)}: {refusal}")
    fault.notes.append(f"{_DONE[word]} {_listed(chosen, fault.names)}")
    if not wanted and len(found) > len(able):
        fault.notes.append(f"{len(found) - len(able)} stay held, because their receivers are down")


def time_out(faults: Faults, fault: Running) -> Operation[None]:
    """Let the timers of nodes expire. A node first keeps a promise that a lease may rely on."""
    spec = faults.operations.spec
    deadline = time.monotonic() + spec.timers.election_ms_min / 1000 + MATCH_S
    for node in fault.nodes:
        while (done := (yield from _ask(faults, node, "timeout"))) == "promised":
            if time.monotonic() > deadline:
                raise OperationFailedError(
                    f"{fault.names(node)} must not campaign while its leader renews a read lease;"
                    " first: raftdeck net hold all"
                )
            yield from fault.pause(_POLL_S)
        if done == "no voter":
            raise OperationFailedError(f"{fault.names(node)} is not a voter, so it cannot campaign")
        fault.struck()
        text = f"{fault.names(node)} {_DEEDS[done]}"
        fault.notes.append(text)
        faults.operations.events.add("fault", f"timeout: {text}", cause="user", node=node)


def step(faults: Faults, fault: Running) -> Operation[None]:
    """Deliver all held messages of the nodes. If there is none, let their timers run until the first expires."""
    if not any(active.action == HOLD for active in faults.standing()):
        raise OperationFailedError("net step: nothing is held; first: raftdeck net hold all")
    found = matching((yield from _held(faults)), fault.nodes, {})
    for sender in dict.fromkeys(message.sender for message in found):
        numbers = [message.label.number for message in found if message.sender == sender]
        args = {"verb": "deliver", "numbers": numbers}
        fault.struck((yield from faults.operations.asked(sender, "hand", args)).count(""))
    if found:
        fault.notes.append(f"passed on {_listed(found, fault.names)}")
    else:
        yield from _run_timers(faults, fault)
    yield from fault.pause(_REPLY_S)


def _run_timers(faults: Faults, fault: Running) -> Operation[None]:
    """Move all held timers on by the same time, until one has an effect. A promise can delay that."""
    deadline = time.monotonic() + faults.operations.spec.timers.election_ms_min / 1000 + MATCH_S
    while time.monotonic() < deadline:
        left = yield from together([_ask(faults, node, "timer") for node in fault.nodes])
        held = {node: ns for node, ns in zip(fault.nodes, left, strict=True) if ns is not None}
        if not held:
            raise OperationFailedError(f"{fault.line}: none of these nodes is held")
        args = {"verb": "advance", "ns": min(held.values())}
        done = yield from together([faults.operations.asked(node, "hand", args) for node in held])
        deeds = [
            f"{fault.names(node)} {_DEEDS[deed]}"
            for node, deed in zip(held, done, strict=True)
            if deed
        ]
        if deeds:
            fault.struck(len(deeds))
            fault.notes += deeds
            return
        yield from fault.pause(_POLL_S)
    raise OperationFailedError(f"{fault.line}: no message is held, and none of them may campaign")


def _ask(faults: Faults, node: int, verb: str) -> Operation:
    return faults.operations.asked(node, "hand", {"verb": verb})


def _held(faults: Faults) -> Operation:
    """Return the held messages of all nodes that answer."""

    def of(node: int) -> Operation:
        rows = yield from _ask(faults, node, "list")
        return [Held(node, Label(*row[:-1]), row[-1]) for row in rows]

    processes = faults.operations.processes
    nodes = [snapshot.node for snapshot in faults.operations.observer.snapshots()]
    lists = yield from together(
        [of(node) for node in nodes if processes[node].state is ProcessState.RUNNING]
    )
    return sorted((message for own in lists for message in own), key=lambda message: message.sender)


def _no_match(fault: Running, found: list[Held], able: list[Held], held: list[Held]) -> str:
    line = fault.line
    if down := sorted({message.label.to for message in found if message not in able}):
        return f"{line}: {fault.names.join(down)} cannot be reached; start it, or drop the message"
    few = f"only {len(able)} of the held messages match" if able else "no such message is held"
    return f"{line}: {few}; held: {_listed(held, fault.names) or 'none'}"


def _listed(messages: Sequence[Held], names: NodeNames) -> str:
    counts = Counter(message.text(names) for message in messages)
    texts = [text + (f" ({count})" if count > 1 else "") for text, count in counts.items()]
    more = [f"and {len(texts) - _LISTED_MAX} more"] if texts[_LISTED_MAX:] else []
    return ", ".join(texts[:_LISTED_MAX] + more)
