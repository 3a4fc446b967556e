"""The processes of a campaign end with it."""

import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from cluster.common.exits import Exit
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]

ENDLESS_CHUNKS = """
from cluster.testing.sim.campaigns import parallel
from dashboard.cli.main import main
parallel.CHUNK = 100_000
raise SystemExit(main())
"""


def is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return bool(process.is_running() and process.status() != psutil.STATUS_ZOMBIE)
    return False


@pytest.mark.parametrize("victim", ["campaign", "worker", "campaign, with SIGTERM"])
def test_one_killed_process_ends_all_of_a_campaign(tmp_path: Path, victim: str):
    command = [sys.executable, "-c", ENDLESS_CHUNKS, "sim", "run", "--seeds=1000000", "--jobs=2"]
    workers: list[psutil.Process] = []

    def both_work() -> bool:
        workers[:] = campaign.children(recursive=True)
        return sum(worker.cpu_times().user > 0.5 for worker in workers) >= 2

    with psutil.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, text=True) as campaign:
        try:
            until(both_work)
            busiest = max(workers, key=lambda worker: worker.cpu_times().user)
            number = signal.SIGTERM if "SIGTERM" in victim else signal.SIGKILL
            (busiest if victim == "worker" else campaign).send_signal(number)
            until(lambda: not any(map(is_alive, workers)))
            if victim == "worker":
                assert "a worker was killed" in campaign.communicate()[1]
                assert campaign.returncode == Exit.UNFIT
        finally:
            for process in (campaign, *workers):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
