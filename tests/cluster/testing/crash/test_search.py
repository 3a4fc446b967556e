"""The search reaches rare steps, copies a large file once, and runs checks in parallel only where that is safe."""

import re
import socket
import sys
from collections import Counter

import pytest

from cluster.external.tracer import tree
from cluster.external.tracer.reuse import LARGE_BYTES
from cluster.testing.crash import context, cuts, errors, parallel_checks, recording, run, search
from tests.cluster.testing.crash.rig import python, result_of, text_of, working_directory  # noqa: F401

pytestmark = pytest.mark.process

RARE = """
from os import *
log = open("log", O_WRONLY | O_CREAT)
for number in range(COUNT):
    pwrite(log, b"%04d" % number, 0); fsync(log)
    if number == COUNT // 2:
        rename("f", "g"); rename("g", "f"); fsync(open(".", O_RDONLY))
"""
SAFE = "for n in 1 2 3; do echo $n > t; sync t; mv t f; sync .; done"


@pytest.mark.long(3, core=True)
def test_a_small_sample_has_the_one_dangerous_step(monkeypatch):
    monkeypatch.setattr(recording, "CUTS_MAX", 12)

    result = result_of(python(RARE.replace("COUNT", "200")), lambda x, _: (x / "f").exists())

    assert result.problems[0].facts["needs"] == "kill"
    assert "13 of 405 cuts" in text_of(result)
    assert "with every kind of step" in text_of(result)


@pytest.mark.long(10)
def test_the_dangerous_step_is_checked_early_and_the_rest_while_there_is_time():
    seen, source = [], RARE.replace("COUNT", "300")

    result = result_of(
        python(source), lambda x, _: seen.append((x / "f").exists()), time_limit_s=3000
    )

    assert not all(seen[:20])
    assert "605 of 605 cuts" in text_of(result)


@pytest.mark.long(3)
def test_a_large_unchanged_file_is_not_copied_for_each_cut(monkeypatch):
    copied, real = Counter(), tree.copy_file

    def counted(path, status, new):
        copied[new.name] += status.st_size
        real(path, status, new)

    monkeypatch.setattr(tree, "copy_file", counted)
    result = result_of(
        SAFE, "test -s f -a -s large", f"echo 0 > f; yes | head -c {LARGE_BYTES} > large"
    )

    assert result.verdict == "pass"
    assert result.evidence.crash.outcomes > 30
    # Two for the check of the start, one for all cuts, and one for all their checks.
    assert copied["large"] == 4 * LARGE_BYTES


@pytest.fixture
def two_workers(monkeypatch):
    monkeypatch.setattr(search, "ALONE_S", 0)
    monkeypatch.setattr(parallel_checks, "usable_cpus", lambda: 2)


@pytest.mark.long(10, core=True)
@pytest.mark.usefixtures("two_workers")
def test_checks_in_parallel_find_the_failure_and_show_it_at_the_programs_path(tmp_path):
    check = 'pwd > "$(mktemp -p "$RAFTDECK_CWD" seen.XXXXXX)"; test -s f || { pwd; exit 1; }'

    result = result_of(f'{SAFE.replace("sync t;", "")}; pwd > "$RAFTDECK_CWD/own"', check)

    assert "Up to 2 checks ran at a time" in text_of(result)
    assert len({x.read_text() for x in tmp_path.glob("seen.*")}) == 3
    assert f"| {(tmp_path / 'own').read_text().strip()}" in result.problems[0].lines


