"""A client that calls any method of etcd by its name, with any token."""

import contextlib
import queue

import grpc
from aetcd.rpc import rpc_pb2 as pb
from google.protobuf.message_factory import GetMessageClass

from cluster.services.etcd.protos import ELECTION, LOCK

WAIT_S = 60
SERVICES = (*pb.DESCRIPTOR.services_by_name.values(), LOCK, ELECTION)
METHODS = {method.name: method for service in SERVICES for method in service.methods}
CLASSES = {
    name: (GetMessageClass(method.input_type), GetMessageClass(method.output_type))
    for name, method in METHODS.items()
}


class Caller(contextlib.AbstractContextManager):
    def __init__(self, address):
        options = {"grpc.use_local_subchannel_pool": 1, "grpc.max_reconnect_backoff_ms": 200}
        self.channel = grpc.insecure_channel(address, [*options.items()])

    def __exit__(self, *_):
        self.channel.close()

    @contextlib.contextmanager
    def stream(self, name, token=None, metadata=(), timeout_s=WAIT_S):
        """Yield a function that sends a request, and the responses. On the wire, every call is a stream."""
        method, requests = METHODS[name], queue.SimpleQueue()
        request_type, response_type = CLASSES[name]
        path = f"/{method.containing_service.full_name}/{name}"
        start = self.channel.stream_stream(path, None, response_type.FromString)
        metadata = metadata if token is None else [*metadata, ("token", token)]
        responses = start(iter(requests.get, None), timeout_s, metadata, wait_for_ready=True)

        def send(**fields):
            requests.put(request_type(**fields).SerializeToString())
            if not method.client_streaming:
                requests.put(None)

        try:
            yield send, responses
        finally:
            requests.put(None)
            responses.cancel()

    def __call__(self, method, token=None, /, **fields):
        """Return the first response, or an error as "CODE: text"."""
        with self.stream(method, token) as (send, responses):
            send(**fields)
            try:
                return next(responses, "OK: no response")
            except grpc.RpcError as error:
                return f"{error.code().name}: {error.details()}"

    def enable(self):
        """Create root, enable authentication, and return a token."""
        assert self("UserAdd", name="root", password="secret").header
        assert self("UserGrantRole", user="root", role="root").header
        assert self("AuthEnable").header
        return self.login()

    def login(self):
        return self("Authenticate", name="root", password="secret").token
