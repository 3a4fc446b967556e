"""Checks that a scenario can say something about a user's program."""

from cluster.common.exits import UsageError
from cluster.emulator.status.logs import ExpectedLogs
from cluster.testing.chaos.scenario.expectations import OF_WRITES, Directed, Sent
from cluster.testing.chaos.scenario.script import Scenario


def check_for_program(scenario: Scenario) -> None:
    """Refuse the checks that any program would pass. Raises `UsageError`."""
    workload, has_written, has_sessions = scenario.workload, False, False
    if workload.retries and not workload.rate:
        raise UsageError("--retries needs requests, but there are none at rate 0")
    if not workload.rate and scenario.invariants.availability_min is not None:
        raise UsageError("--availability needs requests, but there are none at rate 0")
    for number, step in enumerate(scenario.step, 1):
        sent = step.send.kind if step.send else None
        if not has_written and (
            sent is Sent.READ or (step.expect is Directed.READS and sent is not Sent.WRITE)
        ):
            raise UsageError(
                f"step {number}: there is nothing to read; send a write in an earlier step"
            )
        if step.expect in OF_WRITES and not workload.rate and workload.kind != "lin-kv":
            raise UsageError(f"step {number}: {workload.kind} makes no writes at rate 0")
        has_sessions |= step.expect in (Directed.SESSIONS, Directed.SESSIONS_TWICE)
        if step.expect is Directed.ONCE and not has_sessions:
            raise UsageError(
                f'step {number}: there is nothing to retry; expect "sessions" in an earlier step'
            )
        if isinstance(step.expect, ExpectedLogs):
            raise UsageError(f"step {number}: {str(step.expect)!r} needs raftdeck's own nodes")
        has_written |= sent is Sent.WRITE or step.expect in OF_WRITES
