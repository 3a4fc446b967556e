"""Plays a story of scripts/chaos/: the steps of a scenario, with Python between them, for an audience.

Example:
    with Stage.open(__doc__, nodes=3) as stage:
        stage.say("The leader dies.")
        stage.step(do="node kill leader", expect="writes")
        stage.step(do="status")
"""

import argparse
import contextlib
import re
import secrets
import shlex
import sys
import tempfile
import textwrap
import time
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Final, Self, override

import msgspec
from msgspec.structs import replace

from cluster.client.api import Client
from cluster.client.types import ClientError, read_mode
from cluster.common.arguments import check_type
from cluster.common.exits import (
    CommandError,
    Exit,
    OperationFailedError,
    UsageError,
    WaitTimeoutError,
)
from cluster.common.text import widths
from cluster.common.text.command_line import Syntax, split_command
from cluster.common.text.documents import prepared
from cluster.common.text.plain import printable
from cluster.emulator.faults.options import SELECTING, Options
from cluster.emulator.faults.outcome import outcome
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import Action
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.catch_up import outcome_text
from cluster.emulator.status.conditions import Conditions
from cluster.emulator.status.expectation import Expectation
from cluster.emulator.status.expected_catch_up import ExpectedCatchUp
from cluster.emulator.status.tables import headline
from cluster.testing.chaos.evidence.record import Evidence, PlayedStep
from cluster.testing.chaos.play.player import Player, Problem
from cluster.testing.chaos.scenario.checks import check_step
from cluster.testing.chaos.scenario.commands import (
    Fault,
    Query,
    read_command,
)
from cluster.testing.chaos.scenario.expectations import LeaderNot
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.chaos.scenario.tables import read_step
from node.system import cluster_time
from wal.common.quantities import read_quantity
from wal.common.system.clock import monotonic

TIMEOUT_S: Final = 30.0
FAULT_S: Final = 600
"""Time to explain a fault. It ends after this time even if the script is killed."""
_NODES_MIN: Final = 3
"""A smaller cluster survives no failure."""
_POLL_S: Final = 0.05
_WIDTH: Final = 78
"""80 columns, less the indentation."""


