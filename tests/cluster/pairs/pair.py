"""Sets two faults on a real cluster and ends one. That one must be gone, and the other must still strike."""

import base64
import http.client
import json
import os
import resource
from contextlib import closing, suppress

import psutil

from cluster.client.types import ClientError
from cluster.common.exits import OperationFailedError
from cluster.emulator.status.states import ProcessState
from tests.support.waiting import wait_until

TIMEOUT_S = 40
"""Only finds a hang. It is shorter than what a harsh fault could leave behind."""
OVERLAP_S = 1
"""A fault can hide the other, or stop the writes, so the wait for these is short."""
VALUE_BYTES = 3_000
"""More than a narrow link takes in one piece."""
_LIMITS = {"descriptors": resource.RLIMIT_NOFILE, "memory": resource.RLIMIT_AS}
_DOWN = ("kill", "stop", "disk-powercut", "disk-torn", "disk-fail")
_OF_ONE_PROCESS = ("kill", "stop", "pause", *_LIMITS)
"""These and the faults of disks end when their node gets a new process."""


class Trial:
    """One pair, on a healthy cluster. It leaves the cluster healthy."""

    def __init__(self, cluster, client, pair):
        self.cluster, self.client, self.pair = cluster, client, pair
        self.starts = {part.node: part.process.starts for part in cluster.frame().nodes}

    def run(self):
        """Return what was checked. Raises AssertionError."""
        pair = self.pair
        expect(self.takes_the_lead, f"n{pair.leader} does not take over")
        if pair.ending_is_first:
            ending, staying = self.begin(pair.ending), self.begin(pair.staying)
        else:
            staying, ending = self.begin(pair.staying), self.begin(pair.ending)
        writes = [self.client.put_nowait(b"meanwhile", os.urandom(VALUE_BYTES)) for _ in range(3)]
        self.knock(pair.ending)
        wait_until(
            lambda: writes[-1].done() and all(x.strikes for x in self.cluster.frame().faults),
            OVERLAP_S,
        )
        self.end(ending, expires=pair.expires)
        outcome = "ok" if ending and staying else "ok, but one was refused"
        if self.standing(staying):
            self.check_alone(staying, ending)
        elif staying:
            assert self.has_lost_its_process(), "the other fault has ended too"
            outcome = "ok, but the other ended with its process"
        self.end(staying)
        self.check_whole()
        return outcome

    def takes_the_lead(self):
        with suppress(OperationFailedError):  # a busy machine may cause another election
            return self.cluster.node.lead(f"n{self.pair.leader}")

    def begin(self, fault):
        """Return the number of a fault; None if it cannot strike a node in this state."""
        try:
            return self.cluster.act(fault.verb.name, fault.selector, **fault.options).fault
        except OperationFailedError:
            is_shared = set(self.pair.ending.nodes) & set(self.pair.staying.nodes)
            if is_shared or fault.verb.name == "file-snapshot":  # there may be no snapshot yet
                return None
            raise

    def standing(self, number):
        return next((x for x in self.cluster.frame().faults if x.number == number), None)

    def end(self, number, *, expires=False):
        if not expires and self.standing(number):
            with suppress(OperationFailedError):  # it has just ended with its process
                self.cluster.end_fault(number)
        expect(lambda: not self.standing(number), f"fault {number} does not end")

    def has_lost_its_process(self):
        fault, frame = self.pair.staying, self.cluster.frame()
        processes = {node: frame.node(node).process for node in fault.nodes}
        return (fault.verb.group == "disk" or fault.verb.name in _OF_ONE_PROCESS) and all(
            one.starts > self.starts[node] or not one.state.alive for node, one in processes.items()
        )

    # ---- under one fault ---------------------------------------------------------------------

    def check_alone(self, staying, ended):
        self.check_writes(lambda frame: self.spared(frame, staying))
        before, remains = self.standing(staying), self.reported_strikes(ended)

        def still_strikes():
            self.knock(self.pair.staying)
            index = self.write()
            if (now := self.standing(staying)) is None:
                return self.has_lost_its_process()
            return now.strikes > before.strikes or self.holds_its_nodes(now, index)

        expect(still_strikes, "the other fault no longer strikes")
        grown = {x: n for x, n in self.reported_strikes(ended).items() if n > remains.get(x, n)}
        assert not grown, f"the ended fault still strikes: {remains}, and then {grown}"
        if self.pair.staying.verb.name not in _LIMITS:
            self.check_no_limits()
        self.check_ports(lambda frame: self.spared_ports(frame, staying))

    def spared(self, frame, number):
        """Return the nodes that must keep up under the staying fault alone."""
        fault, nodes, leader = self.pair.staying, set(self.starts), frame.leader()
        if fault.is_mild or fault.verb.group == "client" or fault.verb.name in ("storm", "burst"):
            return nodes
        if fault.verb.group != "net":
            return nodes - set(fault.nodes)
        links = {link for one in frame.faults if one.number == number for link in one.links}
        return {node for node in nodes if links.isdisjoint({(leader, node), (node, leader)})}

    def spared_ports(self, frame, number):
        fault = self.pair.staying
        harmed = set() if fault.is_mild else set(fault.nodes)
        return self.spared(frame, number) - harmed

    def holds_its_nodes(self, truth, index):
        """Tell whether a fault that has nothing further to count is in force."""
        verb, frame = self.pair.staying.verb, self.cluster.frame()
        parts = [frame.node(node) for node in truth.nodes]
        is_down = not any(part.process.state.alive for part in parts)
        if verb.name in _DOWN or verb.group == "file":
            return is_down
        if verb.name in _LIMITS:
            return is_down or all(is_limited(part, _LIMITS[verb.name]) for part in parts)
        if verb.name == "pause":
            return all(part.process.state is ProcessState.FROZEN for part in parts)
        if verb.name == "clock-jump":
            return truth.strikes > 0
        if verb.group == "disk" and not self.pair.staying.is_mild:
            return is_down or all(x.group() and x.group().durable < index for x in parts)
        has_traffic = any(frame.leader() in (None, *link) for link in truth.links)
        return bool(truth.links) and not has_traffic

    def reported_strikes(self, number):
        snapshots = [part.snapshot for part in self.cluster.frame().nodes if part.fresh]
        return {(x.node, x.pid): n for x in snapshots for fault, n in x.strikes if fault == number}

    # ---- under none --------------------------------------------------------------------------

    def check_whole(self):
        assert not self.cluster.frame().faults, "a fault that was refused or ended stands"
        self.check_writes(lambda _: self.starts)
        self.check_no_limits()
        self.check_ports(lambda _: self.starts)
        self.cluster.wait_for("healthy=all", TIMEOUT_S)

    def check_no_limits(self):
        for part in self.cluster.frame().nodes:
            for name, kind in _LIMITS.items():
                assert not is_limited(part, kind), f"n{part.node} is still short of {name}"

    # ---- requests ----------------------------------------------------------------------------

    def write(self):
        """Return an index that a node must reach to have a new write."""

        def is_stored():
            try:
                self.client.put(b"key", os.urandom(VALUE_BYTES))
            except ClientError as error:
                if "DISK_FULL" in str(
                    error
                ):  # such a leader refuses writes until it has handed over
                    return False
                raise AssertionError(f"no write succeeds: {error}") from None
            return True

        expect(is_stored, "a leader with a full disk keeps refusing writes")
        return max(
            (x.commit for part in self.cluster.frame().nodes if (x := part.group())), default=0
        )

    def check_writes(self, nodes_of):
        index = self.write()

        def behind():
            frame = self.cluster.frame()
            rows = {node: frame.node(node).group() for node in nodes_of(frame)}
            return [n for n, x in rows.items() if x is None or min(x.applied, x.durable) < index]

        assert wait_until(lambda: not behind(), TIMEOUT_S), f"{behind()} do not get a new write"

    def check_ports(self, nodes_of):
        if self.cluster.spec.etcd:
            expect(
                lambda: all(self.puts_at(node, 2) for node in nodes_of(self.cluster.frame())),
                "a port without a fault does not answer",
            )

    def knock(self, fault):
        """Give a fault of clients something to strike."""
        if fault.verb.group == "client":
            self.puts_at(fault.nodes[0], 0.2)

    def puts_at(self, node, timeout_s):
        word = base64.b64encode(b"port").decode()
        address = self.cluster.etcd_endpoints()[node]
        with closing(http.client.HTTPConnection(address, timeout=timeout_s)) as connection:
            try:
                connection.request("POST", "/v3/kv/put", json.dumps({"key": word, "value": word}))
                return connection.getresponse().status == 200
            except OSError, http.client.HTTPException:
                return False


def is_limited(part, kind):
    if part.process.pid is None:
        return False
    with suppress(psutil.NoSuchProcess):
        return 0 <= psutil.Process(part.process.pid).rlimit(kind)[0] < 100
    return False


def expect(condition, complaint):
    assert wait_until(condition, TIMEOUT_S), complaint
