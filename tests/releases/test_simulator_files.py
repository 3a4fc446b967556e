"""The schedules, corpora and progress files of the releases open, and stay as they are."""

import json
from dataclasses import asdict

import pytest

from cluster.testing.sim.campaigns.corpus import CorpusError, read_corpus, write_corpus
from cluster.testing.sim.campaigns.parallel import ProgressError, Task, run_task
from cluster.testing.sim.checks.coverage import Mark
from cluster.testing.sim.world.plan import Plan
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as
from tests.releases.history import RELEASES, unpack

converted = pytest.mark.parametrize("stored", RELEASES[:2], indirect=True)
"""These releases wrote the first version of corpora and progress files."""


@pytest.fixture(params=RELEASES)
def stored(request, tmp_path):
    return unpack(request.param, tmp_path)


def resumed(path):
    return run_task(Task(1, 1, "lite"), 1, lambda *_: pytest.fail("the seed ran again"), path)


def quiescent(document):
    return document["marks"].get("RESTED") or document["marks"]["QUIESCENT"]


@pytest.mark.long(1, core=True)
def test_a_schedule_keeps_its_faults(stored):
    text = (stored / "schedule.json").read_text()
    faults = json.loads(text)["plan"]["faults"]
    assert faults
    assert [asdict(x) | {"kind": x.kind.value} for x in decode_as(Plan, text).faults] == faults


@pytest.mark.long(1, core=True)
def test_a_corpus_and_a_campaign_keep_their_seed(stored):
    assert read_corpus(stored / "corpus.json").of("lite") == [1]
    assert resumed(stored / "progress.json").seeds == 1


@converted
def test_a_corpus_continues_beside_its_original(stored, caplog):
    path = stored / "corpus.json"
    original, corpus = path.read_bytes(), read_corpus(path)
    assert corpus.of("lite") == [1]
    assert corpus.seeds[0].brought.marks[Mark.QUIESCENT] == quiescent(
        json.loads(original)["seeds"][0]
    )
    corpus.seeds[0].seed = 7
    write_corpus(path, corpus)
    assert path.read_bytes() == original
    assert read_corpus(path) == read_corpus(stored / "corpus.v2.json") == corpus
    assert f"new data is saved in {stored / 'corpus.v2.json'}" in caplog.text


@converted
def test_a_campaign_continues_beside_its_original(stored):
    path = stored / "progress.json"
    original, total = path.read_bytes(), resumed(path)
    assert total.operations == json.loads(original)["sums"]["operations"] > 0
    assert total.coverage.marks[Mark.QUIESCENT] == quiescent(json.loads(original))
    assert path.read_bytes() == original
    assert resumed(stored / "progress.v2.json") == total


@converted
def test_a_campaign_in_a_read_only_place_runs_with_a_warning(stored, caplog, heeds_permissions):
    stored.chmod(0o500)
    assert resumed(stored / "progress.json").seeds == 1
    stored.chmod(0o700)
    assert "this run is not saved" in caplog.text


@pytest.mark.parametrize(
    ("family", "opened", "refusal"),
    [
        ("sim-corpus", read_corpus, CorpusError),
        ("sim-progress", resumed, ProgressError),
        ("schedule", lambda path: decode_as(Plan, path.read_text()), ScheduleError),
    ],
)
def test_a_file_of_a_newer_version_is_refused_and_not_changed(family, opened, refusal, tmp_path):
    path, text = tmp_path / "file.json", json.dumps({"schema": f"raftdeck.{family}/9"})
    path.write_text(text)
    with pytest.raises(refusal, match=r"format 9 is newer than [12], .*; update raftdeck"):
        opened(path)
    assert path.read_text() == text
