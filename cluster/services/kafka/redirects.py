"""Names the leader in a refusal of Produce or Fetch, so that the client need not wait for Metadata (KIP-951)."""

from collections.abc import Sequence

from cluster.common.files.endpoints import HOST
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.leaders import Leaders
from cluster.services.kafka.wire import Fields
from node.dlog.loop import Loop


async def redirect(
    loop: Loop, leaders: Leaders, brokers: Brokers, refused: Sequence[tuple[int, Fields]]
) -> Fields:
    """Add the leaders to the fields of partitions, which come with their ids. Return the response's addresses."""
    found = await loop.gather(leaders.current(partition) for partition, _ in refused)
    named: dict[int, Fields] = {}
    for (_, fields), current in zip(refused, found, strict=True):
        leader, epoch = current or (-1, -1)
        if port := brokers.members.get(leader):
            fields["current_leader"] = {"leader_id": leader, "leader_epoch": epoch}
            named[leader] = {"node_id": leader, "host": HOST, "port": port, "rack": None}
    return {"node_endpoints": list(named.values())} if named else {}
