"""A server that exits on purpose is restarted, but only with the declared code and output, and after a fault."""

import contextlib

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.states import ProcessState
from cluster.kinds.server.cut_off import restart_notes
from cluster.kinds.server.recipe import read_recipe
from cluster.kinds.server.supervision import may_cut_off
from tests.support.servers import ask, servers, toy_recipe


def exit_of_n2(cluster):
    """Return the event of the exit."""
    known = cluster.events()[-1].sequence

    def ends():
        return [x for x in cluster.events(known) if x.kind in ("exited", "crashed")]

    with contextlib.suppress(ConnectionError):
        ask(cluster.server_endpoints()[2], "exit")
    cluster.wait_for(lambda _: bool(ends()), 60)
    return ends()[0]


@pytest.mark.process
@pytest.mark.long(10)
def test_a_declared_exit_is_a_crash_before_a_cut_and_a_restart_during_and_after_it(home):
    table = '[cut_off]\nexit_codes = [7]\nexpect = "^the toy"\nwithin_s = 600'
    with servers(home, toy_recipe(home, more=table), nodes=2) as cluster:
        assert "code 7; no fault has cut it off in the last 600 s" in exit_of_n2(cluster).text
        assert cluster.frame().node(2).process.state is ProcessState.CRASHED
        cluster.node.start("n2")
        cluster.net.isolate("n2", seconds=600)
        for _ in range(2):
            event = exit_of_n2(cluster)
            assert event.kind == "exited"
            assert cluster.wait_ready(60).unix_ms >= event.unix_ms + 1_000
            cluster.node.heal()
        assert restart_notes(cluster.events())[0].endswith("allows: n2 (2)")
        cluster.node.kill("n2")
        assert cluster.frame().node(2).process.state is ProcessState.KILLED


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("keys", "said"),
    [("exit_codes = [8]", "with code 7"), ('exit_codes = [7]\nexpect = "lost"', "cut_off.expect")],
)
def test_another_code_or_output_during_a_cut_is_a_crash(home, keys, said):
    with servers(home, toy_recipe(home, more=f"[cut_off]\n{keys}"), nodes=2) as cluster:
        cluster.net.isolate("n2", seconds=600)
        event = exit_of_n2(cluster)
        assert (event.kind, event.text.endswith(said)) == ("crashed", True), event


def test_its_own_kill_and_a_fault_of_clients_do_not_cut_a_node_off():
    def excused(action):
        fault = FaultTruth(1, action, (1,), "", 0, None, None, 1, "")
        return [node for node in (1, 2) if may_cut_off(fault, node)]

    assert [*map(excused, ("pause", "kill", "client-cut"))] == [[1, 2], [2], []]


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ("", "missing key exit_codes"),
        ("exit_codes = []", "cut_off.exit_codes: is empty"),
        ("exit_codes = [1]\nexpect = '{name} lost'", "cut_off.expect: takes no placeholders"),
        ("exit_codes = [256]", "cut_off.exit_codes"),
        ("exit_codes = [1]\nrestart = 1", "restart_s"),
        ("exit_codes = [1]\nexpect = '('", "cut_off.expect: is not a valid"),
    ],
)
def test_a_mistake_in_the_table_names_its_key(tmp_path, keys, said):
    with pytest.raises(UsageError, match=said):
        read_recipe(toy_recipe(tmp_path, more=f"[cut_off]\n{keys}"))
