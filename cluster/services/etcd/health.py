"""The health checks of a member: those behind /health, /livez and /readyz, and gRPC's health service."""

import asyncio
import re
from collections.abc import Collection
from typing import Any, Final

from grpc import StatusCode

from cluster.services.etcd.calls import Send
from cluster.services.etcd.loopback import Loopback
from cluster.services.etcd.messages import CallError
from cluster.services.etcd.protos import HEALTH, message_class

PROBES: Final = {
    "livez": ("serializable_read",),
    "readyz": ("data_corruption", "serializable_read", "linearizable_read", "non_learner"),
}
"""The checks of each probe."""
_SERVING: Final = 1
_SERVICE_UNKNOWN: Final = 3


async def failure_of(own: Loopback, check: str) -> str:
    """Run a check of a probe. Return why it fails, or "" if it passes."""
    try:
        if check == "data_corruption":
            alarms = _alarms(await own.call("Status"))
            return "alarm activated: CORRUPT" if "CORRUPT" in alarms else ""
        if check == "non_learner":
            return "not supported for learner" if own.member.is_learner else ""
        local = check == "serializable_read"
        await own.call("Range", key=b"\0", keys_only=True, serializable=local)
    except CallError as error:
        return error.details
    return ""


async def illness_of(own: Loopback, excluded: Collection[str], *, serializable: bool) -> str:
    """Return the reason that /health gives, or "" if the member is healthy. `excluded` alarms do not count."""
    try:
        status = await own.call("Status")
    except CallError as error:
        return f"RANGE ERROR:{error.details}"
    if alarms := [alarm for alarm in _alarms(status) if alarm not in excluded]:
        return f"ALARM {alarms[0]}"
    if not (serializable or status.leader):
        return "RAFT NO LEADER"
    failure = await failure_of(own, "serializable_read" if serializable else "linearizable_read")
    return failure and f"RANGE ERROR:{failure}"


def _alarms(status: Any) -> list[str]:
    # Unlike the method Alarm, Status answers without a quorum.
    return re.findall(r"alarm:(\w+)", " ".join(status.errors))


class GrpcHealth:
    """grpc.health.v1. As in etcd, the server as a whole is SERVING whenever it answers, even without a leader."""

    async def Check(self, request: Any) -> Any:
        """Return the status."""
        if request.service:
            raise CallError(StatusCode.NOT_FOUND, "unknown service", prefix="")
        return message_class(HEALTH, "HealthCheckResponse")(status=_SERVING)

    async def Watch(self, request: Any, send: Send) -> None:
        """Send the status, which never changes, and keep the stream open."""
        status = _SERVICE_UNKNOWN if request.service else _SERVING
        await send(message_class(HEALTH, "HealthCheckResponse")(status=status))
        await asyncio.Event().wait()
