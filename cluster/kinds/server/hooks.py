"""The hooks of real servers."""

from typing import TYPE_CHECKING, override

from cluster.emulator.hooks import Hooks, ReadyWaiter

if TYPE_CHECKING:
    from cluster.emulator.load.live import Target
    from cluster.emulator.local import LocalCluster
    from cluster.emulator.spec import ClusterSpec
    from cluster.emulator.supervisor.children.processes import NodeProgram
    from cluster.emulator.supervisor.inject.faults import Injector
    from cluster.emulator.supervisor.supervision import Supervision
    from cluster.kinds.server.placeholders import Server


class ServerHooks(Hooks):
    """Each hook imports its code when it is called."""

    @override
    def supervision_class(self) -> type[Supervision]:
        from cluster.kinds.server.supervision import ServerSupervision

        return ServerSupervision

    @override
    def injector_class(self) -> type[Injector]:
        from cluster.kinds.server.proxies import Proxies

        return Proxies

    @override
    def fit_spec(self, spec: ClusterSpec, program: NodeProgram) -> ClusterSpec:
        from cluster.kinds.server.launch import fit_spec

        return fit_spec(spec, program)

    @override
    def ready_waiter(self) -> ReadyWaiter:
        from cluster.kinds.server.starting import await_servers

        return await_servers

    @override
    def load_target(self, cluster: LocalCluster) -> Target:
        from cluster.kinds.server.load import load_target

        return load_target(cluster)

    @override
    def server_of(self, program: NodeProgram) -> Server:
        from cluster.kinds.server.launch import server_in

        return server_in(program)

    @override
    def server_endpoints(self, spec: ClusterSpec, port: str, *, inside: bool) -> dict[int, str]:
        from cluster.kinds.server.layout import addresses_of

        return addresses_of(spec, port, inside=inside)
