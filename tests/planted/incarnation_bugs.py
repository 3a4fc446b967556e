"""Bugs in which something of an earlier life is taken for new, and bugs of leases.

Each is a context manager, as in `raft_bugs`. The first four were real bugs of the product.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from unittest.mock import patch

from node.kv import ids
from node.kv.state import State
from node.raft.core import Core
from node.raft.reads import PendingReads
from node.raft.types import FOREVER, LONG_AGO, NO_INDEX
from node.runtime.leader_clock import LeaderClock
from node.runtime.proposer import Proposer
from node.transport import incarnations

Planted = Callable[[], AbstractContextManager[object]]


def read_rounds_begin_anew():
    """Each process counts its read rounds from 0, so a late answer confirms a read of the next one."""
    begin, confirm = PendingReads.__init__, PendingReads.confirmed

    def confirmed(self, quorum_round, index=NO_INDEX):
        return confirm(self, min(quorum_round, self.round), index)

    return patch.multiple(PendingReads, __init__=lambda self, **_: begin(self), confirmed=confirmed)


def session_id_is_its_index():
    """After a restore a new session gets the id of an open client, who gets its cached answers."""
    return patch.object(ids, "session_id", lambda nonce, index: index)


def lower_life_ignored_for_good():
    """Peers drop all frames of a node whose number went back."""
    return patch.object(incarnations, "SUPERSEDED_NS", FOREVER)


def broken_connection_ends_the_promise():
    """A follower takes a broken connection for the leader's death, and votes during its lease."""
    original = Core.forget_leader

    def planted(self, now, spread_ns):
        self.promised_until = LONG_AGO
        original(self, now, spread_ns)

    return patch.object(Core, "forget_leader", planted)


def leases_run_on_the_leaders_clock():
    """Replicated time is the leader's own clock, so it jumps when another node leads."""
    return patch.object(LeaderClock, "time_ms", lambda self, now: now // 1_000_000)


def idle_leader_tells_no_time():
    """Time passes only with the writes of clients, so the leases of an idle cluster never expire."""
    return patch.object(Proposer, "advance_time", lambda self, *_, **__: None)


def renewal_is_ignored():
    """A keep-alive is answered, and the deadline stays."""
    original = State.renew

    def planted(self, number, ttl_s):
        if number not in self.leases:
            original(self, number, ttl_s)

    return patch.object(State, "renew", planted)


LIVES: dict[str, Planted] = {
    "read rounds begin anew": read_rounds_begin_anew,
    "session id is its index": session_id_is_its_index,
    "lower life ignored for good": lower_life_ignored_for_good,
    "broken connection ends the promise": broken_connection_ends_the_promise,
    "leases run on the leader's clock": leases_run_on_the_leaders_clock,
    "idle leader tells no time": idle_leader_tells_no_time,
    "renewal is ignored": renewal_is_ignored,
}
