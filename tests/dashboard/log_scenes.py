"""Clusters with short logs or cut links, and messages between their nodes, for the pages that draw them."""

from dataclasses import replace

from cluster.emulator.faults.fault import ActiveFault
from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.raft_messages import describe
from cluster.testing.chaos.scenario.commands import parse_fault
from tests.dashboard.scenes import EVENTS, frame_of, frames_of, node_of, picture_of

STALE = "your log ends in term 6, mine in 7"
LOG = {"last": 3, "commit": 1, "log": (1, 1, 2, 2, 3, 4), "contents": ("no-op", "x←3", "y←1")}


def cluster(count=5, *, timeout_s=3, **changes):
    """n1 leads term 4. The last node is dead, with an entry of term 3."""
    parts = []
    for node in range(1, count):
        role = "leader" if node == 1 else "follower"
        part = node_of(node, count, 0, **{"role": role, "term": 4} | LOG | changes)
        snapshot = replace(part.snapshot, election_timeout_ns=int(timeout_s * 1e9))
        parts.append(replace(part, snapshot=snapshot))
    old = replace(parts[0].group(), term=3, last=2, commit=1, log=(1, 1, 2, 3), contents=("z←7",))
    dead = replace(node_of(count, count, 0, "killed"), last_groups=(old,))
    return frame_of(10_000, [*parts, dead], EVENTS)


def record(number, sender, receiver, kind, fate, *, reason="", **fields):
    family, summary = describe(kind, fields)
    return MessageRecord(
        sequence=number, at_us=number, kind=kind, sender=sender, receiver=receiver, fate=fate,
        fields=fields, family=family, summary=summary, reason=reason,
    )  # fmt: skip


def append(number, receiver, fate, index=3):
    fields = {"term": 4, "prev_index": index - 1, "prev_term": 2, "entries": 1, "commit": 1}
    return record(number, "n1", receiver, "Append", fate, **fields)


class Script:
    """Records that begin five seconds before a rig's newest frame."""

    def __init__(self, rig):
        self.at_us = (rig.now_ms - 5_000) * 1000
        self.records = rig.source.records = []

    def add(self, kind, sender, receiver=0, *, about=None, **fields):
        self.at_us += 100
        family, summary = describe(kind, fields)
        number = len(self.records) + 1
        values = {"fate": "delivered", "ended_us": self.at_us + 500_000} if receiver else {}
        self.records.append(
            MessageRecord(
                sequence=number, at_us=self.at_us, kind=kind, sender=f"n{sender}", summary=summary,
                receiver=f"n{receiver}" if receiver else "", fields=fields, family=family,
                id=f"n{sender}.{number}", **values | (about or {}),
            )
        )  # fmt: skip

    def wait(self):
        self.at_us += 500_000


def election(rig):
    """n2 wins, although the last node refuses. Then one append is dropped, and the others are held."""
    script, nodes = Script(rig), len(rig.frames[-1].nodes)
    others = [node for node in range(1, nodes + 1) if node != 2]
    for _ in range(3):
        script.add("Heartbeat", 1, nodes, term=6, commit=9)
    script.wait()
    script.add("timeout", 2, term=6)
    for node in others:
        script.add("Vote", 2, node, term=7, last_index=9, last_term=6)
    script.wait()
    for node in others[:-1]:
        script.add("sync", node, entries=0, term=7, vote=2)
        script.add("VoteReply", node, 2, term=7, granted=True)
    script.add("VoteReply", nodes, 2, about={"reason": STALE}, term=7, granted=False)
    script.wait()
    script.add("elected", 2, term=7)
    append = {"term": 7, "prev_index": 9, "prev_term": 6, "entries": 1, "commit": 9}
    script.add("Append", 2, nodes, about={"fate": "dropped", "fault": "net loss"}, **append)
    for node in others[:2]:
        script.add("Append", 2, node, about={"fate": "held", "ended_us": None}, **append)
    rig.press("M")
    return script


def scene(nodes=5, fault="", name="healthy"):
    picture = picture_of(frames_of(name, nodes, step_ms=14_000))
    if not fault:
        return picture
    command = parse_fault(fault)
    hit = tuple(int(name[1:]) for name in command.selector.split(","))
    truth = ActiveFault(1, command.verb, hit, command.options, 7, 0, 0).status(
        range(1, nodes + 1), 1
    )
    return replace(picture, frame=replace(picture.frame, faults=(truth,)))
