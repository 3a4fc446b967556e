"""The verbs that drive a cluster by hand: deliver, drop or copy held messages, time out, and step.

During `net hold`, a node *holds* its outgoing messages and its Raft timers. The supervisor acts on them through the
node's admin verb `hand` (`node.process.single_step`). A follower's *promise* is not to campaign while its leader's read
lease may last; it runs out in real time. `fault.struck(n)` counts that the verb has taken effect n times.
"""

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
        """Return the sender, the receiver and the kind of the message, for the user."""
        return f"{names(self.sender)} → {names(self.label.to)} {self.label.kind}"


def matching(held: Sequence[Held], senders: Sequence[int], given: Options) -> list[Held]:
    """Return the messages of `senders` that match the options in `given` (receiver, kind, id), oldest first."""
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
    """Deliver, drop or copy the oldest `--count` matching messages; with 0, all of them.

    Wait up to `MATCH_S` for enough messages to match. If too few do, raise an error and touch none.
    """
    word = fault.verb.word
    count = fault.option("how_many")
    if "message_id" in fault.given and len(fault.nodes) > 1:
        raise UsageError(f"net {word}: --id needs one sender; the message n1.17 is: n1 --id 17")
    if not any(active.action == HOLD for active in faults.standing()):
        raise OperationFailedError(f"net {word}: nothing is held; first: raftdeck net hold all")
    deadline = time.monotonic() + MATCH_S
    while True:
        held = yield from _held(faults)
        found = matching(held, fault.nodes, fault.given)
        # Only a delivery needs a receiver that can be reached.
        eligible = [message for message in found if message.reachable or word != "deliver"]
        if len(eligible) >= max(1, count):
            break
        if time.monotonic() > deadline:
            raise OperationFailedError(_no_match(fault, found, eligible, held))
        yield from fault.pause(_POLL_S)
    chosen = eligible[: count or None]
    for sender in dict.fromkeys(message.sender for message in chosen):
        of_sender = [message for message in chosen if message.sender == sender]
        args = {"verb": word, "numbers": [message.label.number for message in of_sender]}
        refusals = yield from faults.operations.asked(sender, "hand", args)
        # For each message, the node answers why it refused, or "" on success.
        fault.struck(refusals.count(""))
        for message, refusal in zip(of_sender, refusals, strict=True):
            if refusal:
                raise OperationFailedError(f"net {word}: {message.text(fault.names)}: {refusal}")
    fault.notes.append(f"{_DONE[word]} {_listed(chosen, fault.names)}")
    if not count and len(found) > len(eligible):
        fault.notes.append(
            f"{len(found) - len(eligible)} stay held, because their receivers are down"
        )


def time_out(faults: Faults, fault: Running) -> Operation[None]:
    """Expire each node's timer now: a leader sends a heartbeat, and another voter starts an election.

    A node that has promised not to campaign yet is asked again until its promise has run out.
    """
    spec = faults.operations.spec
    deadline = time.monotonic() + spec.timers.election_ms_min / 1000 + MATCH_S
    for node in fault.nodes:
        while (outcome := (yield from _ask(faults, node, "timeout"))) == "promised":
            if time.monotonic() > deadline:
                raise OperationFailedError(
                    f"{fault.names(node)} must not campaign while its leader renews a read lease;"
                    " first: raftdeck net hold all"
                )
            yield from fault.pause(_POLL_S)
        if outcome == "no voter":
            raise OperationFailedError(f"{fault.names(node)} is not a voter, so it cannot campaign")
        fault.struck()
        text = f"{fault.names(node)} {_DEEDS[outcome]}"
        fault.notes.append(text)
        faults.operations.events.add("fault", f"timeout: {text}", cause="user", node=node)


