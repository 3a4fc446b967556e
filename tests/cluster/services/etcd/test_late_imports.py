"""A port loads at its start what ordinary requests need, so that the first one does not time out."""

import subprocess
import sys

import pytest


@pytest.mark.long(3)
@pytest.mark.process
def test_a_port_starts_with_both_protocols_but_without_the_code_for_backups():
    program = "import sys, cluster.services.etcd.gateway; print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-c", program], text=True).split())
    assert loaded & {"grpc", "aiohttp", "cluster.services.backup.save"} == {"grpc", "aiohttp"}
