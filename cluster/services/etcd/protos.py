"""The messages and services that etcd serves and aetcd lacks: Lock, Election and gRPC's health service."""

from collections.abc import Mapping
from typing import Any, Final

from aetcd.rpc import kv_pb2, rpc_pb2
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_HEADER: Final = "header:.etcdserverpb.ResponseHeader"
_CLASSES: Final[dict[str, Any]] = {}
"""Keeps every class alive, by its full name. protobuf's own cache is weak, and can give a thread a class that the
garbage collector is already clearing. Its first use then crashes the process (seen with protobuf 7.37.1)."""


def _declare(package: str, service: str, messages: Mapping[str, str], methods: str) -> Any:
    """Return the descriptor of a new service.

    A message is its fields as "name:type", numbered from 1. A method is "name:stem", and exchanges the messages
    stemRequest and stemResponse. With ":stream" after it, it sends many responses.
    """
    imports = [kv_pb2.DESCRIPTOR.name, rpc_pb2.DESCRIPTOR.name]
    file = descriptor_pb2.FileDescriptorProto(
        name=f"raftdeck/{package}.proto", package=package, syntax="proto3", dependency=imports
    )
    for name, fields in messages.items():
        message = file.message_type.add(name=name)
        for number, text in enumerate(fields.split(), 1):
            field_name, kind = text.split(":")
            typed = {"type": f"TYPE_{kind.upper()}"} if kind.islower() else {"type_name": kind}
            message.field.add(name=field_name, number=number, label="LABEL_OPTIONAL", **typed)
    declared = file.service.add(name=service)
    for name, stem, *stream in (text.split(":") for text in methods.split()):
        types = {"input_type": f"{stem}Request", "output_type": f"{stem}Response"}
        declared.method.add(name=name, server_streaming=bool(stream), **types)
    pool = descriptor_pool.Default()
    added = pool.AddSerializedFile(file.SerializeToString())
    _CLASSES.update(message_factory.GetMessageClassesForFiles([file.name], pool))
    return added.services_by_name[service]


LOCK: Final = _declare(
    "v3lockpb",
    "Lock",
    {
        "LockRequest": "name:bytes lease:int64",
        "LockResponse": f"{_HEADER} key:bytes",
        "UnlockRequest": "key:bytes",
        "UnlockResponse": _HEADER,
    },
    "Lock:Lock Unlock:Unlock",
)
ELECTION: Final = _declare(
    "v3electionpb",
    "Election",
    {
        "LeaderKey": "name:bytes key:bytes rev:int64 lease:int64",
        "CampaignRequest": "name:bytes lease:int64 value:bytes",
        "CampaignResponse": f"{_HEADER} leader:LeaderKey",
        "ProclaimRequest": "leader:LeaderKey value:bytes",
        "ProclaimResponse": _HEADER,
        "LeaderRequest": "name:bytes",
        "LeaderResponse": f"{_HEADER} kv:.mvccpb.KeyValue",
        "ResignRequest": "leader:LeaderKey",
        "ResignResponse": _HEADER,
    },
    "Campaign:Campaign Proclaim:Proclaim Leader:Leader Observe:Leader:stream Resign:Resign",
)
HEALTH: Final = _declare(
    "grpc.health.v1",
    "Health",
    {"HealthCheckRequest": "service:string", "HealthCheckResponse": "status:int32"},
    "Check:HealthCheck Watch:HealthCheck:stream",
)


def message_class(service: Any, name: str) -> Any:
    """Return the class of a message that was declared with a service."""
    return message_factory.GetMessageClass(service.file.message_types_by_name[name])
