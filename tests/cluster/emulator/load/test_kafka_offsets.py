"""The load on a real Kafka counts lost records by their offsets."""

import random

import pytest

pytest.importorskip("kafka")

from cluster.emulator.load.offsets import AcknowledgedOffsets


@pytest.mark.parametrize("seed", range(20))
def test_exactly_the_acknowledged_records_beyond_a_reused_offset_are_lost(seed):
    draws, offsets, log = random.Random(seed), AcknowledgedOffsets(), []
    for _ in range(300):
        if draws.random() < 0.05:
            end = draws.randint(0, len(log))
            assert offsets.lost_from(end) == sum(log[end:])
            del log[end:]
        elif draws.random() < 0.2:
            log.append(False)  # a marker, or a put whose answer was lost
        else:
            assert offsets.lost_from(len(log)) == 0
            offsets.add(len(log))
            log.append(True)
