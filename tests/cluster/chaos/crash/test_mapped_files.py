"""A crash test finds a missing msync, and its advice works."""

import sys

import pytest

from cluster.deck import VerdictError, crash_test
from node.disk.support import refusal

pytestmark = [pytest.mark.process, pytest.mark.long("extended")]

MAPPED = "import mmap, os; memory = mmap.mmap(os.open('f', os.O_RDWR), 0); PAGE = mmap.PAGESIZE\n"


def is_whole(directory, printed):
    """The first byte says that the last one is valid, and so does the line "saved"."""
    content = (directory / "f").read_bytes()
    return content[-1] == 1 or not (content[0] or "saved" in printed)


CASES = {
    'after #1 and before printing "saved"': "memory[-1] = 1; SYNC; print('saved')",
    "after #1 and before the line that acknowledges it": "print('start'); memory[-1] = 1; SYNC; print('saved')",
    "after #2 and before the store #1": "memory[-1] = 1; SYNC; memory[0] = 1",
}


@pytest.mark.parametrize("advice", CASES)
def test_a_missing_msync_fails_and_the_advice_mends_it(advice, tmp_path):
    if reason := refusal():
        pytest.skip(reason)

    def run(sync):
        command = [sys.executable, "-ISuc", MAPPED + CASES[advice].replace("SYNC", sync)]
        return crash_test(command, setup="truncate -s 128K f", check=is_whole, seed=1, out=tmp_path)

    with pytest.raises(VerdictError) as raised:
        run("memory.flush(0, PAGE)" if "printing" in advice else "pass")
    assert f"missing: msync (MS_SYNC) of f, {advice}" in " ".join(str(raised.value).split())
    run("memory.flush()")