@pytest.mark.long(10)
@pytest.mark.usefixtures("two_workers")
@pytest.mark.parametrize(
    ("script", "check", "reason"),
    [
        (SAFE, 'cp f "$RAFTDECK_CWD/out"; test -s "$RAFTDECK_CWD/out"', "each of them uses /"),
        (SAFE, 'ln -sfn "$PWD" "$RAFTDECK_CWD/at"; test -s "$RAFTDECK_CWD/at/f"', "/at."),
        (SAFE, 'e=$RAFTDECK_CWD/e; cat f 2>"$e"; test ! -s "$e" && rm -f "$e"', "/e."),
        (
            SAFE,
            f"{sys.executable} -Sc \"import socket; socket.create_server(('127.0.0.1', PORT))\"",
            "uses port",
        ),
        (
            f"pwd > p; sync p .; {SAFE}",
            'test ! -e "$(cat p)/f" || test -s f',
            "the directory's path",
        ),
        (f'ln -s "$PWD/f" p; {SAFE}; rm p', "test ! -L p || test -s p", "the directory's path"),
        (f"pwd; {SAFE}", "true", "the directory's path"),
        (
            f"pwd | cksum > t; sync t; mv t p; {SAFE}",
            "test ! -e p || pwd | cksum | cmp - p",
            "another path",
        ),
        (
            f"pwd | cksum > t; sync t; mv t p; {SAFE}; rm p",
            "test ! -e p || pwd | cksum | cmp - p",
            "disturbed",
        ),
    ],
)
def test_checks_that_share_something_run_alone_and_a_right_program_passes(script, check, reason):
    with socket.create_server(("127.0.0.1", 0)) as free:
        check = check.replace("PORT", str(free.getsockname()[1]))

    result = result_of(script, check)

    assert result.verdict == "pass", result
    assert result.evidence.crash.is_complete
    assert reason in text_of(result).partition("Checks ran one at a time, because")[2]


@pytest.mark.long(10)
@pytest.mark.usefixtures("two_workers")
def test_a_failure_stays_when_the_results_of_parallel_checks_are_discarded(monkeypatch):
    searches = []

    def is_disturbed(self, _):  # after the first failure, and just as the time runs out
        searches[:] = [self] * bool(self.failures)
        return bool(searches)

    def goes_on(_, one, __):
        return not searches or not one.answers

    monkeypatch.setattr(search.Search, "_is_disturbed", is_disturbed)
    monkeypatch.setattr(cuts.PowerCuts, "_goes_on", goes_on)

    result = result_of(f"{SAFE}; mv f g; mv g f; sync .; {SAFE}", "test -s f", seed=2)

    assert "disturbed each other" in text_of(result)
    assert result.verdict == "fail"


MANY = "set -e; for n in g h i j k; do echo $n > $n.t; sync $n.t; mv $n.t $n; sync .; done"


@pytest.fixture
def slow_check(monkeypatch):
    """A check that takes 100 s on the clock of the time limit."""
    calls, real = [], context.monotonic
    for module in (context, cuts, errors, run):
        monkeypatch.setattr(module, "monotonic", lambda: real() + 100 * len(calls), raising=False)
    return lambda directory, _: calls.append(1) or bool((directory / "f").read_text())


@pytest.mark.long(10)
@pytest.mark.parametrize("fault", ["powercut", "full", "error"])
def test_most_kinds_untried_is_unknown_and_names_a_sufficient_limit(fault, slow_check):
    short = result_of(MANY, slow_check, faults=fault, time_limit_s=500)
    assert short.verdict == "unknown"
    limit_s = int(re.search(r"--time-limit (\d+)", short.problems[0].reason)[1])
    enough = result_of(MANY, slow_check, faults=fault, time_limit_s=limit_s)
    assert enough.verdict == "pass"
    assert "kinds of step" not in text_of(enough)


@pytest.mark.long(10)
def test_no_search_ends_while_time_is_left(monkeypatch):
    monkeypatch.setattr(context.Context, "share", 0.9)
    script = f"echo > g || true; {SAFE}"
    result = result_of(f"set -e; {script}", "test -s f", faults=["powercut", "error"])
    assert result.verdict == "pass", result


@pytest.mark.long(3)
@pytest.mark.parametrize("seed", range(3))
def test_one_overwrite_among_safe_saves_of_other_files_is_tried_early(seed, slow_check):
    result = result_of(f"{MANY}; echo new > f; sync f", slow_check, seed=seed, time_limit_s=800)
    assert result.verdict == "fail"


@pytest.mark.long(3)
@pytest.mark.parametrize("fault", ["full", "error"])
def test_each_kind_gets_a_failed_call_before_any_gets_a_second(fault, monkeypatch):
    order, real = [], errors.Errors._try
    monkeypatch.setattr(errors.Errors, "_try", lambda *x: order.append(x[1]) or real(*x))
    result_of("echo > g; sync g; echo > h; sync h; mkdir i", "true", faults=fault)
    assert len(order) > len(set(order)) == len(set(order[: len(set(order))]))


@pytest.mark.long(3)
def test_the_first_try_of_a_kind_finds_a_rename_without_its_data(slow_check):
    result = result_of(f"{MANY}; echo new > t; mv t f", slow_check, time_limit_s=600)
    assert result.verdict == "fail"
