"""What all parts of one simulated run share: the plan, the time, the statuses, and the outcome so far."""

from collections.abc import Mapping
from functools import partial
from typing import Final, NoReturn

from cluster.emulator.status.guests import Mistake
from cluster.external.maelstrom.inference.roles import Guesses
from cluster.external.maelstrom.journal import Sent, Step
from cluster.external.maelstrom.rules import Claim, Rules
from cluster.external.maelstrom.wire import Envelope, guest_name, guest_numbers
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.sim.guests.outcome import GuestFailure, GuestOutcome, Note
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.processes import Processes
from cluster.testing.sim.guests.schedule import GuestFault
from cluster.testing.sim.world.heap import EventHeap

_CHECKS: Final = {"crash": "no crash", "silent": "hang"}
"""The checks that fail for some kinds of mistakes. All others break the protocol."""


class RunEndedError(Exception):
    """A run cannot go on. Its outcome says why."""


class Run:
    """One run of one plan."""

    def __init__(self, plan: GuestPlan, processes: Processes, *, journal: bool) -> None:
        self.plan, self.processes, self.has_journal = plan, processes, journal
        self.outcome = GuestOutcome()
        self.heap = EventHeap()
        self.numbers = guest_numbers(plan.nodes)
        self.name_of = partial(guest_name, nodes=plan.nodes)
        self.rules = Rules(plan.nodes, self.name_of)
        self.guesses = Guesses(aims=plan.infers_roles)
        self.absent: tuple[int, ...] = ()
        """The nodes that stay away while a bare majority must make progress."""
        self.changes_members = False
        """Whether a node has offered that in its `init_ok`."""
        self._warned: set[str] = set()
        self._count = 0

    @property
    def roles(self) -> Mapping[int, Claim]:
        """By node, its latest status or else a guess. They may aim a fault, but only `rules` may judge."""
        return self.guesses.latest if self.guesses.aims else self.rules.latest

    def enter(
        self, message: Envelope, kind: str, sender: int = 0, step: Step | None = None
    ) -> Sent:
        """Give a new message its number, and its meaning."""
        self._count += 1
        body = bytes(message.body)
        sent = Sent(self._count, self.heap.now, sender, message.src, message.dest, kind, body, step)
        if step is not None:
            step.sent.append(sent)
        if self.guesses.aims and sender and (dest := self.numbers.get(sent.dest, sender)) != sender:
            self.guesses.sent(sent, dest)
        return sent

    def fail(self, kind: str, text: str, *, advice: str = "") -> NoReturn:
        """End the run with a failure."""
        finding = Finding(kind, Verdict.FAIL, text, advice=advice)
        self.outcome.failure = GuestFailure(finding, self.heap.now)
        raise RunEndedError

    def blame(self, mistake: Mistake) -> NoReturn:
        """End the run. A flood during faults proves nothing, because correct retries can look like one."""
        has_faults = self.absent or (self.outcome.struck and self.heap.now < self.plan.safety_ns)
        if mistake.kind == "flood" and has_faults:
            self.outcome.unknown = mistake.text
            raise RunEndedError
        self.fail(_CHECKS.get(mistake.kind, "protocol"), str(mistake))

    def warn(self, kind: str, text: str) -> None:
        """Keep the first warning of each kind."""
        if kind not in self._warned:
            self._warned.add(kind)
            self.outcome.warnings.append(text)

    def leave_untested(self, text: str) -> None:
        """Keep the first reason for `GuestOutcome.untested`."""
        self.outcome.untested = self.outcome.untested or text

    def note(self, kind: str, *nodes: int, fault: GuestFault | None = None) -> None:
        """Add to the journal, if there is one."""
        if self.has_journal:
            self.outcome.journal.append(Note(self.heap.now, kind, nodes, fault))
