"""What the supervisor does for raftdeck's own nodes, beyond the defaults."""

import contextlib
from pathlib import Path
from typing import override

from cluster.common.files.timeline import running_timeline
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.emulator.supervisor.supervision import Supervision


class BuiltInSupervision(Supervision):
    """Keeps the cluster's timeline while Kafka's gateways run."""

    @classmethod
    @override
    def occupy(
        cls,
        spec: ClusterSpec,
        run_dir: Path,
        program: NodeProgram,
    ) -> contextlib.AbstractContextManager[object]:
        """Return the context that surrounds a run of the cluster. With Kafka's gateways, it maintains the timeline.

        The *timeline* is an id in the data directory. It changes when the data is restored, and not at a restart.
        """
        return running_timeline(spec.data_dir) if spec.kafka else contextlib.nullcontext()
