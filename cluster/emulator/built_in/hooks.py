"""The hooks of raftdeck's own nodes."""

from typing import TYPE_CHECKING, override

from cluster.emulator.hooks import Hooks

if TYPE_CHECKING:
    from cluster.emulator.load.live import Target
    from cluster.emulator.local import LocalCluster
    from cluster.emulator.supervisor.inject.faults import Injector
    from cluster.emulator.supervisor.supervision import Supervision


class BuiltInHooks(Hooks):
    """Each hook imports its code when it is called."""

    @override
    def supervision_class(self) -> type[Supervision]:
        from cluster.emulator.built_in.supervision import BuiltInSupervision

        return BuiltInSupervision

    @override
    def injector_class(self) -> type[Injector]:
        from cluster.emulator.built_in.faults import BuiltInInjector

        return BuiltInInjector

    @override
    def load_target(self, cluster: LocalCluster) -> Target:
        from cluster.emulator.built_in.load import load_target

        return load_target(cluster)
