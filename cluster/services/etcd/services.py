"""etcd's services for one gateway. The methods have the names of rpc.proto, and `calls` calls them."""

import asyncio
import hashlib
import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, BinaryIO, Final

from aetcd.rpc import rpc_pb2 as pb
from grpc import StatusCode

from cluster.client.api import TIMEOUT_S
from cluster.client.paging import ALL
from cluster.client.types import FOLLOWER, LOCAL
from cluster.common.files.endpoints import HOST, Published
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.voters import groups_with
from cluster.services.etcd import limits
from cluster.services.etcd.alarms import Alarms
from cluster.services.etcd.calls import Calls, Send, beside
from cluster.services.etcd.member import Member
from cluster.services.etcd.messages import (
    ALARMS,
    CallError,
    Fields,
    is_read_only,
    is_serializable,
    named,
    response_of,
    step_of,
)
from cluster.services.etcd.peers import Peers
from cluster.services.etcd.reading import read_txn
from cluster.services.etcd.watches import Stream, Watches
from node.kv import model
from node.kv.model import ReadPage, ReadSummary, Select, StoreResult
from node.system.channels import channel_path
from wal.checksum import crc32c

VERSION: Final = "3.5.13"
"""The version of etcd whose API raftdeck has. Clients choose their features by it."""
BLOB_BYTES: Final = 256 << 10
RENEWALS_MAX: Final = 1_024
"""Renewals of one stream that are under way."""
LEARNERS_MAX: Final = 1
"""The default of etcd's `--max-learners`."""
_LOOK_S: Final = 0.1


