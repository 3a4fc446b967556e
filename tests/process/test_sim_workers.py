"""The processes of a campaign end with it."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from pathlib import Path

import psutil

from tests.process.test_demo import RAFTDECK
from tests.process.test_on_call import until


def is_alive(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return bool(process.is_running() and process.status() != psutil.STATUS_ZOMBIE)
    return False


def test_no_worker_outlives_a_campaign_that_is_killed(tmp_path: Path):
    command = [*RAFTDECK, "sim", "run", "--seeds=100000", "--jobs=2"]
    workers: list[psutil.Process] = []

    def both_work() -> bool:
        workers[:] = campaign.children(recursive=True)
        return sum(worker.cpu_times().user > 0.5 for worker in workers) >= 2

    with psutil.Popen(command, cwd=tmp_path, stdout=subprocess.DEVNULL) as campaign:
        try:
            until(both_work)
            campaign.kill()
            until(lambda: not any(map(is_alive, workers)))
        finally:
            for process in (campaign, *workers):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
