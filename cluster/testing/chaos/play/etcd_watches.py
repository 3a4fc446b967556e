"""The requests of the workload `watch`, through etcd's JSON gateway.

A watch never says that it has sent all past events. So the client first asks the member for the newest change of the
watched keys, and reads the stream up to that revision. It claims nothing about revisions after the last event.
"""

import contextlib
import http.client
import json
from collections.abc import Mapping

from cluster.client.etcd import Gateway, encoded, item_of
from cluster.client.types import ClientError, IndefiniteError
from cluster.common.files.endpoints import HOST
from node.kv import model


def call_watched(gateway: Gateway, request: model.Txn | model.Compact | model.ReadEvents) -> object:
    """Send a request. Raises `ClientError` or `RefusedError`."""
    if isinstance(request, model.ReadEvents):
        return _read_events(gateway, request)
    if isinstance(request, model.Txn):
        assert not request.compares
        return gateway.transact([], [*map(_step, request.then)])
    if request.revision > 0:
        gateway.send("kv/compaction", {"revision": request.revision})
    return None


def _step(step: model.Step) -> object:
    if isinstance(step, model.Put):
        return {"request_put": encoded(key=step.key, value=step.value)}
    assert isinstance(step, model.Delete)
    return {"request_delete_range": encoded(key=step.key)}


def _read_events(gateway: Gateway, request: model.ReadEvents) -> model.StoreResult:
    span, member = encoded(key=request.key, range_end=request.end), gateway.member()
    present = gateway.send("kv/range", {**span, "keys_only": True, "serializable": True})
    newest = max((int(x["mod_revision"]) for x in present.get("kvs", ())), default=0)
    if newest < request.revision:
        return model.StoreResult(newest, next_event=(request.revision, 0))
    events = _stream(member, {**span, "start_revision": request.revision, "prev_kv": True}, newest)
    # etcd looks the previous value up when it sends an event, and leaves it out after a compaction.
    if bare := [x.item.mod_revision for x in events if x.previous is None and x.item.version != 1]:
        try:
            member.send("kv/range", {**span, "revision": bare[-1] - 1, "serializable": True})
        except ClientError:
            raise model.RefusedError(model.Why.COMPACTED, bare[-1] + 1) from None
    return model.StoreResult(
        newest, events=events, next_event=(events[-1].item.mod_revision + 1, 0)
    )


def _stream(member: Gateway, watch: Mapping[str, object], newest: int) -> list[model.KeyEvent]:
    """Return at least one event. The stream may break before it has reached `newest`."""
    events: list[model.KeyEvent] = []
    link = http.client.HTTPConnection(HOST, member.ports[0], member.timeout_s)
    broken = OSError, http.client.HTTPException, json.JSONDecodeError
    with contextlib.closing(link), contextlib.suppress(*broken):
        link.request("POST", "/v3/watch", json.dumps({"create_request": watch}))
        with link.getresponse() as lines:
            for line in lines:
                result = json.loads(line).get("result", {})
                if oldest := int(result.get("compact_revision", 0)):
                    raise model.RefusedError(model.Why.COMPACTED, oldest)
                for event in result.get("events", ()):
                    previous = item_of(event["prev_kv"], model.Item) if "prev_kv" in event else None
                    events.append(model.KeyEvent(item_of(event["kv"], model.Item), previous))
                if events and events[-1].item.mod_revision >= newest:
                    break
    if not events:
        raise IndefiniteError("no answer")
    return events
