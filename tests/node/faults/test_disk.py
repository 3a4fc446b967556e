"""The vocabulary of disk faults: what is taken, what is refused, and what a node without a cache does."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from node.config import NodeConfig
from node.faults.disk import DiskFaults, FaultError, decode_fault
from node.faults.fields import FIELDS, FOR_MS
from wal import Log, LogIdentity, OpenOptions, OsFilesystem, SyncPolicy, batch_record
from wal.faults.faults import FAULTS_MAX, DiskFault


@pytest.fixture
def config(tmp_path: Path) -> NodeConfig:
    return NodeConfig(
        "0f" * 16, "t", 1, (1,), tmp_path / "run", tmp_path / "n1", wal=SyncPolicy(1 << 20, 1 << 16)
    )


def opened(config: NodeConfig, disk: DiskFaults) -> Log:
    identity = LogIdentity(config.cluster_id_bytes, 1)
    log, _ = Log.open(disk.filesystem, str(config.wal_dir), identity, OpenOptions(config.wal))
    return log


@pytest.mark.parametrize("kind", sorted(FIELDS))
def test_every_kind_can_be_asked_for_with_what_belongs_to_it(kind: str) -> None:
    values: dict[str, Any] = dict.fromkeys(FIELDS[kind], 1)
    words = {"on": "write", "effect": "kill", "writes": "all", "files": "*.wal"}
    values |= {n: w for n, w in words.items() if n in values}
    if "point" in values:
        values["point"] = "wal.sync.before"
    request = decode_fault({"kind": kind} | values)
    assert request.kind == kind
    assert request.values == values


@pytest.mark.parametrize(
    ("args", "words"),
    [
        ({}, "there is no disk fault None"),
        ({"kind": ["slow"]}, "choose from: slow, stall"),
        ({"kind": "melt"}, "choose from: slow, stall"),
        ({"kind": "slow", "quota": 1}, "has no option 'quota'; it has: for_ms, on"),
        ({"kind": "heal", "for_ms": 1}, "it has: number"),
        ({"kind": "slow", "for_ms": 0}, "for_ms: expected an integer from 1 to 3600000, got 0"),
        (
            {"kind": "slow", "for_ms": True},
            "for_ms: expected an integer from 1 to 3600000, got True",
        ),
        ({"kind": "slow", "for_ms": 1.5}, "for_ms: expected an integer from 1 to 3600000, got 1.5"),
        ({"kind": "slow", "on": "fsync"}, "choose from: create, write, sync"),
        ({"kind": "slow", "on": 7}, "on: 7 is not valid"),
        ({"kind": "fail", "odds": 101}, "from 1 to 100"),
        ({"kind": "flip", "bit": 8}, "from 0 to 7"),
        ({"kind": "flip", "segment": 0}, "from 1 to"),
        ({"kind": "at", "effect": "kill"}, "needs a point"),
        ({"kind": "at", "effect": "melt", "point": "wal.sync.before"}, "kill, error, stall"),
        ({"kind": "at", "effect": "kill", "point": "wal.sync"}, "wal.sync.before"),
    ],
)
def test_what_makes_no_sense_is_refused_with_what_would(args: dict[str, Any], words: str) -> None:
    with pytest.raises(FaultError) as caught:
        decode_fault(args)
    assert words in str(caught.value)
    assert len(str(caught.value)) < 1000


def test_a_missing_option_has_a_default() -> None:
    assert decode_fault({"kind": "slow"}).standing() == DiskFault("slow", FOR_MS, delay_ms=100)
    assert decode_fault({"kind": "fail"}).standing() == DiskFault(
        "fail", FOR_MS, times=1, delay_ms=100
    )
    lasting = decode_fault({"kind": "fail", "for_ms": 5}).standing()
    assert (lasting.times, lasting.for_ms) == (0, 5)


def test_a_fault_says_what_it_does() -> None:
    texts = {
        str(decode_fault({"kind": "slow", "for_ms": 2000}).standing()): "every sync takes 100 ms",
        str(decode_fault({"kind": "fail", "odds": 30}).standing()): "sync fails with EIO, 30 %",
        str(decode_fault({"kind": "full", "quota": 4096}).standing()): "grow by 4,096 bytes",
        str(decode_fault({"kind": "fail", "times": 3}).standing()): ", 3 times, for 10 s",
    }
    for text, part in texts.items():
        assert part in text


def test_a_node_that_keeps_nothing_back_cannot_lose_its_power(config: NodeConfig) -> None:
    disk = DiskFaults(config, OsFilesystem())
    log = opened(config, disk)
    for kind in ("powercut", "torn"):
        with pytest.raises(FaultError, match="up --power-loss"):
            disk.apply({"kind": kind}, log)
    assert disk.state().unsynced == 0
    log.abort()


def test_faults_stand_are_told_and_are_healed(config: NodeConfig) -> None:
    disk = DiskFaults(replace(config, power_loss=True), OsFilesystem())
    log = opened(config, disk)
    assert disk.apply({"kind": "heal"}, log)["lines"] == ["nothing to heal"]
    assert disk.apply({"kind": "show"}, log)["lines"] == ["no faults"]
    disk.apply({"kind": "slow", "delay_ms": 1}, log)
    log.append([batch_record(0, 1, 1, [b"x"])]).wait()
    assert disk.state().standing == 1
    [told] = disk.apply({"kind": "show"}, log)["faults"]
    assert told["kind"] == "slow"
    assert told["bites"] == disk.state().hits >= 1
    assert told["left_ms"] > 0
    [line] = disk.apply({"kind": "heal"}, log)["lines"]
    assert "last at the sync of 00000001.wal" in line
    assert disk.state().standing == 0
    for _ in range(FAULTS_MAX):
        disk.apply({"kind": "stall"}, log)
    with pytest.raises(FaultError, match="heal them first"):
        disk.apply({"kind": "stall"}, log)
    disk.apply({"kind": "heal"}, log)
    log.abort()


def test_a_flip_is_drawn_by_its_seed_within_what_is_durable(config: NodeConfig) -> None:
    disk = DiskFaults(config, OsFilesystem())
    log = opened(config, disk)
    log.append([batch_record(0, 1, 1, [b"x" * 500])]).wait()
    path = config.wal_dir / "00000001.wal"
    good = path.read_bytes()
    [first] = disk.apply({"kind": "flip", "seed": 4}, log)["lines"]
    damaged = path.read_bytes()
    [place] = [n for n in range(len(good)) if good[n] != damaged[n]]
    assert place < log.stats().durable & 0xFFFF_FFFF
    assert f"byte {place} flipped" in first
    disk.apply({"kind": "flip", "seed": 4}, log)
    assert path.read_bytes().startswith(good), "the log may have prepared more zeros behind it"
    with pytest.raises(FaultError, match=r"00000009\.wal"):
        disk.apply({"kind": "flip", "segment": 9}, log)
    with pytest.raises(FaultError, match="ends before"):
        disk.apply({"kind": "flip", "offset": 1 << 30}, log)
    (config.data_dir / "backup").hardlink_to(path)
    with pytest.raises(FaultError, match="another hard link"):
        disk.apply({"kind": "flip"}, log)
    log.abort()


def test_a_log_of_nothing_has_no_bit_to_flip(config: NodeConfig) -> None:
    disk = DiskFaults(config, OsFilesystem())
    assert disk.state().hit_ns == -1

    young = SimpleNamespace(segment_bytes=1 << 20, stats=lambda: SimpleNamespace(durable=0))
    with pytest.raises(FaultError, match="the log has no durable data"):
        disk.apply({"kind": "flip"}, young)  # type: ignore[arg-type]  # as much as is asked


class Patience:
    """A `threading.Timer` that is over when somebody says so."""

    def __init__(self, _: float, function: Any, args: list[Any]) -> None:
        self.over = lambda: function(*args)

    def start(self) -> None:
        started.append(self)


started: list[Patience] = []


@pytest.fixture
def cut(config: NodeConfig, monkeypatch: pytest.MonkeyPatch) -> Callable[[str, int], str]:
    """Write and sync a file while the power is cut; return the last words of the node."""

    def end(text: str) -> None:
        raise KeyboardInterrupt(text)

    monkeypatch.setattr("node.faults.disk._end", end)
    monkeypatch.setattr("node.faults.disk.threading", SimpleNamespace(Timer=Patience))

    def act(kind: str, seed: int, log=None) -> str:
        disk = DiskFaults(replace(config, power_loss=True), OsFilesystem())
        config.data_dir.mkdir(exist_ok=True)
        file = disk.filesystem.open(str(config.data_dir / f"{kind}{seed}"), create=True)
        try:
            disk.apply({"kind": kind, "seed": seed}, log)
            file.pwritev([b"x" * 1000], 0)
            file.datasync()
        except KeyboardInterrupt as words:
            return str(words)
        return "it lives on"

    return act


@pytest.mark.parametrize("kind", ["powercut", "torn"])
def test_a_power_cut_strikes_in_mid_write_or_in_mid_sync_as_its_seed_draws(
    cut: Callable[[str, int], str], kind: str
) -> None:
    told = [cut(kind, seed) for seed in range(10)]
    assert all("1,000 unsynced bytes" in text for text in told)
    assert {text.split(": ")[1] for text in told} == {"in mid-write", "in mid-sync"}


def test_a_power_cut_of_a_buffered_log_does_not_wait_for_a_sync(cut):
    """The next sync would be that of the election which the cut of other nodes causes."""
    log = SimpleNamespace(policy=SyncPolicy(commit="buffered"))
    for seed in range(10):
        told = cut("powercut", seed, log)
        assert "in mid-write" in told
        assert told.endswith("none of it reached the disk")


def test_a_power_cut_of_an_idle_node_does_not_wait_for_ever(cut: Callable[[str, int], str]) -> None:
    cut("powercut", 1)
    with pytest.raises(KeyboardInterrupt, match="cut while idle"):
        started[-1].over()
