"""Adds, promotes, removes and replaces the nodes of a running cluster.

Theory of operation. `CLUSTER.json` holds the *target*: which nodes there are, and which of them shall leave. `step`
compares the target with what the Raft groups report, and repeats it to the nodes until every group has the wanted
voters. The change is then *settled*. Repeating is necessary: a group's leader may change at any time, and the
supervisor may restart halfway. Raft takes the steps (`node.raft.types.Membership`): a new node gets the log first,
then joint consensus changes the voters. A *row* is one node's status of one group; *logs* are the distributed logs.

A node that shall leave runs until no group needs it (`cluster.emulator.status.voters`), and others have its log records
(`cluster.emulator.status.departures`).

A group for logs that nobody uses does not exist, so it takes no part in a change. When it is first needed, it
begins with `last_voters`: the latest voters that all groups had. If they are just
changing, that change then moves it like any other group. `last_voters` moves on only when every group that may have
begun has the wanted voters. So all nodes are told the same first voters, or else voters of which a majority
already has the group's log and refuses an empty one. The supervisor knows of a group that may have begun,

* because it has named the voters itself (`_begun`),
* or because the catalog named it before the change (`_has_applied`),
* or because a node stores it (`_sees_all_groups`). Earlier releases began all groups at the first change.

Permanent learners are a part of the same target. A group for logs begins without them, and gets them as a change. A
promotion only moves a node to the wanted voters, so Raft waits for it as for any new node.

A number is never used again. So a replaced node can never vote as the one that took its place, whatever
its old directory still says.
"""

import os
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from cluster.common.exits import (
    CommandError,
    OperationFailedError,
    UnavailableError,
    UnfitEnvironmentError,
    UsageError,
)
from cluster.common.files.paths import SPEC_FILE
from cluster.emulator.faults.options import OPTIONS, Options
from cluster.emulator.knobs.hardware import unfitted_spec
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.placement import check_region, pinned, places_of_new, seated
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.departures import Departures
from cluster.emulator.status.dlog import troubles
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.hosts import crowded_hosts
from cluster.emulator.status.obstacles import Obstacle
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.tables import lost_quorum
from cluster.emulator.status.voters import groups_with
from cluster.emulator.supervisor.children.processes import Plan
from cluster.emulator.supervisor.log_guard import check_logs
from cluster.emulator.supervisor.operations import Operation, Operations, sleep
from cluster.emulator.supervisor.startup import check_descriptors
from node.config import NODES_MAX
from node.dlog.status import DlogSnapshot
from node.hardware.notation import texts_of
from node.identity import write_atomically
from node.raft.quorum import quorum_size
from node.status.metrics import GroupSnapshot

POLL_S: Final = 0.1
WAIT_S: Final = 100.0
"""How long a command waits for a change. The change goes on after that."""
LINGER_S: Final = 1.0
"""As in etcd, a removed member runs for this time, so that its gateway can answer the request that removed it."""


