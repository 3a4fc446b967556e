"""The block of `LocalCluster.service`: the test's own code waits until the service has done its work."""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Final, override

from cluster.common.closing import Closing
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.command.run import command_of, environment_of
from cluster.testing.chaos.plan.command import check_command
from cluster.testing.chaos.play.run import Run
from cluster.testing.service.copy import Program
from cluster.testing.service.interruption import INTERRUPTER
from cluster.testing.service.runner import ServiceRunner
from cluster.testing.service.service import ServiceError

_REPEAT_S: Final = 3.0


class ServicesOfTest(Closing):
    """Those of one cluster. `close` also ends a service whose block was abandoned, as by an interrupted event loop."""

    def __init__(self, cluster: LocalCluster, run: Run) -> None:
        self._cluster = cluster
        self._seed = run.evidence.seed
        self._open = contextlib.ExitStack()
        self.runner = self._open.enter_context(ServiceRunner(cluster, run))

    def block(self, words: Sequence[str], copies: int) -> contextlib.AbstractContextManager[None]:
        """Return the block of a service. With `async with`, another thread enters it, so this prepares it here."""
        check_command(words)
        program = Program(
            command_of(self._cluster, words), environment_of(self._cluster, self._seed)
        )
        self._open.enter_context(INTERRUPTER.enabled())
        return self._running(program, copies)

    @override
    def close(self) -> None:
        """End what still runs."""
        self._open.close()

    @contextlib.contextmanager
    def _running(self, program: Program, copies: int) -> Iterator[None]:
        __tracebackhide__ = True
        with self.runner.running(program, copies) as service:
            try:
                # The test could otherwise wait for ever for a service that does not work.
                with INTERRUPTER.watching(service.problem_in_test, _REPEAT_S):
                    yield
            except ServiceError:
                raise
            except BaseException as error:
                for line in service.last_output():
                    error.add_note(f"raftdeck: {line}")
                raise
            service.await_rest()
            while not service.leave():
                service.await_rest()
