"""Requests to etcd ports, the proofs of client faults, and the process behind a port."""

import psutil
from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs

WAIT_S = 60


def put(channel, key, timeout=WAIT_S, **fields):
    return stubs.KVStub(channel).Put(pb.PutRequest(key=key, **fields), timeout=timeout)


def version(channel, key):
    found = stubs.KVStub(channel).Range(pb.RangeRequest(key=key), timeout=WAIT_S)
    return sum(item.version for item in found.kvs)


def watching(channel, *more, metadata=(), **fields):
    requests = [pb.WatchRequest(create_request=fields), *more]
    responses = stubs.WatchStub(channel).Watch(iter(requests), timeout=WAIT_S, metadata=metadata)
    assert next(responses).created
    return responses


def proof(cluster, result):
    return next(fault.strikes for fault in cluster.faults() if fault.number == result.fault)


def listener(cluster, url):
    port = int(url.rpartition(":")[2])
    for child in psutil.Process(cluster.supervisor_pid).children(recursive=True):
        try:
            if any(x.status == "LISTEN" and x.laddr.port == port for x in child.net_connections()):
                return child
        except psutil.NoSuchProcess:
            continue
    return None
