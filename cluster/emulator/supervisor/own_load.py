"""The supervisor's side of the cluster's own load (`cluster.emulator.load.live`): its process, totals and audits.

The *load* is a helper process that writes to the cluster as the *knobs* (live settings) say. An *epoch* ends when a
node starts again or exits, or a leader changes. Then the load makes an *audit*: it reads its keys back to count lost
writes. A write has *vanished* if its whole key is gone, which a delete by a user also causes.
"""

import time
from dataclasses import replace
from pathlib import Path
from typing import Final

from cluster.common.text.plurals import counted
from cluster.emulator.faults.table import POWER_CUTS
from cluster.emulator.knobs.records import Layout, layout_of
from cluster.emulator.status.knobs import AUDITED, Audit, Knobs, LoadFigures
from cluster.emulator.supervisor.children.sidecars import Sidecar, launch_of
from cluster.emulator.supervisor.children.starter import Starter
from cluster.emulator.supervisor.operations import Operations
from cluster.emulator.supervisor.protocol import ReportLoad
from wal.common.installation import PREFIX

MODULE: Final = f"{PREFIX}cluster.emulator.load_process"
SILENT_S: Final = 2.0
"""Rates that are older than this are not shown."""


class OwnLoad:
    """Runs the load's process, and sums up its reports. Main thread.

    The process stays after the load is switched off, because a later power cut may lose its writes.
    """

    def __init__(self, operations: Operations, run_dir: Path, starter: Starter) -> None:
        self._operations = operations
        self._sidecar = Sidecar("the load", launch_of(MODULE, run_dir), operations.events, starter)
        self._is_used = self._shall_run = False
        self._stop_reason = ""
        self._layout: Layout | None = None
        self.epoch = 0
        """Rises whenever acknowledged writes could have disappeared: a process or a term has changed."""
        self._audited = 0
        """The epoch of the newest audit."""
        self._terms: dict[int, int] = {}
        """The highest term of a leader so far, by group."""
        self._restarts_and_ends = (0, 0)
        """How many processes of nodes have restarted, and how many have ended. A new node loses nothing."""
        self._was_at_risk = False
        """Whether syncs were off, or a disk faked them, at the last report."""
        self._may_have_lost = False
        """Whether a node has ended with unsynced writes. Otherwise a key that vanished was deleted."""
        self._owes_verdict = False
        """Whether a node has ended, and no event has said yet whether writes were lost."""
        self._recent = LoadFigures()
        """The metrics of the newest report, which arrived at `_reported_s`."""
        self._reported_s = 0.0
        # Totals of all reports, as `LoadFigures` describes them.
        self._acked = self._lost = self._unchecked = self._audits = 0
        self._reads = self._stale = 0

    def forget_reads(self) -> None:
        """Count reads from 0, so that a new mode is not blamed for the stale answers of the old one."""
        self._reads = self._stale = 0

    def start(self) -> None:
        """Let the next `step` start the process, unless it runs."""
        self._is_used = self._shall_run = True
        self._stop_reason = self._sidecar.failure = ""

    def note_stop(self, reason: str) -> None:
        """Let frames show why the load was switched off."""
        self._stop_reason = reason

    def step(self) -> str:
        """Keep the process running, also after a kill. If it has failed by itself, return the cause once; else ""."""
        if not self._shall_run:
            return ""
        self._sidecar.step()
        self._shall_run = not self._sidecar.failure
        return self._sidecar.failure

    def close(self) -> None:
        """Kill the process."""
        self._shall_run = False
        self._sidecar.close()

    def has_layout(self, knobs: Knobs) -> bool:
        """Tell whether the load has finished creating or changing its distributed log as the knobs ask.

        Nothing is pending without a process. Nor is it if the load is off and has no log, because it then creates none.
        """
        wanted = layout_of(knobs)
        return not self._shall_run or self._layout == wanted or not (knobs.load or self._layout)

    def figures(self, knobs: Knobs) -> LoadFigures | None:
        """Return the load's totals and recent rates for a status frame; None if the load has never run."""
        if not self._is_used:
            return None
        self._advance_epoch(knobs)
        recent = self._recent if time.monotonic() < self._reported_s + SILENT_S else LoadFigures()
        return replace(
            recent,
            acked=self._acked,
            lost=self._lost,
            unchecked=self._unchecked,
            audits=self._audits,
            reads=self._reads,
            stale=self._stale,
            is_auditing=self._acked > 0 and self._audited != self.epoch,
            problem=self._stop_reason or recent.problem,
        )

    def take(self, report: ReportLoad, knobs: Knobs) -> None:
        """Add a report of the process to the totals."""
        self._recent = report.figures
        self._reported_s = time.monotonic()
        self._layout = report.layout
        self._acked += report.figures.acked
        if report.read_mode == knobs.read_mode:  # reads of an earlier mode do not count
            self._reads += report.figures.reads
            self._stale += report.figures.stale
        self._advance_epoch(knobs)
        actions = {fault.action for fault in self._operations.observer.faults()}
        self._was_at_risk = "disk-lie" in actions or not knobs.is_durable
        # raftdeck does not know whether another program syncs its files, so any power cut may lose writes.
        if self._operations.spec.kind.has_own_files:
            self._may_have_lost |= not actions.isdisjoint(POWER_CUTS)
        for audit in report.audits:
            self._take_audit(audit)

    def _advance_epoch(self, knobs: Knobs) -> None:
        """Begin a new epoch if a node has restarted or ended, or a group has a leader in a new term."""
        processes = self._operations.processes
        before = (self._restarts_and_ends, dict(self._terms))
        started = sum(process.starts for process in processes.values())
        ended = started - sum(process.alive for process in processes.values())
        # Another process has ended since the last call, and there are acknowledged writes that it could have lost.
        if ended > self._restarts_and_ends[1] and self._acked:
            self._may_have_lost |= self._was_at_risk or not knobs.is_durable
            self._owes_verdict = True
        # The first start of each node is no restart.
        self._restarts_and_ends = started - len(processes), ended
        for node in processes:
            for row in self._operations.observer.groups_of(node):
                if row.role == "leader" and row.group < self._operations.spec.groups:
                    self._terms[row.group] = max(row.term, self._terms.get(row.group, 0))
        self.epoch += before != (self._restarts_and_ends, self._terms)

    def _take_audit(self, audit: Audit) -> None:
        """Add an audit to the totals, and report its result as an event."""
        events = self._operations.events
        is_current = audit.epoch == self.epoch
        # Vanished writes count as lost only if a loss was possible. Otherwise they count as unchecked.
        lost = audit.lost + (audit.vanished if self._may_have_lost else 0)
        self._audited = audit.epoch
        self._audits = self._audits + 1
        self._lost = self._lost + lost
        self._unchecked += audit.lost + audit.vanished - lost
        if lost:
            writes = counted(lost, "acknowledged write was", "acknowledged writes were")
            effect = f"{self._lost:,} of {self._acked:,} in all"
            events.add(AUDITED, f"{writes} LOST", cause="system", effect=effect)
        elif audit.vanished:
            text = f"keys of the load were removed or lost, with {counted(audit.vanished, 'write')}"
            events.add(AUDITED, text, cause="system")
        elif is_current and self._owes_verdict:
            text = f"no {('further ' if self._lost else '')}acknowledged write of the load was lost"
            events.add(AUDITED, text, cause="system", effect=f"{self._acked:,} checked")
        if lost or is_current:
            self._owes_verdict = False
        # All nodes run, and the audit is up to date. So a key that vanishes from now on was deleted.
        if is_current and all(process.alive for process in self._operations.processes.values()):
            self._may_have_lost = False
