"""Real servers on the packet switch (`--network packets`): the kind `server`, with the faults of single packets."""

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from cluster.emulator.kind.protocol import NodeKind, verbs_of
from cluster.kinds import server

if TYPE_CHECKING:
    from cluster.emulator.hooks import Hooks

_NO_MESSAGES: Final = "the switch sees packets, not the messages in them"


def _load_hooks() -> Hooks:
    from cluster.kinds.packets.hooks import PacketHooks

    return PacketHooks()


def _on_packets(kind: NodeKind) -> NodeKind:
    return replace(
        kind,
        name="packets",
        title="a real server with --network packets",
        start_advice="name it with --server, and leave out --network",
        load_hooks=_load_hooks,
        with_client=kind.with_client and _on_packets(kind.with_client),
        verbs=kind.verbs | server.OF_PACKETS,
        refused_verbs={
            **kind.refused_verbs,
            **dict.fromkeys(verbs_of(net="hold release deliver drop copy step"), _NO_MESSAGES),
        },
        has_switch=True,
    )


KIND: Final = _on_packets(server.KIND)
