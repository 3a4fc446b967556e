"""Settings that need the ports of etcd or Kafka, on a cluster that would have none."""

import pytest

from cluster.common.exits import Exit, UsageError
from cluster.emulator.local import LocalCluster
from cluster.testing.fixture import Deck
from dashboard.cli.main import main

KAFKA = 'workload = {kind = "log", api = "kafka"}\n'


@pytest.fixture(autouse=True)
def no_launch(monkeypatch):
    def launch(*_):
        raise UsageError("it would start")

    monkeypatch.setattr(LocalCluster, "launch", launch)


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('step = [{do = "client hang n1"}]', 'step 1: client hang needs .* "etcd" or "kafka"'),
        ('step = [{at = 1}, {do = "client rebalance all"}]', 'step 2: .*workload.api = "kafka"'),
        (KAFKA + 'step = [{do = "client fail all Put"}]', 'workload.api = "etcd"'),
        (KAFKA + 'mix = {"client cut n1 --api etcd" = 1}', 'mix: .*workload.api = "etcd"'),
        (KAFKA + 'mix = {"client cut n1" = 1, "client fail all Fetch" = 1}', "it would start"),
        ('step = [{do = "client heal all"}]', "it would start"),
    ],
)
def test_a_fault_of_clients_is_refused_before_a_cluster_without_its_api_starts(
    tmp_path, capfd, text, words
):
    path = tmp_path / "mine.toml"
    path.write_text(f'title = "Mine"\n{text}', encoding="utf-8")
    with pytest.raises(UsageError, match=words) as raised:
        Deck(tmp_path).play(path)
    main(["test", str(path), "--out", str(tmp_path)])
    assert str(raised.value) in "".join(capfd.readouterr())


@pytest.mark.parametrize(
    ("flags", "warns"), [(["--no-strict"], True), (["--no-strict", "--etcd"], False), ([], False)]
)
def test_no_strict_without_an_api_gets_a_warning(tmp_path, monkeypatch, capfd, flags, warns):
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    assert main(["up", "--data", str(tmp_path / "data"), *flags]) == Exit.USAGE
    printed = capfd.readouterr().err
    assert "it would start" in printed
    assert ("--no-strict has no effect" in printed) is warns
