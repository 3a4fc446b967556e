"""A crash test finds a missing msync, and its advice works."""

import sys

import pytest

from tests.cluster.testing.crash.rig import result_of, text_of, working_directory  # noqa: F401

pytestmark = [pytest.mark.process, pytest.mark.long(3)]

MAPPED = "import mmap, os; memory = mmap.mmap(os.open('f', os.O_RDWR), 0); PAGE = mmap.PAGESIZE\n"


def is_whole(directory, printed):
    """The first byte says that the last one is valid, and so do the line "saved" and any change beside f."""
    content = (directory / "f").read_bytes()
    has_changed = (directory / "saved").exists() or (directory / "g").read_bytes()[0]
    return content[-1] == 1 or not (content[0] or "saved" in printed or has_changed)


CASES = {
    'after #1 and before printing "saved"': "memory[-1] = 1; SYNC; print('saved')",
    "after #1 and before the line that acknowledges it": "print('start'); memory[-1] = 1; SYNC; print('saved')",
    "after #2 and before the store #1": "memory[-1] = 1; SYNC; memory[0] = 1",
    "after #1 and before #2": "memory[-1] = 1; SYNC; os.mkdir('saved')",
    "after #1 and before #2 (a store into another file)": "g = mmap.mmap(os.open('g', os.O_RDWR), 0); memory[-1] = 1; SYNC; g[0] = 1",
}


@pytest.mark.long(3, core=['after #1 and before printing "saved"'])
@pytest.mark.parametrize("advice", CASES)
def test_a_missing_msync_fails_and_the_advice_mends_it(advice):
    def run(sync):
        command = [sys.executable, "-ISuc", MAPPED + CASES[advice].replace("SYNC", sync)]
        return result_of(command, is_whole, "truncate -s 128K f g")

    wrong = run("memory.flush(0, PAGE)" if "printing" in advice else "pass")
    assert wrong.verdict == "fail"
    assert f"missing: msync (MS_SYNC) of f, {advice.partition(' (')[0]}" in text_of(wrong)
    assert run("memory.flush()").verdict == "pass"