def step(faults: Faults, fault: Running) -> Operation[None]:
    """Deliver all held messages of the nodes. If there are none, advance their timers until the first expires."""
    if not any(active.action == HOLD for active in faults.standing()):
        raise OperationFailedError("net step: nothing is held; first: raftdeck net hold all")
    found = matching((yield from _held(faults)), fault.nodes, {})
    for sender in dict.fromkeys(message.sender for message in found):
        numbers = [message.label.number for message in found if message.sender == sender]
        args = {"verb": "deliver", "numbers": numbers}
        # The node answers "" for each message that it has delivered.
        fault.struck((yield from faults.operations.asked(sender, "hand", args)).count(""))
    if found:
        fault.notes.append(f"passed on {_listed(found, fault.names)}")
    else:
        yield from _run_timers(faults, fault)
    # Give the receivers time to reply, so that the next step delivers the replies and does not expire a timer.
    yield from fault.pause(_REPLY_S)


def _run_timers(faults: Faults, fault: Running) -> Operation[None]:
    """Advance the held timers of all the nodes to the earliest expiry, and repeat until some node acts.

    A follower that has promised not to campaign does nothing yet, so this may take an election timeout of real time.
    """
    deadline = time.monotonic() + faults.operations.spec.timers.election_ms_min / 1000 + MATCH_S
    while time.monotonic() < deadline:
        # A node answers None if its timers are not held.
        ns_left = yield from together([_ask(faults, node, "timer") for node in fault.nodes])
        ns_left_by_node = {
            node: ns for node, ns in zip(fault.nodes, ns_left, strict=True) if ns is not None
        }
        if not ns_left_by_node:
            raise OperationFailedError(f"{fault.line}: none of these nodes is held")
        args = {"verb": "advance", "ns": min(ns_left_by_node.values())}
        outcomes = yield from together(
            [faults.operations.asked(node, "hand", args) for node in ns_left_by_node]
        )
        notes = [
            f"{fault.names(node)} {_DEEDS[outcome]}"
            for node, outcome in zip(ns_left_by_node, outcomes, strict=True)
            if outcome
        ]
        if notes:
            fault.struck(len(notes))
            fault.notes += notes
            return
        yield from fault.pause(_POLL_S)
    raise OperationFailedError(f"{fault.line}: no message is held, and none of them may campaign")


def _ask(faults: Faults, node: int, verb: str) -> Operation:
    return faults.operations.asked(node, "hand", {"verb": verb})


def _held(faults: Faults) -> Operation:
    """Return the held messages of all running nodes that have reported a status, sorted by sender."""

    def of(node: int) -> Operation:
        rows = yield from _ask(faults, node, "list")
        # A row has the fields of a `Label`, and then whether the receiver can be reached.
        return [Held(node, Label(*row[:-1]), row[-1]) for row in rows]

    processes = faults.operations.processes
    nodes = [snapshot.node for snapshot in faults.operations.observer.snapshots()]
    lists = yield from together(
        [of(node) for node in nodes if processes[node].state is ProcessState.RUNNING]
    )
    return sorted((message for own in lists for message in own), key=lambda message: message.sender)


def _no_match(fault: Running, found: list[Held], able: list[Held], held: list[Held]) -> str:
    """Return the error text for too few matching messages.

    Of all `held` messages, `found` match the options, and `able` are those of `found` that the verb can act on.
    """
    line = fault.line
    if down := sorted({message.label.to for message in found if message not in able}):
        return f"{line}: {fault.names.join(down)} cannot be reached; start it, or drop the message"
    few = f"only {len(able)} of the held messages match" if able else "no such message is held"
    return f"{line}: {few}; held: {_listed(held, fault.names) or 'none'}"


def _listed(messages: Sequence[Held], names: NodeNames) -> str:
    """Describe the messages in one line. Equal descriptions are counted, and at most `_LISTED_MAX` are shown."""
    counts = Counter(message.text(names) for message in messages)
    texts = [text + (f" ({count})" if count > 1 else "") for text, count in counts.items()]
    more = [f"and {len(texts) - _LISTED_MAX} more"] if texts[_LISTED_MAX:] else []
    return ", ".join(texts[:_LISTED_MAX] + more)
