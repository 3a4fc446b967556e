"""The count of lost writes against a store that knows the truth, and the limits of the cluster's own load."""

import random
from collections import Counter
from concurrent.futures import Future
from types import SimpleNamespace

import pytest

from cluster.client.types import DefiniteError, IndefiniteError
from cluster.emulator.load import guard, run
from cluster.emulator.load.audit import AuditedKeys, key_of
from cluster.emulator.load.live import Shape
from cluster.emulator.load.plan import LoadPlan
from cluster.emulator.load.workload import synthetic
from cluster.emulator.status.knobs import Knobs
from node.kv.model import KeyValue
from node.kv.outcomes import Outcome

NAMES = [key_of(number) for number in range(8)]


def stored(log):
    versions, created, items = Counter(), {}, {}
    for revision, (key, value, _) in enumerate(log, 1):
        versions[key] += 1
        items[key] = KeyValue(
            key, value, created.setdefault(key, revision), revision, versions[key]
        )
    return [items.get(name) for name in NAMES]


@pytest.mark.parametrize("seed", range(50))
def test_lost_writes_are_counted_exactly_despite_overwrites_other_clients_and_unknown_outcomes(
    seed,
):
    draw, keys, log, lost = random.Random(seed), AuditedKeys(), [], 0
    keys.compare(NAMES, stored(log))
    items = keys.workload(len(NAMES), 16).rounds()
    for _ in range(draw.randrange(200)):
        key, value = next(items)
        log += [(b"other", b"", False)] * draw.randrange(3) + [(key, value, True)]
        keys.answered(keys.submitted(key, value), Outcome(0, len(log)))
        if draw.random() < 0.02:
            kept = draw.randrange(len(log))
            lost += sum(was_acked for _, _, was_acked in log[kept:])
            del log[kept:]
    for key, value in [next(items) for _ in NAMES]:
        error = draw.choice([IndefiniteError, DefiniteError])("no answer")
        if isinstance(error, IndefiniteError) and draw.random() < 0.5:
            log.append((key, value, False))
        keys.answered(keys.submitted(key, value), error)

    assert sum(keys.compare(NAMES, stored(log))) == lost
    assert keys.compare(NAMES, stored(log)) == (0, 0)


def test_a_thousand_writers_of_large_values_keep_16_mib_under_way():
    shape = Shape.of(Knobs(load=True, writers=1_000, value_bytes=1 << 20))
    assert (shape.writers, shape.keys) == (16, 16)


def test_the_load_stops_a_while_after_the_last_turn_of_a_knob(tmp_path, monkeypatch):
    monkeypatch.setattr(guard, "FREE_BYTES_MIN", 0)
    watching, turned = guard.LoadGuard(tmp_path), Knobs(load=True, writers=1)
    assert not watching.reason_to_stop(Knobs(load=True), 0)
    assert not watching.reason_to_stop(turned, guard.UNATTENDED_S)
    assert "no knob was changed" in watching.reason_to_stop(turned, 2 * guard.UNATTENDED_S)


def test_the_load_stops_when_the_files_keep_growing(tmp_path, monkeypatch):
    monkeypatch.setattr(guard, "FREE_BYTES_MIN", 0)
    monkeypatch.setattr(guard, "GROWTH_BYTES_MAX", 10_000)
    watching = guard.LoadGuard(tmp_path)
    (tmp_path / "old").write_bytes(random.randbytes(100_000))
    assert not watching.reason_to_stop(Knobs(load=True), 0)
    (tmp_path / "new").write_bytes(random.randbytes(100_000))
    assert "have grown" in watching.reason_to_stop(Knobs(load=True), 5)


def test_the_load_does_not_start_on_a_nearly_full_disk(tmp_path, monkeypatch):
    usage = guard.shutil.disk_usage(tmp_path)._replace(total=1 << 40, free=1 << 30)
    monkeypatch.setattr(guard.shutil, "disk_usage", lambda _: usage)
    assert "only 1,024 MiB free" in guard.LoadGuard(tmp_path).reason_to_stop(Knobs(load=True), 0)


def test_a_rate_that_is_a_ceiling_does_not_make_up_for_a_stall(monkeypatch):
    sent = []
    monkeypatch.setattr(run, "time", SimpleNamespace(monotonic_ns=lambda: 10**10 * bool(sent)))

    def put_nowait(key, value, timeout):
        sent.append(future := Future())
        future.set_result(Outcome(0, len(sent)))
        return future

    plan = LoadPlan(synthetic(1, 8), rate=100, is_ceiling=True)
    load = run.Load(SimpleNamespace(put_nowait=put_nowait), plan)
    assert 1 < load.run(lambda _: load.stop()).acked < 10  # an open loop would send 1,001
