"""Transactions whose events name no process."""

import pytest

from cluster.testing.check.formats.detect import read_history
from cluster.testing.check.history import HistoryError

WRITE, READ = ":value [[:append 1 7]]", ":value [[:r 1 nil]]"


def read(*events, gap="\n"):
    return read_history(gap.join(f"{{:type :{event}}}" for event in events).encode())


@pytest.mark.parametrize("gap", ["\n", " "])
def test_overlapping_transactions_are_paired_by_their_steps(gap):
    found = read(f"invoke {WRITE}", f"invoke {READ}", "ok :value [[:r 1 [7]]]", "fail", gap=gap)
    ends = [(x.call, x.ret, x.status.value) for x in found.operations]
    assert (ends, found.warnings) == ([(0, 3, "fail"), (1, 2, "ok")], [])


@pytest.mark.parametrize(("first", "second"), [(":process 0", ""), ("", ":process 0")])
def test_a_write_is_paired_if_only_one_event_names_its_process(first, second):
    (operation,) = read(f"invoke {WRITE} {first}", f"ok {WRITE} {second}").operations
    assert (operation.call, operation.ret) == (0, 1)


def test_an_end_that_fits_two_transactions_asks_for_processes():
    with pytest.raises(HistoryError, match=r"line 3: .* line 1 or of line 2; .* 'process'"):
        read(f"invoke {READ}", f"invoke {READ}", f"ok {READ}")