class Services:
    """The handlers of KV, Watch, Lease, Cluster and Maintenance."""

    def __init__(self, member: Member, run_dir: Path, *, strict: bool) -> None:
        self._strict, self._alarm_gate = strict, Alarms(member, strict=strict)
        self.watches = Watches(member)
        self._member = member
        self._run_dir = run_dir

    def add_to(self, calls: Calls) -> None:
        """Register the services of rpc.proto. A method without a handler answers UNIMPLEMENTED."""
        for service in pb.DESCRIPTOR.services_by_name.values():
            calls.add(service, self)

    # --- KV and Watch ---------------------------------------------------------------------

    async def _step(self, request: Any) -> Fields:
        step = step_of(request)
        limits.check_operations(step)
        if isinstance(step, Select):
            result = await self._member.read(step, LOCAL if request.serializable else FOLLOWER)
        elif isinstance(step, model.Txn) and is_read_only(request):
            mode = LOCAL if is_serializable(request) else FOLLOWER
            result = await read_txn(self._member, step, mode)
        else:
            result = await self._write(step, request)
        return {"header": self._header(result), **response_of(request, result)}

    async def _write(self, write: model.Write, request: Any) -> StoreResult:
        if self._strict:
            limits.check_proposal(request)
        await self._alarm_gate.check(write, request.ByteSize())
        return await self._member.write(write)

    async def Range(self, request: Any) -> Any:
        """Read keys."""
        limits.check_sorting(request)
        return pb.RangeResponse(**await self._step(request))

    async def Put(self, request: Any) -> Any:
        """Set a key."""
        return pb.PutResponse(**await self._step(request))

    async def DeleteRange(self, request: Any) -> Any:
        """Remove keys."""
        return pb.DeleteRangeResponse(**await self._step(request))

    async def Txn(self, request: Any) -> Any:
        """Run a transaction."""
        limits.check_sorting_within(request)
        return pb.TxnResponse(**await self._step(request))

    async def Compact(self, request: Any) -> Any:
        """Forget history."""
        result = await self._write(model.Compact(request.revision), request)
        return pb.CompactionResponse(header=self._header(result))

    async def Watch(self, requests: Any, send: Send) -> None:
        """Serve a stream of watches. They continue when the client has no more requests."""
        stream = Stream(self._member, self.watches)

        async def listen() -> None:
            async for request in requests:
                await stream.take(request)

        async def tell() -> None:
            while True:
                await send(await stream.next_response())

        self.watches.streams.add(stream)
        try:
            await beside(tell(), listen())
        finally:
            self.watches.streams.remove(stream)

    # --- Lease ----------------------------------------------------------------------------

    async def LeaseGrant(self, request: Any) -> Any:
        """Create a lease."""
        result = await self._write(model.Grant(request.TTL, request.ID), request)
        return pb.LeaseGrantResponse(header=self._header(result), ID=result.lease, TTL=result.ttl_s)

    async def LeaseRevoke(self, request: Any) -> Any:
        """End a lease."""
        result = await self._write(model.Revoke(request.ID), request)
        return pb.LeaseRevokeResponse(header=self._header(result))

    async def LeaseKeepAlive(self, requests: Any, send: Send) -> None:
        """Renew leases. Each renewal is a write, so many are under way at once."""
        renewals: asyncio.Queue[asyncio.Task[StoreResult] | None] = asyncio.Queue(RENEWALS_MAX)

        async def listen() -> None:
            async for request in requests:
                renewal = self._member.ask_about_lease(model.KeepAlive(request.ID))
                await renewals.put(asyncio.create_task(renewal))
            await renewals.put(None)

        async def tell() -> None:
            while renewal := await renewals.get():
                result = await renewal
                fields = {"header": self._header(result), "ID": result.lease, "TTL": result.ttl_s}
                await send(pb.LeaseKeepAliveResponse(**fields))

        try:
            await beside(tell(), listen())
        finally:
            while not renewals.empty() and (renewal := renewals.get_nowait()):
                renewal.cancel()

    async def LeaseTimeToLive(self, request: Any) -> Any:
        """Describe a lease."""
        result = await self._member.ask_about_lease(model.TimeToLive(request.ID, request.keys))
        return pb.LeaseTimeToLiveResponse(
            header=self._header(result),
            ID=request.ID,
            TTL=result.left_s,
            grantedTTL=result.ttl_s,
            keys=[item.key for item in result.items],
        )

    async def LeaseLeases(self, request: Any) -> Any:
        """List the leases, beginning with the one that ends first."""
        result = await self._member.read(ReadSummary(leases=True, by_expiry=True), LOCAL)
        leases = [{"ID": lease} for lease in result.leases]
        return pb.LeaseLeasesResponse(header=self._header(result), leases=leases)

    # --- Cluster --------------------------------------------------------------------------

    async def MemberList(self, request: Any) -> Any:
        """List the nodes. A linearizable list needs a quorum."""
        if request.linearizable:
            await self._member.read(ReadSummary())
        members = [self._described(part.node) for part in self._member.frame.nodes]
        return pb.MemberListResponse(header=self._member.header(), members=members)

    async def MemberAdd(self, request: Any) -> Any:
        """Start a new node, and wait until it votes, or as a learner until it has the data. The URLs of the request are not used."""
        limits.check_peer_urls(request.peerURLs)
        await self._check_health(Peers.allows_adding)
        if request.isLearner:
            frame = await self._with_cluster(LocalCluster.frame)
            if len(frame.learners()) >= LEARNERS_MAX:
                raise CallError(
                    StatusCode.FAILED_PRECONDITION, "too many learner members in cluster"
                )
        (added,) = await self._with_cluster(lambda x: x.add_nodes(learner=request.isLearner))
        members = {node: self._described(node) for node in (*_members(self._member.frame), added)}
        header = self._member.header()
        return pb.MemberAddResponse(header=header, member=members[added], members=members.values())

    async def MemberRemove(self, request: Any) -> Any:
        """Remove a node for good."""
        nodes = self._nodes_with(request.ID)
        await self._check_health(lambda peers, now: peers.allows_removing(request.ID, now))
        is_own = self._member.node == request.ID and request.ID in _members(self._member.frame)
        removal = asyncio.create_task(
            self._with_cluster(lambda cluster: cluster.act("remove", f"n{request.ID}"))
        )
        # This gateway ends before the verb returns, so it answers as soon as its node is no member.
        while is_own and not removal.done():
            await asyncio.wait([removal], timeout=_LOOK_S)
            if await self._has_left():
                break
        else:
            await removal
        members = [self._described(node) for node in nodes if node != request.ID]
        return pb.MemberRemoveResponse(header=self._member.header(), members=members)

    async def MemberPromote(self, request: Any) -> Any:
        """Make a learner a voter. Refuse one that lags or is down, although etcd only demands 90 % of the log."""
        nodes, frame = self._nodes_with(request.ID), await self._with_cluster(LocalCluster.frame)
        if request.ID not in frame.learners() or request.ID not in frame.healthy():
            which = "" if request.ID in frame.voters() else " which is in sync with leader"
            raise CallError(
                StatusCode.FAILED_PRECONDITION, f"can only promote a learner member{which}"
            )
        await self._with_cluster(lambda cluster: cluster.act("promote", f"n{request.ID}"))
        members = map(self._described, nodes)
        return pb.MemberPromoteResponse(header=self._member.header(), members=members)

    async def _check_health(self, allows: Callable[[Peers, float], bool]) -> None:
        """Refuse a change of members that endangers the quorum, or that finds none."""
        if not allows(self._member.forwarder.peers, asyncio.get_running_loop().time()):
            raise CallError(StatusCode.UNAVAILABLE, "unhealthy cluster")
        await self._member.read(ReadSummary())

    async def _has_left(self) -> bool:
        frame = await self._with_cluster(LocalCluster.frame)
        rows = {part.node: part.snapshot.groups for part in frame.nodes if part.snapshot}
        settled = groups_with(frame.voters(), rows, frame.learners())
        return self._member.node not in _members(frame) and 0 in settled

    def _nodes_with(self, node: int) -> list[int]:
        nodes: list[int] = [part.node for part in self._member.frame.nodes]
        if node not in nodes:
            raise CallError(StatusCode.NOT_FOUND, "member not found")
        return nodes

    def _described(self, node: int) -> Fields:
        port = Published.read(self._run_dir, "etcd").ports.get(node)
        return {
            "ID": node,
            "name": f"n{node}",
            "peerURLs": [f"unix://{channel_path(self._run_dir, node, 'control')}"],
            "clientURLs": [f"http://{HOST}:{port}"] if port else [],
            "isLearner": node not in self._member.frame.voters(),
        }

    # --- Maintenance ----------------------------------------------------------------------

    async def Status(self, request: Any) -> Any:
        """Describe the node. The size is that of its keys and values."""
        result = await self._member.read(ReadSummary(), LOCAL)
        frame, node = await self._with_cluster(LocalCluster.frame), self._member.node
        if (state := frame.node(node).group()) is None:
            raise TimeoutError
        errors = [] if state.leader else ["etcdserver: no leader"]
        errors += [f"memberID:{one.member} alarm:{one.kind} " for one in self._alarms(result)]
        return pb.StatusResponse(
            header=self._header(result),
            version=VERSION,
            leader=state.leader,
            errors=errors,
            dbSize=result.item_bytes,
            dbSizeInUse=result.item_bytes,
            raftTerm=state.term,
            raftIndex=state.commit,
            raftAppliedIndex=state.applied,
            isLearner=node not in state.voters,
        )

    async def Alarm(self, request: Any) -> Any:
        """List, raise or end alarms."""
        kind = named(ALARMS, request.alarm)
        if request.action == request.GET or kind == "NONE":
            result = await self._member.as_proposal(lambda: self._member.read(ReadSummary()))
            listed = self._alarms(result) if request.action == request.GET else []
            found = [one for one in listed if kind in ("NONE", one.kind)]
        else:
            raised = request.action == request.ACTIVATE
            result = await self._member.write(model.Alarm(request.memberID, kind, raised))
            found = list(result.alarms)
        alarms = [{"memberID": one.member, "alarm": one.kind} for one in found]
        return pb.AlarmResponse(header=self._header(result), alarms=alarms)

    def _alarms(self, summary: StoreResult) -> list[model.Alarm]:
        """Return the raised alarms, and NOSPACE for each node while its disk is full."""
        nodes = self._member.frame.nodes
        full = [part.node for part in nodes if part.snapshot and part.snapshot.wal.disk_full]
        return [*summary.alarms, *(model.Alarm(node, "NOSPACE") for node in full)]

    async def HashKV(self, request: Any) -> Any:
        """Return a checksum of the node's keys at a revision."""
        summary, crc = await self._checksum(request.revision)
        oldest = summary.oldest or -1
        return pb.HashKVResponse(header=self._header(summary), hash=crc, compact_revision=oldest)

    async def Hash(self, request: Any) -> Any:
        """Return a checksum of the node's keys."""
        summary, crc = await self._checksum(0)
        return pb.HashResponse(header=self._header(summary), hash=crc)

    async def _checksum(self, revision: int) -> tuple[StoreResult, int]:
        summary = await self._member.read(ReadSummary(), LOCAL)
        key, crc = b"\0", 0
        while key:
            query = ReadPage(key, model.TO_THE_END, revision or summary.revision, ALL)
            page = await self._member.read(query, LOCAL)
            # Item by item, because members cut the pages of one revision at different keys.
            key, crc = page.next_key, crc32c(b"".join(map(model.pack, page.items)), crc)
        return summary, crc

    async def Snapshot(self, request: Any, send: Send) -> None:
        """Send a backup for `raftdeck snapshot restore`, and then its SHA-256, as etcd does."""

        def saved(cluster: LocalCluster) -> BinaryIO:
            from cluster.services.backup.archive import Backup  # they would slow every start
            from cluster.services.backup.save import save

            with tempfile.TemporaryDirectory(".tmp", ".", cluster.spec.data_dir) as directory:
                save(cluster, path := Path(directory, "backup"), 4 * TIMEOUT_S)
                if missing := Backup(path).logs.manifest.missing:
                    raise CallError(
                        StatusCode.DATA_LOSS,
                        f"the backup would lack records ({missing[0].text});"
                        " to save the rest, run: raftdeck snapshot save FILE --accept-loss",
                    )
                return path.open("rb")

        with await self._with_cluster(saved) as file:
            size, digest = os.fstat(file.fileno()).st_size, hashlib.sha256()
            while blob := file.read(BLOB_BYTES):
                digest.update(blob)
                await send(pb.SnapshotResponse(remaining_bytes=size - file.tell(), blob=blob))
        await send(pb.SnapshotResponse(blob=digest.digest()))

    async def MoveLeader(self, request: Any) -> Any:
        """Hand the leadership over."""
        frame = await self._with_cluster(LocalCluster.frame)
        if frame.as_last_reported().leader() != self._member.node:
            raise CallError(StatusCode.FAILED_PRECONDITION, "not leader")
        if request.targetID not in frame.voters():
            raise CallError(StatusCode.FAILED_PRECONDITION, "bad leader transferee")
        await self._with_cluster(lambda cluster: cluster.act("lead", f"n{request.targetID}"))
        return pb.MoveLeaderResponse()

    async def Defragment(self, request: Any) -> Any:
        """Do nothing. The quota counts no free space, and an engine uses it again by itself."""
        return pb.DefragmentResponse()

    def _header(self, result: StoreResult) -> Fields:
        return self._member.header(result.revision)

    async def _with_cluster[T](self, work: Callable[[LocalCluster], T]) -> T:
        """Talk to the supervisor, in another thread."""

        def run() -> T:
            with LocalCluster(self._run_dir) as cluster:
                return work(cluster)

        return await asyncio.to_thread(run)


def _members(frame: ClusterFrame) -> list[int]:
    return sorted({*frame.voters(), *frame.learners()})
