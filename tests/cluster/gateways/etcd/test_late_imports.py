"""A port starts without the code that only HTTP clients and backups need."""

import asyncio
import subprocess
import sys

import pytest

from cluster.gateways.door import streams
from cluster.gateways.etcd.splice import Deferred


@pytest.mark.process
def test_a_port_starts_without_aiohttp_and_the_code_for_backups():
    program = "import sys, cluster.gateways.etcd.gateway; print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-c", program], text=True).split())
    assert loaded & {"grpc", "aiohttp", "cluster.operate.backup.save"} == {"grpc"}


def test_a_failed_load_ends_its_connection_and_the_next_one_is_served():
    errors = [OSError("Too many open files")]

    async def echo(reader, writer):
        writer.write(await reader.readline())
        writer.close()

    async def load():
        if errors:
            raise errors.pop()
        return streams(echo)

    async def answer_to(server, line):
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        writer.write(line)
        try:
            return await asyncio.wait_for(reader.read(), 60)
        finally:
            writer.close()

    async def main():
        loop = asyncio.get_running_loop()
        async with await loop.create_server(lambda: Deferred(load), "127.0.0.1", 0) as server:
            return [await answer_to(server, line) for line in (b"", b"hello\n")]

    assert asyncio.run(main()) == [b"", b"hello\n"]
