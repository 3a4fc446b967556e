"""The part `proxy`: what `up --server etcd` costs, compared with an etcd that runs alone."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from cluster.bench.children import wait_until
from cluster.bench.etcd.puts import puts_per_s
from cluster.bench.harness import Results, Say, by_turns, medians_of, with_rounds
from cluster.bench.peers.side import started_s
from cluster.bench.peers.speed import EtcdSide, compared_etcd
from cluster.bench.report import judge, limit, quotient
from cluster.bench.start import await_put, scratch, up
from cluster.kinds.server.layout import read_layout
from node.config import EVERYBODY


def measure_proxy(directory: Path, rounds: int, seconds: float, say: Say) -> Results:
    """Measure both sides by turns, and then the start."""
    with (
        EtcdSide(directory / "direct") as alone,
        EtcdSide(directory / "proxied", proxies=True) as behind,
    ):
        sides = {"direct": alone, "proxied": behind}
        turns = {who: partial(_rates, side, seconds) for who, side in sides.items()}
        taken = by_turns(turns, rounds, say, "{puts_per_s:,.0f} puts/s".format_map)
    direct, proxied = (
        {"section": "proxy", "who": who, "version": sides[who].version, "up_adds_s": None}
        | medians_of(own)
        for who, own in taken.items()
    )
    proxied |= with_rounds("up_adds_s", [_added_by_up(directory / "up") for _ in range(rounds)])
    many, one = (quotient(proxied[x], direct[x]) for x in ("puts_per_s", "single_puts_per_s"))
    ratios = [
        judge("proxied_vs_direct", many, 0.7),
        judge("proxied_vs_direct_single", one, None),
        limit("up_adds_s", proxied["up_adds_s"], 1),
    ]
    return Results([direct, proxied], ratios)


def _rates(side: EtcdSide, seconds: float) -> dict[str, float]:
    single = puts_per_s(side, min(seconds, 1), [(b"k", b"v")])
    return {"single_puts_per_s": single, "puts_per_s": side.measure(seconds).ops_per_s}


def _added_by_up(directory: Path) -> float:
    """Return the time of `up`, less that from the start of the servers until each has taken a put.

    Both come from the same start, because the length of an election is random.
    """

    def ready_s() -> float:
        for ports in wait_until(lambda: read_layout(directory), "`up` chose no ports").values():
            await_put(ports["client"].inner)
        return time.time()

    with scratch(directory), ThreadPoolExecutor(1) as pool:
        ready, began_s = pool.submit(ready_s), time.time()
        server = "--server", str(compared_etcd()), "--etcd-port", "0"
        run_dir = up(directory, *server, "--open-to", EVERYBODY)  # see `peer_spec`
        ended_s = time.time()
        return started_s(run_dir) - began_s + max(0, ended_s - ready.result())
