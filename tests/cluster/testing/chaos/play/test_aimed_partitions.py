"""The partitions that a nemesis aims at a server's leader, on real processes."""

import pytest

from cluster.testing.chaos.evidence.attempts import attempts_of
from cluster.testing.chaos.evidence.record import HISTORY, read_evidence
from cluster.testing.chaos.play.extra_faults import AIMING_S_MIN
from cluster.testing.check.formats.detect import read_history
from tests.planted import verdicts
from tests.planted.verdict_rows import ROWS, variant

pytestmark = [pytest.mark.process, pytest.mark.long(30), pytest.mark.timeout(300)]
SCENARIO = f"""
title = "The lead moves, so the nemesis aims at leaders."
seconds = {AIMING_S_MIN}
workload = {{ kind = "lin-kv", rate = 20, timeout_s = 1, settle_s = 1 }}
step = [{{ at = 1, do = "node pause leader --for 6s" }}]
"""


def test_a_leader_is_deposed_while_only_readers_send_and_is_then_deafened(tmp_path):
    (scenario := tmp_path / "moves.toml").write_text(SCENARIO)
    row, out = (
        variant("aimed", ROWS["elected"], f"{scenario} -n 3 --nemesis partition"),
        tmp_path / "out",
    )
    assert verdicts.play(row, 1, out) == "pass", (out / "output.txt").read_text()
    (history,) = out.rglob(HISTORY)
    evidence, sent = read_evidence(history.parent), attempts_of(read_history(history.read_bytes()))
    (told_s,) = (
        at_s for at_s, text in evidence.story if "while clients read from the old one" in text
    )
    faults = [*evidence.faults.values()]
    split, deaf, *_ = (x for x in faults if evidence.at(x.began_unix_ms) > told_s - 0.1)
    assert (split.action, deaf.action) == ("net-partition", "net-deaf")
    split_s, deaf_s = evidence.at(split.began_unix_ms), evidence.at(deaf.began_unix_ms)

    held = [x for x in sent if split_s + 0.1 < x.began_s < split_s + 1.5]  # an election needs 2 s
    assert {one.kind for one in held} == {"read"}
    writes = [one for one in sent if one.is_change]
    assert any(one.is_ok and split_s < one.began_s < deaf_s for one in writes)
    assert any(one.ended_s > deaf_s and not (one.is_ok or one.refusal) for one in writes)
