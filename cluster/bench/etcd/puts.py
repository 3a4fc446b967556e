"""Compares two clusters of a real etcd by turns, under clients that each send one put at a time."""

import contextlib
import time
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from cluster.bench.harness import Row, Say, by_turns, with_rounds
from cluster.bench.peers.side import PeerSide
from cluster.bench.report import median, quotient
from cluster.client.etcd import Connections, Gateway
from cluster.emulator.load.probe import Probe

CLIENTS: Final = 16
_PUTS: Final = [(b"client %d" % client, bytes(256)) for client in range(CLIENTS)]


def compare_puts(
    section: str, sides: Mapping[str, PeerSide], rounds: int, seconds: float, say: Say
) -> tuple[list[Row], float | None]:
    """Return a row for each side, and the rate of the second as a share of that of the first."""
    turns = {who: partial(puts_per_s, side, seconds, _PUTS) for who, side in sides.items()}
    taken = by_turns(turns, rounds, say, "{:,.0f} puts/s".format)
    rows: list[Row] = [
        {"section": section, "who": who, "version": sides[who].version}
        | with_rounds("puts_per_s", own)
        for who, own in taken.items()
    ]
    first, second = (median(taken[who]) for who in sides)
    return rows, quotient(second, first)


def puts_per_s(side: PeerSide, seconds: float, puts: Sequence[tuple[bytes, bytes]]) -> float:
    """Let one client repeat each key and value at the leader. Return the acknowledged puts per second."""
    gateway = Gateway([side.ports[side.leader() - 1]], connections=Connections())
    with contextlib.closing(gateway.connections), contextlib.ExitStack() as stack:
        began, writes = time.monotonic(), (lambda _, put=put: gateway.try_put(*put) for put in puts)
        clients = [stack.enter_context(Probe(write, pause_s=0)) for write in writes]
        time.sleep(seconds)
        return sum(client.acked for client in clients) / (time.monotonic() - began)
