"""How the traces of one write become its four parts. Times are in ms here."""

from dataclasses import replace

import msgspec

from cluster.emulator.status.write_time import ClientTimes, Sockets, path_of, typical
from node.tracing.writes import Hop, Trace

MS = 1_000_000


def hop(handed, left, answered=0, **flags):
    return Hop(handed * MS, left=left * MS, answered=answered * MS, was_delayed=True, **flags)


def trace(hops, *, gathers=False, **times):
    times = {"received": 0} | {name: ms * MS for name, ms in times.items()}
    return Trace(0, 9, 1, gathers=gathers, hops=hops, **times)


def leader(**changes):
    """Its own copy is there at 20, n2's at 40, and n3's never."""
    hops = {2: hop(12, 17, 40), 3: hop(12, 17)}
    times = {"arrived": 10, "queued": 11, "disk_free": 11, "fsync_ns": 8, "stored": 20}
    own = trace(hops, **times, applied=42, replied=43)
    return msgspec.structs.replace(own, **{"quorum": 2} | changes)


def follower(offset=0, *, gathers=False, is_far=False):
    times = {"received": 18, "queued": 19, "disk_free": 22, "stored": 32}
    reply = hop(33 + offset, 38 + offset, is_far=is_far)
    return trace(
        {1: reply}, gathers=gathers, fsync_ns=4, **{k: v + offset for k, v in times.items()}
    )


def parts(path, shortest_ms=1):
    time = typical([path], Sockets(shortest_ms * MS, shortest_ms * MS))
    assert sum(time.parts.values()) == time.latency_ms
    return time


def test_a_write_takes_the_path_of_the_copy_that_completes_the_quorum_on_any_clock():
    for offset in (0, 5_000):
        time = parts(path_of(leader(), {2: follower(offset)}))
        assert time.parts == {"queue": 3, "fsync": 4, "network": 11, "CPU": 15}
        assert not time.at_client


def test_one_node_needs_no_network():
    time = parts(path_of(leader(quorum=1, applied=21 * MS, replied=22 * MS), {}))
    assert time.parts == {"queue": 0, "fsync": 8, "network": 0, "CPU": 4}
    assert time.verdict == "fsync, 67 % of the time"


def test_a_write_without_the_trace_of_its_follower_is_left_out():
    assert path_of(leader(), {3: follower()}) is None


def test_an_idle_disk_is_batch_wait_only_under_a_policy_that_gathers():
    time = parts(path_of(leader(), {2: follower(gathers=True)}))
    assert (time.batch_wait_ms, time.queue_ms, time.cpu_ms) == (6, 9, 9)


def test_all_time_in_the_socket_of_a_narrow_link_is_network():
    assert parts(path_of(leader(), {2: follower(is_far=True)})).network_ms == 13


def test_a_queue_in_the_client_is_named_by_what_it_waits_for():
    path = path_of(leader(quorum=1, applied=21 * MS, replied=22 * MS), {})
    path.add_client(leader(replied=22 * MS), ClientTimes(-92 * MS, -91 * MS, 9 * MS, 23 * MS))
    time = parts(path)
    assert time.parts == {"queue": 100, "fsync": 8, "network": 1, "CPU": 6}
    assert (time.at_client, time.verdict) == (True, "fsync; writes queue for it")


def test_a_few_slow_writes_do_not_move_the_typical_one():
    usual = path_of(leader(), {2: follower()})
    slow = replace(usual, latency=900 * MS, cpu=900 * MS)
    assert typical([slow, *[usual] * 5], Sockets(MS, MS)).parts == parts(usual).parts
