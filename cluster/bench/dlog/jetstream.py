"""NATS JetStream with three replicas and its default settings, as a peer in `bench dlog`."""

import asyncio
import contextlib
import os
import shutil
import subprocess
import time
from functools import partial
from pathlib import Path
from typing import Any

from cluster.bench.children import ChildError, free_ports
from cluster.bench.dlog.stage import TIMEOUT_S, VALUE
from node.system.orphans import die_with_parent
from wal.common.extras import ExtraError, require


def program() -> str | None:
    """Return the path of the server, if it and its client are installed."""
    found = shutil.which("nats-server", path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    try:
        require("peers", "nats", install=found is not None)
    except ExtraError:
        return None
    return found


def failover_ms(directory: Path, outstanding: int) -> float:
    """Start three servers, and kill the stream's leader under load. Return the time to the next ack."""
    ports = free_ports(6)
    urls = [f"nats://127.0.0.1:{port}" for port in ports]
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        servers = []
        for n in range(3):
            command = [str(program()), "-js", "-n", str(n), "-a", "127.0.0.1", "-p", str(ports[n])]
            command += ["-sd", str(directory / str(n)), "--cluster_name", "bench"]
            command += ["--cluster", urls[3 + n], "--routes", ",".join(urls[3:])]
            tie = partial(die_with_parent, os.getpid())
            server = subprocess.Popen(command, stderr=subprocess.DEVNULL, preexec_fn=tie)  # noqa: PLW1509 - one system call
            servers.append(stack.enter_context(server))
            stack.callback(server.kill)
        try:
            return asyncio.run(asyncio.wait_for(_measure(servers, urls, outstanding), TIMEOUT_S))
        except TimeoutError:
            raise ChildError(f"NATS did not answer within {TIMEOUT_S:g} s") from None


async def _measure(
    servers: list[subprocess.Popen[bytes]], urls: list[str], outstanding: int
) -> float:
    import nats

    async def ignore(_: Exception) -> None:
        """A server that is still starting refuses connections."""

    async def connect(url: str) -> Any:
        return await nats.connect(url, error_cb=ignore, reconnect_time_wait=0.2)

    async def publish(stream: Any) -> bool:
        sent = (stream.publish("bench", VALUE, timeout=0.1) for _ in range(outstanding))
        answers = await asyncio.gather(*sent, return_exceptions=True)
        return not all(isinstance(answer, Exception) for answer in answers)

    leader = None
    async with await connect(urls[0]) as client:
        while leader is None:
            with contextlib.suppress(nats.errors.Error):
                found = await client.jetstream(timeout=1).add_stream(name="bench", num_replicas=3)
                leader = found.cluster.leader
            await asyncio.sleep(0.1)
    async with await connect(urls[(int(leader) + 1) % 3]) as client:
        stream = client.jetstream()
        for _ in range(50):
            await publish(stream)
        servers[int(leader)].kill()
        began = time.monotonic()
        while not await publish(stream):
            await asyncio.sleep(0.01)
        return 1e3 * (time.monotonic() - began)
