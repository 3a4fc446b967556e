"""The hooks of real servers on the packet switch."""

from typing import TYPE_CHECKING, override

from cluster.kinds.server.hooks import ServerHooks

if TYPE_CHECKING:
    from cluster.emulator.supervisor.inject.faults import Injector
    from cluster.emulator.supervisor.supervision import Supervision


class PacketHooks(ServerHooks):
    """Each hook imports its code when it is called."""

    @override
    def supervision_class(self) -> type[Supervision]:
        from cluster.kinds.packets.supervision import SwitchSupervision

        return SwitchSupervision

    @override
    def injector_class(self) -> type[Injector]:
        from cluster.kinds.packets.injector import SwitchInjector

        return SwitchInjector
