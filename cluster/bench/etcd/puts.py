"""Compares two clusters of a real etcd by turns, under clients that each send one put at a time."""

from __future__ import annotations

import contextlib
import http.client
import time
from base64 import b64encode
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from cluster.bench.harness import Row, Say, by_turns, with_rounds
from cluster.bench.peers.side import PeerSide
from cluster.bench.report import median, quotient
from cluster.client.etcd import TIMEOUT_S, post
from cluster.common.files.endpoints import HOST

CLIENTS: Final = 16
_VALUE: Final = b64encode(bytes(256)).decode()


def compare_puts(
    section: str, sides: Mapping[str, PeerSide], rounds: int, seconds: float, say: Say
) -> tuple[list[Row], float | None]:
    """Return a row for each side, and the rate of the second as a share of that of the first."""
    turns = {who: partial(_puts_per_s, side, seconds) for who, side in sides.items()}
    taken = by_turns(turns, rounds, say, "{:,.0f} puts/s".format)
    rows: list[Row] = [
        {"section": section, "who": who, "version": sides[who].version}
        | with_rounds("puts_per_s", own)
        for who, own in taken.items()
    ]
    first, second = (median(taken[who]) for who in sides)
    return rows, quotient(second, first)


def _puts_per_s(side: PeerSide, seconds: float) -> float:
    port, began = side.ports[side.leader() - 1], time.monotonic()
    with ThreadPoolExecutor(CLIENTS) as pool:
        puts = sum(pool.map(partial(_put_until, port, began + seconds), range(CLIENTS)))
    return puts / (time.monotonic() - began)


def _put_until(port: int, until_s: float, client: int) -> int:
    """Send one put at a time. Return how many were acknowledged."""
    body, puts = {"key": b64encode(b"client %d" % client).decode(), "value": _VALUE}, 0
    with contextlib.closing(http.client.HTTPConnection(HOST, port, TIMEOUT_S)) as link:
        while time.monotonic() < until_s:
            if post(link, "/v3/kv/put", body) is None:
                link.close()  # its next request connects again
            else:
                puts += 1
    return puts
