"""Older schedules of the simulator replay only if the first model of a power cut never changes."""

import hashlib

import pytest

from cluster.external.tracer.journal import FIRST_MODEL
from tests.cluster.external.tracer.rig import contents, run

pytestmark = [pytest.mark.process, pytest.mark.long(1, core=True)]

PROGRAM = """
os.mkdir('d')
log, table = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ('d/log', 'table'))
os.write(log, b'a' * 700); os.write(table, b'b' * 3000); os.fsync(log); os.fsync(table)
os.fsync(os.open('.', os.O_RDONLY)); os.fsync(os.open('d', os.O_RDONLY))
os.write(log, b'c' * 1500); os.pwrite(table, b'd' * 1200, 300)
os.ftruncate(table, 1000); os.pwrite(table, b'e' * 900, 800)
open('new', 'w').write('f' * 600); os.rename('new', 'd/state')
os.write(log, b'g' * 1500); os.pwrite(log, b'h' * 10, 720)
"""
DIGESTS = {"ext4": "40e62b495b678b3f", "strict": "6c2e04391d7bd484"}
"""What the last version with only this model left."""


@pytest.mark.parametrize("model", DIGESTS)
def test_each_seed_leaves_the_same_files_as_ever(disk, tmp_path, model):
    (disk.side / FIRST_MODEL).touch()
    run(disk, PROGRAM)
    disk.kill()
    pending, digest = disk.pending(), hashlib.sha256()
    for seed in range(60):
        pending.copy(pending.draw(seed, model), tmp_path / str(seed))
        digest.update(repr(sorted(contents(tmp_path / str(seed)).items())).encode())
    assert digest.hexdigest()[:16] == DIGESTS[model]