class Stage(Player):
    """A cluster and an audience. It remembers its acknowledged writes, and reads them back at the end."""

    def __init__(
        self, cluster: LocalCluster, client: Client, *, waits: bool, fault_s: int | None = FAULT_S
    ) -> None:
        """A fault without `--for` ends after `fault_s`; with None, it lasts until a step ends it."""
        super().__init__(cluster, Evidence(Scenario("story"), secrets.randbits(32)), monotonic)
        self.cluster = cluster
        self.client = client
        self.result = ActionResult("", "", (), {})
        """The nodes and notes of the latest command."""
        self._waits = waits
        self._fault_s = fault_s
        self._began_s = monotonic()
        self._steps = 0
        self._shown_step = 0
        self._acked: list[bytes] = []

    @classmethod
    @contextlib.contextmanager
    def open(cls, story: str | None, *, nodes: int = 5, power_loss: bool = False) -> Iterator[Self]:
        """Read the script's arguments, and yield its `Stage`. An error ends the process with a message.

        This stage prints the command of each step as a person would type it, and the nodes that it affected.
        A new cluster has `nodes` nodes. With the script's option `--nodes` or `--cluster` it can have another
        number, but not fewer than three, unless `nodes` is that small too.
        """
        check_type("nodes", nodes, int, "an int")
        parser = argparse.ArgumentParser(
            description=story, epilog="example: %(prog)s --cluster deck"
        )
        which = parser.add_mutually_exclusive_group()
        which.add_argument("-c", "--cluster", help="a running cluster [a new one]")
        which.add_argument("-n", "--nodes", type=int, help=f"nodes of the new cluster [{nodes}]")
        parser.add_argument("--auto", action="store_true", help="do not wait for the Enter key")
        options = parser.parse_args()
        size = nodes if options.nodes is None else options.nodes
        try:
            with (
                _cluster(
                    options.cluster, size, min(nodes, _NODES_MIN), power_loss=power_loss
                ) as cluster,
                cluster.client() as client,
            ):
                stage = cls(cluster, client, waits=sys.stdin.isatty() and not options.auto)
                stage.tell = stage.show
                stage.show(
                    f"{story}\nWatch it in another terminal: raftdeck dash -c {cluster.spec.name}\n"
                    f"To type a command yourself, add: -c {cluster.spec.name}\n"
                )
                try:
                    stage.write()
                    yield stage
                    sys.stdout.write("\nThe script ends all faults, and reads its writes back.\n")
                    stage._show_command("node heal all")
                finally:
                    cluster.node.heal("all")
                stage.read_back()
        except (CommandError, ClientError) as error:
            sys.stderr.write(f"Error: {error}\n")
            sys.exit(int(getattr(error, "exit_code", Exit.FAILED)))
        except KeyboardInterrupt, EOFError:
            sys.exit(int(Exit.INTERRUPTED))

    def step(
        self,
        *,
        do: str = "",
        name: str = "",
        expect: str = "",
        say: str = "",
        title: str = "",
        at: float = 0,
        when: str = "",
        within_s: float | None = None,
        optional: bool = False,
        seed: int | None = None,
        hint: str = "",
    ) -> None:
        """Run one step, with the keys of a scenario's `[[step]]`. Raises `CommandError`.

        `do` can also be `kv put KEY VALUE` or `kv get KEY [--mode MODE] [--timeout S]`.
        """
        texts = {"do": do, "name": name, "expect": expect, "say": say, "title": title}
        texts |= {"when": when, "hint": hint}
        for keyword, text in texts.items():
            check_type(keyword, text or "", str, "a str")
        keys = {key: text or "" for key, text in texts.items()}
        others = {"at": at, "within_s": within_s, "optional": optional, "seed": seed}
        words = split_command(keys["do"])
        is_request = words[:1] == ["kv"]
        try:
            table = prepared(keys | others | {"do": ""}, Step)
            step = read_step(table)
        except (ValueError, msgspec.ValidationError) as error:
            raise UsageError(f"step: {str(error).replace('$.', '')}") from None
        if is_request and (step.when or step.optional):
            raise UsageError(f"{do!r}: only a fault can have `when` or `optional`; remove it")
        if do and not is_request:
            step = replace(step, do=read_command(words))
        check_step(step, self._names.keys() - {""})
        if title or say:
            self.say("\n".join(filter(None, (title, say))))
        if is_request:
            while self.now() < self._began_s + step.at:
                time.sleep(_POLL_S)
            self._request(words)
        for _ in self._perform(step):
            time.sleep(_POLL_S)

    def _perform(self, step: Step) -> Iterator[None]:
        """Play a checked step without its texts, and yield while it waits. Raises `CommandError`."""
        while self.now() < self._began_s + step.at:
            yield
        self._steps, self._within_s = self._steps + 1, step.within_s
        expect, began_ms = step.expect, cluster_time.unix_ms()
        if problem := (yield from self.play_step(step, self._steps)):
            error = WaitTimeoutError if isinstance(expect, Conditions) else OperationFailedError
            raise error("; ".join(filter(None, (problem[1], step.hint))))
        if isinstance(expect, Conditions | ExpectedCatchUp | LeaderNot):
            if not isinstance(expect, Conditions):
                self._show_command("status")
            frame = self.cluster.frame()
            for way in filter(None, (part.way_back for part in frame.nodes)):
                if way.is_over and way.began_unix_ms >= began_ms:
                    self.show(f"{frame.names(way.node)} {outcome_text(way)}")
            self.show(headline(frame))

    def say(self, text: str) -> None:
        """Announce the next step, wait for the presenter, and mark the step in the dashboard's events."""
        check_type("text", text, str, "a str")
        shown = "\n".join(widths.wrap(printable(text, keep="\n\t"), 80))
        sys.stdout.write(f"\n{shown}\n")
        if self._waits:
            input("  [Enter] ")
        self.cluster.mark(text)

    def show(self, text: object) -> None:
        """Print something that was seen, without long paths. A single line is wrapped, unless it is a command."""
        shown = str(text)
        if not shown.startswith("$ "):
            shown = re.sub(r"(?<!\w)/\S+/(n\d+)", r".../\1", shown)
            if "\n" not in shown and widths.cells(shown) > _WIDTH:
                shown = "\n  ".join(widths.wrap(shown, _WIDTH - 2))
        sys.stdout.write(textwrap.indent(shown, "  ") + "\n")
        sys.stdout.flush()

    def explain(self) -> None:
        """Show why the leader was elected. Without a quorum, show which nodes are missing and what to do."""
        self.step(do="leader why")

    def wait(self, condition: str) -> None:
        """Wait for a condition of `status --wait`, and show the cluster."""
        self.step(expect=condition)

    def write(self, *, key: str = "", value: str = "hello", timeout_s: float = TIMEOUT_S) -> None:
        """Write a key, by default a new one, and show how long that took."""
        for keyword, text in {"key": key, "value": value}.items():
            check_type(keyword, text, str, "a str")
        key = key or f"story/{secrets.token_hex(4)}"
        self._show_command(shlex.join(["kv", "put", key, value]))
        began = monotonic()
        self._put(key.encode(), value.encode(), timeout_s)
        self._acked.append(key.encode())
        self.show(f"a write was acknowledged after {(monotonic() - began) * 1000:.0f} ms")

    @contextlib.contextmanager
    def refused(self) -> Iterator[None]:
        """Show the error that a block must end with."""
        try:
            yield
        except (ClientError, CommandError) as error:
            timed_out = isinstance(error, ClientError) and error.timed_out
            self.show(f"{'timeout' if timed_out else 'refused'}: {error}")
        else:
            raise OperationFailedError("this should have been refused, but it succeeded")

    def read_back(self) -> None:
        """Check every acknowledged write."""
        self.cluster.wait_for("healthy=all", TIMEOUT_S)
        for key in self._acked:
            if self.client.get(key, TIMEOUT_S).item is None:
                raise OperationFailedError(f"the acknowledged write {key.decode()} is lost")
        sys.stdout.write(f"\nThe end. All {len(self._acked)} acknowledged writes are there.\n")

    def _put(self, key: bytes, value: bytes, timeout_s: float) -> None:
        self.client.put(key, value, timeout_s)

    def _request(self, words: list[str]) -> None:
        line = shlex.join(words)
        forms = "kv put KEY VALUE and kv get KEY [--mode MODE] [--timeout S]"
        refusal = UsageError(f"{line!r}: a script has {forms}; for more, use stage.client")
        verb = " ".join(words[:2])
        flags = ("--mode", "--timeout") if verb == "kv get" else ()
        try:
            arguments, given, _ = Syntax(verb, flags).read(words[2:])
        except UsageError:
            raise refusal from None
        match verb, arguments:
            case "kv put", [key, value]:
                self.write(key=key, value=value)
            case "kv get", [key]:
                try:
                    mode = read_mode(given.get("--mode", "linearizable"))
                    seconds = float(read_quantity(given.get("--timeout", f"{TIMEOUT_S}"), "s"))
                except ValueError as error:
                    raise UsageError(f"{line!r}: {error}") from None
                self._show_command(line)
                item = self.client.get(key.encode(), seconds, mode=mode).item
                self.show(printable(item.value) if item else "no such key")
            case _:
                raise refusal

    @override
    def _show_command(self, line: str) -> None:
        self.tell(f"$ raftdeck {line}")

    @override
    def _show_lines(self, lines: list[str]) -> None:
        self.show("\n".join(lines))

    def _typed(self, step: Step) -> str:
        """Return a command with the same effect in a shell, which does not know the names of steps."""
        if (fault := step.fault) is None:
            return str(step.do)
        if fault.verb.options.get("for_ms") and not fault.for_ms:  # its default would end sooner
            fault = fault.with_options(**self._default_duration(fault.verb, step))
        peers = {x: self._named(str(fault.options[x])) for x in SELECTING if x in fault.options}
        return str(fault.at(self._named(fault.selector)).with_options(**peers))

    @override
    def _do(self, step: Step, number: int, played: PlayedStep) -> None:
        if self._shown_step != number:  # a retry does not print the command again
            self._show_command(self._typed(step))
            self._shown_step = number
        super()._do(step, number, played)
        if isinstance(step.do, Joining):
            self.tell(f"added {self._names[step.name]}")

    @override
    def _expect(self, what: Expectation) -> Generator[None, None, str]:
        if isinstance(what, Conditions):
            self._show_command(str(Query("status", what)))
        return super()._expect(what)

    @override
    def _announce(self, text: str) -> None:
        """Print nothing, because `_do` has shown the command."""

    @override
    def _default_duration(self, verb: Action, step: Step) -> Options:
        return {} if self._fault_s is None else {"for_ms": self._fault_s * 1000}

    @override
    def _give_up(self, step: Step, error: CommandError) -> Problem | None:
        if not step.optional:
            raise error
        self.tell(f"left out: {error}")
        return None

    @override
    def _report(self, fault: Fault, result: ActionResult) -> None:
        self.result = result
        self.tell(outcome(result, self.evidence.names))

    @override
    def _wait_for_write(self, seconds: float) -> Generator[None, None, bool]:
        yield
        try:
            self.write(timeout_s=seconds)
        except ClientError as error:
            self.show(f"the write was not acknowledged: {error}")
            return False
        return True


@contextlib.contextmanager
def _cluster(
    name: str | None, nodes: int, nodes_min: int, *, power_loss: bool
) -> Iterator[LocalCluster]:
    too_few = f"this script needs a cluster of {nodes_min} or more nodes"
    if nodes < nodes_min:
        raise UsageError(f"--nodes {nodes}: {too_few}")
    with contextlib.ExitStack() as stack:
        if name is None:
            data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftdeck-story-")))
            spec = ClusterSpec(f"story-{secrets.token_hex(2)}", data, nodes, power_loss=power_loss)
            cluster = stack.enter_context(LocalCluster.launch(spec))
        else:
            cluster = stack.enter_context(LocalCluster.attach(name))
        if len(cluster.wait_ready(TIMEOUT_S).nodes) < nodes_min:
            raise UsageError(f"--cluster {name}: {too_few}")
        yield cluster
