"""Every fault at every step of a transaction, on real processes.

The client is also the coordinator, and its state is in group 0. So the faults strike the client, the leader
of that group, and a node that has the data.
"""

import contextlib
import json
import signal
import subprocess
import sys
import time
from itertools import count, product

import pytest
from raftdeck import Percolator, Record

from cluster.testing.check.data_types.bank import check_bank
from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.data_types.list_append import check_list_append
from cluster.testing.check.finding import Verdict
from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.recorder import HistoryRecorder
from tests.cluster.client.dlog.stepped_client import ACCOUNTS, LISTS, TTL_MS, attempt, transfer
from tests.support.dlog import WAIT_S, launched, read, write
from tests.support.suites import sized

pytestmark = [pytest.mark.process, pytest.mark.long(30)]
COPY_STEPS = range(1, 13)  # five requests to the map, four records and three markers
FAULTS = [
    ("client", "kill"),
    ("client", "freeze"),
    *product(("leader", "data"), ("kill", "freeze", "cut")),
]


def rounds(steps):
    """The short form still has every step and every fault, but not every pair."""
    return list(product(steps, FAULTS))[:: sized(7, 1)]


@contextlib.contextmanager
def client(cluster, step, *arguments):
    command = [
        sys.executable,
        "-m",
        "tests.cluster.client.dlog.stepped_client",
        cluster.run_dir,
        str(step),
        *arguments,
    ]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as child:
        try:
            yield child
        finally:
            child.kill()


def strike(cluster, child, fault, data_node, meanwhile):
    """Strike while the child is halted. Return what it prints after that, unless it is dead."""
    victim, blow = fault
    assert child.stdout.readline() == "halted\n", "the fault would not strike"
    node = "leader" if victim == "leader" else data_node
    if victim == "client":
        child.send_signal(signal.SIGKILL if blow == "kill" else signal.SIGSTOP)
        meanwhile()
        child.send_signal(signal.SIGCONT)
    else:
        verb = {"kill": cluster.node.kill, "freeze": cluster.node.pause, "cut": cluster.net.isolate}
        verb[blow](node, seconds=0.7)
    output = child.communicate("\n", WAIT_S)[0]
    assert child.returncode == (-signal.SIGKILL if fault == ("client", "kill") else 0)
    cluster.wait_for(lambda x: not x.faults and len(x.following(0)) == 3, WAIT_S)
    return output


@pytest.mark.parametrize("naming", ["one transactional id", "an id for each process"])
def test_a_copy_between_logs_has_each_record_exactly_once(home, naming):
    """With one id, the next client fences the last one. With two, the transaction must expire."""
    names = (f"copy {0 if naming.startswith('one') else n}" for n in count())
    with launched(home, dlog_groups=3) as (cluster, admin):
        for name, partitions in (("in", 1), ("out", 2), ("audit", 1)):
            admin.create(name, partitions)

        def finish():
            with client(cluster, 0, "copy", next(names)) as other:
                assert other.wait(WAIT_S) == 0

        for number, (step, fault) in enumerate(rounds(COPY_STEPS)):
            write(admin, [Record(b"%d" % n) for n in range(4 * number, 4 * number + 4)], "in")
            with client(cluster, step, "copy", next(names)) as child:
                strike(cluster, child, fault, f"n{admin.describe('out')[0].now.sequencer}", finish)
        expected = read(admin, "in")
        assert read(admin, "audit") == sorted(read(admin, "out")) == expected
        aborted = len(read(admin, "audit", committed=False)) - len(expected)
    print(f"{number + 1} rounds: {len(expected)} records once; {aborted} aborted ones are hidden")
    assert aborted > 0


class Histories:
    """Records the same transactions for the judge of lists, and for that of the bank."""

    def __init__(self, stack, directory):
        self.paths = [directory / f"{model}.jsonl" for model in ("list-append", "bank")]
        self.lists, self.bank = (
            HistoryRecorder(stack.enter_context(path.open("w", 1)), time.monotonic_ns, path.stem)
            for path in self.paths
        )

    def begin(self, number):
        """Return the function that records the end."""
        appends = (("append", number % LISTS, number),) if number else ()
        process = self.lists.invoke("txn", 0, (*(("r", n, None) for n in range(LISTS)), *appends))

        def end(status, seen):
            if status != "ok":
                getattr(self.lists, status)(process, status)
                return False
            self.lists.ok(process, (*(("r", n, tuple(x)) for n, x in enumerate(seen[0])), *appends))
            self.bank.ok(self.bank.invoke("read", 0), tuple(seen[1]))
            return True

        return end


def test_percolator_keeps_snapshot_isolation_and_allows_write_skew(home):
    numbers = count(1)
    with contextlib.ExitStack() as stack:
        cluster, _ = stack.enter_context(launched(home, groups=3))
        store = stack.enter_context(Percolator(cluster.endpoints(), ttl_ms=TTL_MS))
        histories = Histories(stack, home)

        def commit_one():
            while not histories.begin(number := next(numbers))(*attempt(store, number)):
                pass

        for step, fault in sized(1, 2) * rounds(range(5, 19)):
            end = histories.begin(number := next(numbers))
            with client(cluster, step, "transfer", str(number)) as child:
                output = strike(cluster, child, fault, f"leader:{1 + step % 2}", commit_one)
            end(*json.loads(output or '["info", null]'))
        commit_one()
        ends = [histories.begin(number) for number in (-1, -2)]  # each appends to its own list
        with store.transaction() as first, store.transaction() as second:
            seen = [transfer(first, -1), transfer(second, -2)]
        for end, own in zip(ends, seen, strict=True):
            end("ok", own)
        assert histories.begin(0)(*attempt(store, 0))
    lists, bank = (read_history(path.read_bytes()) for path in histories.paths)
    found = check_list_append(lists, Consistency.SNAPSHOT), check_bank(bank, 1_000 * ACCOUNTS)
    print(*(finding.reason for finding in found), sep="\n")
    assert [finding.verdict for finding in found] == [Verdict.PASS, Verdict.PASS]
    assert "write skew" in found[0].reason
    assert check_list_append(lists, Consistency.SERIALIZABLE).reason.endswith("G2")
