"""`bench start` measures every case, and leaves neither a cluster nor a file."""

import json

import pytest

from cluster.bench.peers.etcd import find_etcd
from cluster.common.files.paths import list_runs
from dashboard.cli.main import main

pytestmark = pytest.mark.process


@pytest.mark.long(30)
def test_every_case_has_a_time_and_nothing_is_left(tmp_path, capfd):
    pytest.importorskip("aetcd", reason="not installed: the extra `etcd`")
    assert main(["bench", "start", "--rounds", "1", "--data", str(tmp_path), "--json"]) == 0
    document = json.loads(capfd.readouterr().out)
    rows = {row["case"]: row for row in document["rows"]}
    assert list(rows) == ["up", "up_etcd", "restart", "kv_put", "status"]
    assert all(row["seconds_rounds"] == [row["seconds"]] != [0] for row in rows.values())
    assert (rows["up_etcd"]["beside_seconds"] is None) == (find_etcd() is None)
    ratios = {ratio["name"]: ratio["value"] for ratio in document["ratios"]}
    expected = rows["status"]["seconds"] / rows["status"]["beside_seconds"]
    assert ratios["status_s_vs_python"] == round(expected, 4)
    assert (list_runs(), list(tmp_path.iterdir())) == ([], [])
