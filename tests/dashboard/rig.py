"""A controller with a fake source."""

from concurrent.futures import Future

from cluster.common.exits import CommandError, Exit
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.status.events import Event
from dashboard.screen.controller import Controller
from tests.dashboard.fake_source import FakeSource
from tests.dashboard.keyboard import press
from tests.dashboard.scenes import frames_of

STATES = {"kill": "killed", "stop": "stopped", "pause": "frozen"}


class FakeWriter:
    """Notes what it is asked to write."""

    def __init__(self):
        self.write = None
        self.puts = []

    def put(self, key, value):
        self.puts.append((key, value))

    def forget(self):
        self.write = None


class FakeRunner:
    """Notes every verb; it takes effect at once unless `refusal` says why not."""

    def __init__(self):
        self.did: list[tuple[str, str]] = []
        self.writer = FakeWriter()
        self.refusal = ""
        self.held: list[Future] = []
        self.hold = False

    def submit(self, action, selector):
        self.did.append((action.name, selector))
        future: Future = Future()
        if self.refusal:
            future.set_exception(CommandError(Exit.FAILED, self.refusal))
            return future
        if self.hold:
            self.held.append(future)
            return future
        names = [name for name in selector.split()[0].split(",") if name[1:].isdigit()] or ["n2"]
        states = {name: STATES.get(action.name, "running") for name in names}
        nodes = tuple(int(name[1:]) for name in names)
        future.set_result(ActionResult(action.name, selector, nodes, states, fault=len(self.did)))
        return future

    def end_fault(self, number):
        return self._note("end", number)

    def tune(self, changes):
        self.did.append(("tune", changes))
        self.held.append(Future())
        return self.held[-1]

    def add_nodes(self, count, **options):
        joining = Joining(count, **options)
        return self._note("add", joining.nodes, joining.learner, joining.region)

    def _note(self, *what):
        self.did.append(what)
        future: Future = Future()
        future.set_result(str(what))
        return future

    def mark(self, text):
        self.did.append(("mark", text))
        future: Future = Future()
        if self.refusal:
            future.set_exception(CommandError(Exit.FAILED, self.refusal))
        else:
            future.set_result(Event(99, 0, "user", "mark", None, text))
        return future


class Rig:
    """A controller and everything around it."""

    def __init__(self, scene="healthy", nodes=5, *, kind="live", runner=True, groups=1, **options):
        self.frames = frames_of(scene, nodes, groups=groups)
        self.source = FakeSource(self.frames, kind)
        self.runner = FakeRunner() if runner else None
        self.now_ms = self.frames[0].unix_ms
        self.controller = Controller(
            self.source,
            lambda: self.now_ms,
            runner=self.runner,
            actions=options.pop("actions", ACTIONS),
            **options,
        )
        if kind == "live":
            self.run()

    def run(self, steps=10_000):
        """Let frames arrive, one by one."""
        for _ in range(steps):
            if not self.source.advance():
                break
            newest = self.source.latest()
            assert newest is not None
            self.now_ms = newest.unix_ms
            self.controller.collect()

    def press(self, *keys):
        press(self.controller, *keys)
