"""The part `watcher`: what `--power-loss` costs a real etcd. Both sides go around the proxies."""

from __future__ import annotations

import contextlib
import http.client
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from cluster.bench.harness import Results, Say, by_turns, with_rounds
from cluster.bench.peers.side import PeerSide
from cluster.bench.peers.speed import EtcdSide
from cluster.bench.report import judge, median, quotient
from cluster.chaos.etcd_client import TIMEOUT_S, post
from cluster.system.endpoints import HOST
from node.disk.support import refusal

CLIENTS: Final = 16
_RATIO: Final = "watched_vs_unwatched"
_GOAL: Final = 0.6
_VALUE: Final = b64encode(bytes(256)).decode()


def measure_watcher(directory: Path, rounds: int, seconds: float, say: Say) -> Results:
    """Measure both sides by turns. On a system without the watcher, the ratio is not measured."""
    if why := refusal():
        say(f"watcher: {why}")
        return Results([], [judge(_RATIO, None, _GOAL)])
    with (
        EtcdSide(directory / "unwatched") as unwatched,
        EtcdSide(directory / "watched", power_loss=True) as watched,
    ):
        sides = {"unwatched": unwatched, "watched": watched}
        turns = {who: partial(_puts_per_s, side, seconds) for who, side in sides.items()}
        taken = by_turns(turns, rounds, say, "{:,.0f} puts/s".format)
    rows = [
        {
            "section": "watcher",
            "who": who,
            "version": sides[who].version,
            **with_rounds("puts_per_s", own),
        }
        for who, own in taken.items()
    ]
    share = quotient(median(taken["watched"]), median(taken["unwatched"]))
    return Results(rows, [judge(_RATIO, share, _GOAL)])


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
