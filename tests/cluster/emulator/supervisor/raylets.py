"""A Ray cluster in namespaces. Each raylet is a host with its own network, disk and, if possible, clock."""

import contextlib
import os
import secrets
import subprocess
import sys
from pathlib import Path

import psutil

from cluster.common.closing import Closing
from tests.cluster.emulator.supervisor.namespaces import HEAD, Network
from tests.support.waiting import wait_until


def without_outside_calls(home: Path) -> dict[str, str]:
    """Return the variables that stop the calls which Ray makes even with `--disable-usage-stats`."""
    # Without this file, the head asks the metadata services of three clouds.
    (home / "ray_bootstrap_config.yaml").write_text("{}\n")
    return {
        "HOME": str(home),
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_USAGE_STATS_REPORT_URL": "",  # it would report that the statistics are disabled
        "RAY_ENABLE_AUTO_CONNECT": "0",
        "PYTHONPATH": str(Path(__file__).with_name("offline")),
        "HOST_ADDRESS": HEAD,
    }


class Raylets(Closing):
    """The first host is the head. `environment` lets a program find the cluster."""

    def __init__(self, directory: Path) -> None:
        self.network = Network()
        self._directory = directory
        self.hosts: dict[str, psutil.Popen] = {}
        self._port, self.client_port = 6379, 10001
        self.environment = without_outside_calls(directory) | {
            "RAY_ADDRESS": f"{HEAD}:{self._port}",
            "RAY_AUTH_TOKEN": secrets.token_hex(32),
            "RAY_worker_niceness": "0",  # with the default of 15, other tests starve the nodes
            "RAY_raylet_start_wait_time_s": "120",  # the default of 30 s fails on a busy machine
        }

    def disk(self, host: str) -> Path:
        return self._directory / host

    def start(self, host: str, cpus: int = 1) -> None:
        self.disk(host).mkdir(exist_ok=True)
        options = [f"--address={HEAD}:{self._port}"]
        if host == HEAD:
            options = ["--head", f"--port={self._port}", f"--temp-dir={self._directory / 'ray'}"]
            options += [f"--ray-client-server-port={self.client_port}", "--include-dashboard=false"]
        options += [f"--node-ip-address={host}", f"--num-cpus={cpus}", "--disable-usage-stats"]
        options += ["--object-store-memory=100000000", "--min-worker-port=0", "--max-worker-port=0"]
        options += ['--resources={"TPU": 0}']  # with a TPU, it would ask Google's metadata service
        command = [sys.executable, "-m", "ray.scripts.scripts", "start", "--block", *options]
        own_clock = ["unshare", "--time", "--fork", f"--monotonic={1000 * int(host[-1])}"]
        with contextlib.suppress(OSError):  # there is no such program
            if (
                subprocess.run([*own_clock, "true"], capture_output=True, check=False).returncode
                == 0
            ):
                command = own_clock + command
        variables = {
            "XDG_STATE_HOME": str(self.disk(host)),
            "PYTHONUNBUFFERED": "1",
            "HOST_ADDRESS": host,
        }
        output = self.disk(host) / "ray.log"
        with output.open("wb") as file:
            self.hosts[host] = process = psutil.Popen(
                [*self.network.enter(host), "unshare", "--mount", *command],
                env=os.environ | self.environment | variables,
                stdout=file,
                stderr=file,
                cwd=self.disk(host),
            )
        wait_until(lambda: "block forever" in output.read_text() or process.poll() is not None, 120)
        assert process.poll() is None, output.read_text()

    def cover(self, host: str, path: Path, other: Path) -> None:
        """Let a running host see another file or directory at a path."""
        enter = ["nsenter", "--mount", f"--target={self.hosts[host].pid}"]
        subprocess.run([*enter, "mount", "--bind", other, path], check=True)

    def kill_raylet(self, host: str) -> None:
        """Kill only Ray's raylet. Its workers, and their nodes, must end by themselves."""
        children = self.hosts[host].children(recursive=True)
        (raylet,) = (child for child in children if child.name() == "raylet")
        raylet.kill()

    def is_working(self, host: str) -> bool:
        """Tell whether a task runs there. Ray names the process of a worker after its task."""
        with contextlib.suppress(psutil.Error):  # a process has just ended
            children = self.hosts[host].children(recursive=True)
            return any("ray::call_checked" in " ".join(child.cmdline()) for child in children)
        return False

    def kill(self, host: str) -> None:
        """Kill every process of a host."""
        process = self.hosts.pop(host)
        with contextlib.suppress(psutil.Error):  # it has ended
            for each in [process, *process.children(recursive=True)]:
                with contextlib.suppress(psutil.Error):  # it has ended with its parent
                    each.kill()
        process.wait()

    def close(self) -> None:
        for host in list(self.hosts):
            self.kill(host)
