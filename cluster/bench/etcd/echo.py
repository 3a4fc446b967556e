"""A gRPC server that answers etcd's puts, gets and watches and stores nothing: the limit for a gateway in Python.

It prints its port. It answers each line with the number of puts so far.
"""

import asyncio
import gc
import os
import sys
from typing import Any

import grpc
from aetcd.rpc import rpc_pb2, rpc_pb2_grpc

from cluster.common.files.endpoints import HOST
from cluster.services.etcd.gateway import COLLECT_EVERY
from cluster.services.etcd.server import SERVER_OPTIONS
from node.system.machine import raise_descriptor_limit


async def serve() -> None:
    """Serve, with the settings of the gateway, until the standard input ends."""
    puts = 0
    watched: dict[bytes, Any] = {}

    async def watch(requests: Any, context: Any) -> None:
        async for request in requests:
            watched[request.create_request.key] = context
            await context.write(rpc_pb2.WatchResponse(created=True))

    async def put(request: Any, _context: Any) -> Any:
        nonlocal puts
        puts += 1
        if watched and request.key in watched:
            event = {"kv": {"key": request.key, "value": request.value}}
            await watched[request.key].write(rpc_pb2.WatchResponse(events=[event]))
        return rpc_pb2.PutResponse()

    async def find_nothing(_request: Any, _context: Any) -> Any:
        return rpc_pb2.RangeResponse()

    service, server = rpc_pb2_grpc.KVServicer(), grpc.aio.server(options=SERVER_OPTIONS)
    service.Put, service.Range = put, find_nothing
    rpc_pb2_grpc.add_KVServicer_to_server(service, server)
    watches = rpc_pb2_grpc.WatchServicer()
    watches.Watch = watch
    rpc_pb2_grpc.add_WatchServicer_to_server(watches, server)
    port = server.add_insecure_port(f"{HOST}:0")
    await server.start()
    os.write(1, b'{"port": %d}\n' % port)
    while await asyncio.to_thread(sys.stdin.readline):
        os.write(1, b'{"puts": %d}\n' % puts)
    await server.stop(None)


if __name__ == "__main__":
    raise_descriptor_limit()
    gc.freeze()
    gc.set_threshold(COLLECT_EVERY)
    asyncio.run(serve())
