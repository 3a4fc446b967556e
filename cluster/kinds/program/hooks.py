"""The hooks of a user's program."""

from dataclasses import replace
from typing import TYPE_CHECKING, override

from cluster.emulator.hooks import Hooks

if TYPE_CHECKING:
    from cluster.emulator.spec import ClusterSpec
    from cluster.emulator.supervisor.children.processes import NodeProgram
    from cluster.emulator.supervisor.inject.faults import Injector
    from cluster.emulator.supervisor.supervision import Supervision


class ProgramHooks(Hooks):
    """Each hook imports its code when it is called."""

    @override
    def supervision_class(self) -> type[Supervision]:
        from cluster.kinds.program.services import Guests

        return Guests

    @override
    def injector_class(self) -> type[Injector]:
        from cluster.emulator.supervisor.inject.faults import Injector

        return Injector

    @override
    def fit_spec(self, spec: ClusterSpec, program: NodeProgram) -> ClusterSpec:
        return replace(spec, guests=True)