class Members:
    """The nodes of one cluster, as its supervisor wants them. Main thread."""

    def __init__(
        self,
        spec: ClusterSpec,
        operations: Operations,
        create: Callable[[ClusterSpec, int], None],
        remove: Callable[[int], None],
    ) -> None:
        """`create` sets up the supervisor's state for a new node, and `remove` drops that of a node that has left."""
        self.spec = spec
        self._operations = operations
        self._create = create
        self._remove = remove
        self._poll_at = 0.0
        self._settled = not spec.kind.runs_raft  # the members of a program never change
        self._departures = Departures()
        self._begun: set[int] = set()
        """The groups whose first voters this supervisor has named."""
        self._retiring: dict[int, Operation] = {}
        """For each leaving node that no group needs any more: the operation that stops and forgets it."""
        self._removed_by: dict[int, str] = {}
        """For each leaving node: the scenario step that removes it; empty if a person does."""
        self._hindrances: dict[int, str] = {}
        """The last reported reason why a node cannot leave; under the key 0, why the change cannot finish."""
        self.checks: Mapping[str, Callable[[tuple[int, ...], Options], None]] = {
            "remove": lambda nodes, options: self.check(0, nodes, options),
            "replace": lambda nodes, options: self.check(
                len(self._voters_of(nodes)), nodes, options
            ),
            "promote": self._check_promotion,
        }
        """By verb: a check of all selected nodes together, which runs before anything is changed."""

    # --- commands ---------------------------------------------------------------------

    def add(
        self, count: int, *, logs: str = "protect", step: str = ""
    ) -> Generator[None, None, tuple[int, ...]]:
        """Add new voters, and wait until they vote."""
        return self.join(Joining(count), logs=logs, step=step)

    def join(
        self, joining: Joining, *, logs: str = "protect", step: str = ""
    ) -> Generator[None, None, tuple[int, ...]]:
        """Add new nodes, and return their numbers once they vote, or once they have the data if they are learners.

        `logs="stop"` allows a change that stops a log. `step` is the scenario step that the events name as their cause.
        """
        if (count := joining.nodes) < 1:
            raise UsageError(f"count must be at least 1, not {count}")
        options = {"logs": OPTIONS["logs"].read(logs)}
        yield from self._operations.replayed()
        check_region(self.spec.hardware, joining.region)
        if not joining.learner:
            self.check(count, (), options)
        new = self._change(joining, (), step)
        yield from self.until_settled(f"{_names(new)} started")
        yield from self._until_caught_up(new)
        return new

    def leave(self, node: int) -> Operation[str]:
        """Remove a node, and wait until it has ended. Return a line that says where its data stays."""
        self.change(0, (node,))  # no node joins
        yield from self.until_settled(f"n{node} leaves")
        advice = self._warning() or "; delete it if you do not need it"
        return f"its data stays in {self._place(node)}{advice}"

    def replace(self, node: int) -> Operation[str]:
        """Replace a node with a new one in a single change, and wait until that is done. Return a line for the user."""
        (new,) = self._change(Joining(learner=node in self.spec.learners), (node,))
        yield from self.until_settled(f"n{new} takes the place of n{node}")
        yield from self._until_caught_up((new,))
        return f"n{new} took the place of n{node}, whose data stays in {self._place(node)}{self._warning()}"

    def promote(self, node: int) -> Operation[str]:
        """Make a learner a voter, and wait until it votes."""
        self._write(
            replace(
                self.spec,
                learners=tuple(learner for learner in self.spec.learners if learner != node),
            )
        )
        self._settled = False
        self._departures.begin()
        yield from self.until_settled(f"n{node} is being promoted")
        return f"n{node} votes now{self._warning()}"

    def _check_promotion(self, nodes: tuple[int, ...], options: Options) -> None:
        """Raise `CommandError` unless all these nodes are learners, a quorum exists, and the logs can continue."""
        learners = self.spec.wanted_learners
        if others := [node for node in nodes if node not in learners]:
            advice = f"the learners are: {_names(learners)}"
            advice = advice if learners else "add one with: raftdeck node add --learner"
            raise OperationFailedError(f"promote: n{others[0]} is not a learner; {advice}")
        frame = self._operations.observer.newest_frame(os.getpid())
        if lost := lost_quorum(frame):
            raise UnavailableError(f"no learner can be promoted, because {lost}")
        if options.get("logs") != "stop":
            check_logs(frame, set(self.wanted), set(), len(nodes))

    def _until_caught_up(self, new: tuple[int, ...]) -> Operation[None]:
        """Wait until the learners among new nodes have applied what is committed now. Raft does not wait for them."""
        observer = self._operations.observer
        deadline = time.monotonic() + WAIT_S
        rows = (row for node in self.wanted for row in observer.groups_of(node))
        commits = dict(sorted((row.group, row.commit) for row in rows))  # the highest of each group
        for node in new:
            while node in self.spec.wanted_learners:
                applied = {row.group: row.applied for row in observer.groups_of(node)}
                if all(applied.get(group, 0) >= index for group, index in commits.items()):
                    break
                if time.monotonic() > deadline or not self._operations.processes[node].state.alive:
                    raise UnavailableError(
                        f"n{node} is a learner now, but has not caught up; see raftdeck status"
                    )
                observer.poll()
                yield from sleep(POLL_S)

    def _voters_of(self, nodes: tuple[int, ...]) -> tuple[int, ...]:
        """Return these nodes without the learners."""
        return tuple(node for node in nodes if node not in self.spec.learners)

    def _place(self, node: int) -> str:
        """Name the directory of a node that has left."""
        if self.spec.on:
            return f"raftdeck/hosted/{self.spec.cluster_id}/n{node} on its host"
        return str(self.spec.node_dir(node))

    def _warning(self) -> str:
        """Return warnings to append to a reply: about logs in trouble, and hosts with too many voters; else ""."""
        frame = self._operations.observer.newest_frame(os.getpid())
        return "".join(f"; WARNING: {line}" for line in [*troubles(frame), *crowded_hosts(frame)])

    def change(self, count: int, leaving: tuple[int, ...], step: str = "") -> tuple[int, ...]:
        """Begin a change that adds `count` voters and removes `leaving`. Return the new nodes, without waiting.

        `step` is the scenario step that the events name as their cause. By default, the one that acts on `leaving`.
        """
        return self._change(Joining(count), leaving, step)

    def _change(
        self, joining: Joining, leaving: tuple[int, ...], step: str = ""
    ) -> tuple[int, ...]:
        """Check a change, store it as the new target, and start the new nodes. Return their numbers.

        The method `step` then carries the change out. For the parameter `step`, see `change`.
        """
        count = joining.nodes
        self._check(count, leaving)
        events = self._operations.events
        # `max` picks a step that is not empty, if any leaving node has one.
        step = step or max(map(events.step_of, leaving), default="")
        self._removed_by |= dict.fromkeys(leaving, step)
        spec = self.spec
        if count:
            check_descriptors(spec, len(spec.node_ids) + count)
        # New nodes get numbers that no node has ever had.
        last = max(spec.last_node, *spec.node_ids)
        new = tuple(range(last + 1, last + 1 + count))
        staying = [node for node in self.wanted if node not in leaving]
        places = places_of_new(spec.hardware, new, staying, leaving)
        self._write(
            replace(
                spec,
                members=(*spec.node_ids, *new),
                leaving=tuple(sorted({*spec.leaving, *leaving})),
                last_node=last + count,
                learners=(*spec.learners, *new) if joining.learner else spec.learners,
            ),
            dict.fromkeys(new, joining.region) if joining.region else places,
        )
        with events.credited(new, step):
            for node in new:
                self._create(self.spec, node)
                self._operations.begin(node)
        self._settled = False
        self._departures.begin()
        return new

    def check(self, count: int, leaving: tuple[int, ...], options: Options) -> None:
        """Raise `CommandError` if adding `count` voters and removing `leaving` would harm the cluster or its logs.

        With `--logs stop`, the logs are not checked, and the change will not wait for the records of the leaving nodes.
        """
        self._check(count, leaving)
        if leaving and not count and not self._voters_of(leaving):
            return  # a learner stores no records
        if options.get("logs") != "stop":
            frame = self._operations.observer.newest_frame(os.getpid())
            check_logs(frame, set(self.wanted), set(self._voters_of(leaving)), count)
        else:
            self._departures.forget(leaving)

    def _check(self, count: int, leaving: tuple[int, ...]) -> None:
        """Refuse a change that would leave no voter, too many nodes, or no working quorum. `count` nodes join."""
        kept = set(self.wanted) - set(leaving)
        if not kept and not count:
            if self.spec.wanted_learners:
                raise UsageError("the last voter cannot be removed; see: raftdeck node promote")
            raise UsageError("the last node cannot be removed; see: raftdeck down")
        if (size := len(kept.union(self.spec.wanted_learners) - set(leaving)) + count) > NODES_MAX:
            raise UsageError(f"the cluster would have {size} nodes; the limit is {NODES_MAX}")
        frame = self._operations.observer.newest_frame(os.getpid())
        if count and (lost := lost_quorum(frame)):
            raise UnavailableError(
                f"no node can join, because {lost}",
            )
        if leaving:
            # If only learners leave, the new nodes that replace them are learners too, and add no voter.
            _check_quorum(frame, sorted(kept), count if self._voters_of(leaving) else 0, leaving)

    def until_settled(self, what: str) -> Operation[None]:
        """Wait until the membership change is complete. After `WAIT_S`, raise an error that begins with `what`."""
        deadline = time.monotonic() + WAIT_S
        while not self._settled:
            if time.monotonic() > deadline:
                raise UnavailableError(
                    f"{what}, but the change is not complete after {WAIT_S:.0f} s; it continues:"
                    " see raftdeck status. If logs wait for nodes that are down or frozen, start"
                    " or resume these; if their data is gone, run node remove or replace with --logs stop."
                    " If a majority is lost for good: raftdeck recover --help",
                )
            yield

    # --- the target ---------------------------------------------------------------------

    @property
    def wanted(self) -> tuple[int, ...]:
        """The nodes that shall vote."""
        return self.spec.wanted_voters

    @property
    def _last_voters(self) -> tuple[int, ...]:
        """The latest voters that all groups had; before any change, the cluster's first nodes."""
        return self.spec.last_voters or tuple(range(1, self.spec.nodes + 1))

    def step(self) -> None:
        """Advance the membership change: repeat the target to the nodes, or finish once all groups have adopted it.

        Also give new groups for logs their first voters. Called once per turn of the supervisor's loop.
        """
        self._step_retiring()
        observer = self._operations.observer
        if self._settled and not any(snapshot.dlog for snapshot in observer.snapshots()):
            return  # no change is running, and without logs no new group can appear
        if time.monotonic() < self._poll_at:
            return
        self._poll_at = time.monotonic() + POLL_S
        rows = {node: observer.groups_of(node) for node in self.spec.node_ids}
        self._begin_groups(rows)
        learners = self.spec.wanted_learners
        if learners and any(
            row.settled and not row.learners for node_rows in rows.values() for row in node_rows
        ):
            self._settled = False  # a new group for logs still lacks the learners
        if self._settled:
            return
        reported_groups = (row.group for node_rows in rows.values() for row in node_rows)
        groups = {*range(self.spec.groups), *self._begun, *reported_groups}
        answering = {node for node, node_rows in rows.items() if node_rows}
        self._note_leaving()
        if (
            groups_with(self.wanted, rows, learners) == groups
            and self._has_applied(rows)
            and self._sees_all_groups(groups, answering)
            and self._keep_last_voters()
            and self._records_have_moved(answering)
        ):
            self._finish()
        else:
            target = {"voters": list(self.wanted), "leaving": list(self.spec.leaving)}
            if learners:
                target["learners"] = list(learners)
            processes = self._operations.processes.items()
            if down := [
                node for node, process in processes if process.state is not ProcessState.RUNNING
            ]:
                target["down"] = down
            for node in sorted(answering):
                observer.tell(node, "members", target)
        observer.poll()

    def _begin_groups(self, rows: Mapping[int, Sequence[GroupSnapshot]]) -> None:
        """Send the first voters of each new group for logs to the nodes that have no entry of that group yet.

        Every answering node is told, because those that have left group 0 do not learn of new logs from its catalog.
        """
        for node_rows in rows.values():
            # `last` is the last log index. The groups for logs are numbered after the `spec.groups` that hold keys.
            self._begun.update(
                row.group for row in node_rows if not row.last and row.group >= self.spec.groups
            )
        for node, node_rows in rows.items():
            if node_rows and (
                empty := self._begun.difference(row.group for row in node_rows if row.last)
            ):
                args = {"groups": sorted(empty), "voters": list(self._last_voters)}
                self._operations.observer.tell(node, "begin", args)

    def _has_applied(self, rows: Mapping[int, Sequence[GroupSnapshot]]) -> bool:
        """Tell whether a staying node has applied the change and read the catalog since, and so knows of every log."""
        return self._departures.has_applied(self.wanted, rows, self._logs())

    def _sees_all_groups(self, groups: set[int], answering: set[int]) -> bool:
        """Tell whether `groups` is complete: no silent node can return with a group that the others do not know.

        That holds if all possible groups exist, if a majority of the previous voters answers, or if all the previous
        voters that stay do so.
        """
        previous_voters = set(self._last_voters)
        return (
            len(groups) == self.spec.groups + self.spec.dlog_groups
            or len(previous_voters & answering) >= quorum_size(len(previous_voters))
            or previous_voters.intersection(self.wanted) <= answering
        )

    def _note_leaving(self) -> None:
        """Note which log records the leaving nodes hold while they run, so that the change waits even if they die."""
        processes = self._operations.processes
        alive = (node for node in self.spec.leaving if processes[node].state.alive)
        self._departures.note(alive, self._logs())

    def _records_have_moved(self, answering: set[int]) -> bool:
        """Tell whether the staying nodes have copied the log records of the leaving nodes."""
        leaving = self.spec.leaving
        return self._departures.records_have_moved(self.wanted, leaving, answering, self._logs())

    def _logs(self) -> dict[int, DlogSnapshot]:
        """Return each node's newest report on the distributed logs, if it has one."""
        return {
            snapshot.node: snapshot.dlog
            for snapshot in self._operations.observer.snapshots()
            if snapshot.dlog
        }

    def _keep_last_voters(self) -> bool:
        """Store the wanted voters as `last_voters`, with which new groups begin. Return False if the write fails."""
        if self.spec.dlog_groups and self._last_voters != self.wanted:
            try:
                self._write(replace(self.spec, last_voters=self.wanted))
            except CommandError as error:
                # The key 0 stands for the whole change, and not for a node.
                self._report(0, f"the membership change cannot finish yet: {error}")
                return False
            self._hindrances.pop(0, None)
        return True

    def _finish(self) -> None:
        """Begin to stop each leaving node, or retry after a failure. The change is settled when none is left."""
        for node in self.spec.leaving:
            if node not in self._retiring:
                self._retiring[node] = self._retire(node)
        self._settled = not self._retiring

    def _step_retiring(self) -> None:
        """Run one step of each operation that stops a leaving node, and report those that fail."""
        for node, retiring in list(self._retiring.items()):
            try:
                next(retiring)
            except StopIteration:
                del self._retiring[node]
                self._hindrances.pop(node, None)
            except CommandError as error:
                del self._retiring[node]  # `_finish` repeats what failed
                self._report(node, f"n{node} cannot leave yet: {error}")

    def _report(self, node: int, hindrance: str) -> None:
        """Add an event about what holds up a leaving node (0: the whole change), unless it repeats the last one."""
        if hindrance != self._hindrances.get(node):
            self._hindrances[node] = hindrance
            self._operations.events.add("hindered", hindrance, cause="system", node=node or None)

    def _retire(self, node: int) -> Operation[None]:
        """Stop a node that no group needs any more, and remove it from the stored spec and from the supervisor."""
        process = self._operations.processes[node]
        # An etcd gateway gets time to answer the request that has removed its own node.
        until = time.monotonic() + LINGER_S
        while self.spec.etcd and process.state is ProcessState.RUNNING and time.monotonic() < until:
            yield
        step = self._removed_by.get(node, "")
        with self._operations.events.credited([node], step):
            yield from self._operations.stop(node, Plan("leaves the cluster"))
        members = tuple(other for other in self.spec.node_ids if other != node)
        leaving = tuple(other for other in self.spec.leaving if other != node)
        learners = tuple(other for other in self.spec.learners if other != node)
        self._write(replace(self.spec, members=members, leaving=leaving, learners=learners))
        self._remove(node)
        self._departures.forget([node])
        self._removed_by.pop(node, None)
        text = f"n{node} left the cluster"
        self._operations.events.add("removed", text, cause="user", node=node, step=step)

    def store_engine(self, engine: str) -> None:
        """Store the storage engine that the cluster uses from its next start on. Raises `CommandError`."""
        self._write(replace(self.spec, engine=engine))

    def store_hardware(self, texts: Mapping[str, Any]) -> None:
        """Store the emulated hardware in the spec, so that it survives a restart. Raises `CommandError`.

        `texts` has the hardware settings as text, by field of the spec.
        """
        if texts["regions"] != self.spec.regions:  # assign the present nodes to the new regions
            learners = {node: self.spec.hardware.region(node) for node in self.spec.learners}
            texts = {**texts, "regions": seated(texts["regions"], self.wanted, learners)}
        if texts != texts_of(self.spec):
            # Drop the longer timers that were chosen for the old hardware. The next start fits them again.
            self._write(replace(unfitted_spec(self.spec), **texts))

    def _write(self, spec: ClusterSpec, new_places: Mapping[int, str] | None = None) -> None:
        """Make `spec` the current one: store it in `CLUSTER.json`, and publish its hardware and learners to the nodes.

        Each node stays in its region; `new_places` gives the regions of new nodes. Raises `UnfitEnvironmentError`.
        """
        places = {node: spec.hardware.region(node) for node in spec.node_ids}
        spec = replace(
            spec, regions=pinned(spec.regions, {**places, **(new_places or {})}, spec.learners)
        )
        try:
            write_atomically(spec.data_dir / SPEC_FILE, spec.to_json())
            self._operations.supervision.follow_network(spec)
        except OSError as error:
            raise UnfitEnvironmentError(f"{spec.data_dir}: {error.strerror}") from None
        self.spec = spec


def _check_quorum(
    frame: ClusterFrame, left: Sequence[int], new: int, leaving: tuple[int, ...]
) -> None:
    """Refuse to remove `leaving` unless a majority of the later voters can store entries.

    These are the staying voters in `left`, and a number of `new` ones, which count as healthy.
    """
    unable = []
    for node in left:
        state = frame.node(node).process.state
        obstacle = frame.obstacle(node)
        if state is not ProcessState.RUNNING:
            unable.append(f"n{node}: {state.value}")
        elif obstacle in (Obstacle.DISK_FULL, Obstacle.DISK_STALLED):
            unable.append(f"n{node}: {obstacle.value}")
    voters = len(left) + new
    if voters - len(unable) < quorum_size(voters):
        raise UnavailableError(
            f"without {_names(leaving)}, only {voters - len(unable)} of {voters} nodes could store entries,"
            f" and {quorum_size(voters)} are needed ({', '.join(unable)}); first repair, replace or"
            " remove these",
        )


def _names(nodes: tuple[int, ...]) -> str:
    return ", ".join(f"n{node}" for node in nodes)
