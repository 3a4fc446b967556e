"""When a host calls its server ready, and when failing."""

from dataclasses import replace

from cluster.kinds.server.host.health import Health
from node.status.metrics import NodeSnapshot
from node.status.server import ServerSnapshot
from wal.common.quantities import SECOND

BLANK = NodeSnapshot(1, 1, 1, 0)
GOOD = replace(BLANK, server=ServerSnapshot(ready=True))


class Host:
    def __init__(self):
        self.now, self.health = SECOND, Health(BLANK, SECOND)

    def run(self, seconds):
        for _ in range(round(10 * seconds)):
            self.now += SECOND // 10
            self.health.turn(self.now)

    def check(self, result, seconds=0.1):
        began = self.now
        self.run(seconds)
        self.health.note(result, began, self.now)
        return began

    @property
    def state(self):
        server = self.health.status(self.now).server
        assert not (server.ready and server.is_failing)
        return "ready" if server.ready else "failing" if server.is_failing else "neither"


def test_a_server_that_is_starting_is_never_failing():
    host = Host()
    for _ in range(3):
        host.check("refused", 5)
    host.run(60)
    assert host.state == "neither"


def test_two_failed_checks_in_a_row_accuse_a_server_and_one_pass_clears_it():
    host, states = Host(), []
    for result in (GOOD, "no", GOOD, "no", "no", GOOD):
        host.check(result)
        states.append(host.state)
    assert states == ["ready", "neither", "ready", "neither", "failing", "ready"]


def test_a_silent_server_is_failing_before_its_check_times_out():
    host = Host()
    began = host.check(GOOD)
    host.run(3)
    assert host.state == "failing"
    assert host.health.status(host.now).server.ready_ns == began


def test_a_check_that_is_always_slow_keeps_a_server_ready():
    host = Host()
    host.check(GOOD, 4)
    host.run(7)
    assert host.state == "ready"


def test_a_thawed_server_has_time_to_answer_but_is_not_ready_until_then():
    host = Host()
    host.check(GOOD)
    host.now += 60 * SECOND
    host.run(1)
    assert host.state == "neither"
    host.run(2)
    assert host.state == "failing"
