"""The operator's desk: one cluster, the commands and clients that reach it, and the journal."""

import shlex
import threading
import time
from dataclasses import asdict

from raftdeck import Admin, Client, LocalCluster, TransactionalProducer

from cluster.emulator.local import end_cluster_of
from tests.cluster.walk.model import Model
from tests.support.commands import call_raftdeck, run_raftdeck

TIMEOUT_S = 90
"""Only finds a hang: on a quiet machine, nothing takes a tenth of it."""
FAILURES = (1, 3, 6)
"""The exit codes of a command that was right, and met a fault."""


class Desk:
    def __init__(self, home, plan, journal):
        self.home, self.plan = home, plan
        self.disk = home / "disk"
        self.data = self.disk / "data"
        self.model = Model()
        self.members = [1, 2, 3]
        self.absent = None
        """The one node that is dead, frozen or cut off."""
        self.backup = None
        """The newest backup's file, and the model of that moment."""
        self.knobs = {}
        """What `tune` has accepted. The walk changes the members in other ways too, so `nodes` means nothing."""
        self.obstacle = None
        """The fault that the next `insist` meets."""
        self.cluster = None
        self._journal, self._began = journal, time.monotonic()

    @property
    def present(self):
        return [node for node in self.members if node != self.absent]

    @property
    def may_lose_writes(self):
        """Whether a kill of nodes can take acknowledged writes with it."""
        return bool(self.model.durable) and self.knobs["power_loss"]

    @property
    def syncs_slowly(self):
        return self.knobs["sync"] == "naive" or any(self.knobs[x] for x in ("batch", "sync_ms"))

    def note(self, text):
        print(f"{time.monotonic() - self._began:6.1f} {text}", file=self._journal, flush=True)

    def run(self, *words, codes=(0,)):
        """Run a command as a process."""
        return self._command(run_raftdeck, words, codes).stdout

    def call(self, *words, codes=(0,)):
        """Run a command in this process, which saves the start of Python."""
        return self._command(call_raftdeck, words, codes).stdout

    def succeeds(self, *words):
        return self._command(call_raftdeck, words, (0, *FAILURES)).returncode == 0

    def insist(self, *words, has_timeout=True):
        """Run a command that can be repeated. It gets two attempts under the obstacle, and then one without.

        If an early attempt succeeds, the fault still stands on return.
        """
        short, long = (("--timeout", x) if has_timeout else () for x in (1, TIMEOUT_S))
        if obstacle := self.obstacle:
            self.obstacle = None
            self.call(*obstacle)
            if self.succeeds(*words, *short) or self.succeeds(*words, *short):
                return
            self.call("node", "heal", "all")
        self.call(*words, *long)

    def _command(self, runner, words, codes):
        line = shlex.join(map(str, words)).replace(f"{self.home}/", "")
        self.note(f"  raftdeck {line}")
        code, output = (done := runner(*words)).returncode, done.stderr + done.stdout
        for each in output.splitlines()[:20]:
            self.note(f"    {each[:300]}")
        assert code in codes, f"`{line}` exits with {code}, not with {codes[0]}: {output}"
        return done

    def up(self, *options):
        fixed = ("--detach", "--no-record", "--data", self.data, "--timeout", TIMEOUT_S)
        self.run("up", *fixed, *self.plan.services, *options)
        self.cluster = LocalCluster.attach(str(self.data))
        self.absent = None
        self.knobs = asdict(self.cluster.frame().knobs)
        assert self.knobs["sync"] != "off", "the cluster has come up without syncs"
        self.model.note_sync()  # a clean stop syncs, and so does a restore

    def down(self):
        self.note("  down")
        if self.cluster:
            self.cluster.close()
            self.cluster = None
        end_cluster_of(self.data)

    def client(self):
        return Client(self.cluster.endpoints(), TIMEOUT_S)

    def admin(self):
        return Admin(self.cluster.endpoints(), TIMEOUT_S)

    def transactional_producer(self):
        """Return a new producer, which aborts the transaction that its predecessor left open."""
        self.model.has_open_transaction = False
        endpoints = self.cluster.endpoints()
        return TransactionalProducer(endpoints, "walk", expire_s=600, timeout=TIMEOUT_S)

    def abort_open_transaction(self):
        if self.model.has_open_transaction:
            self.transactional_producer().close()

    def is_alive(self, node):
        return any(x.node == node and x.process.state.alive for x in self.cluster.frame().nodes)

    def settle(self):
        """Bring the absent node back, and wait until the status says that all have caught up."""
        if self.absent:
            self.call("node", "heal", "all")
            if not self.is_alive(self.absent):
                self.call("node", "start", self.absent)
            self.absent = None
        self.cluster.wait_for("leader=all,caughtup=all", TIMEOUT_S)

    def retry(self, what, attempt, errors):
        """Return the result of the first attempt that raises none of the errors."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                return attempt()
            except errors as error:
                if time.monotonic() > deadline:
                    raise AssertionError(f"{what} fails for {TIMEOUT_S} s: {error}") from error
            threading.Event().wait(0.2)
