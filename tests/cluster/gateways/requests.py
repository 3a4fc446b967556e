"""Requests to etcd ports, and the proofs of client faults."""

from aetcd.rpc import rpc_pb2 as pb
from aetcd.rpc import rpc_pb2_grpc as stubs

WAIT_S = 60


def put(channel, key, timeout=WAIT_S, **fields):
    return stubs.KVStub(channel).Put(pb.PutRequest(key=key, **fields), timeout=timeout)


def version(channel, key):
    found = stubs.KVStub(channel).Range(pb.RangeRequest(key=key), timeout=WAIT_S)
    return sum(item.version for item in found.kvs)


def proof(cluster, result):
    return next(fault.strikes for fault in cluster.faults() if fault.number == result.fault)
