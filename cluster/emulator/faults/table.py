"""The table of faults: every verb for nodes and their disks, links, clocks, files and clients is declared here.

The command line, keys, command palette, help and scenario steps are made from `ACTIONS`, and the supervisor
accepts exactly these. Each row also says how the simulator plays it. Programs call `cluster.act(name, selector)`.

A *verb* is a command of two words, its *group* and its *word*, such as `disk slow`. Its *selector* names the nodes, as
"leader" or "n1,n2" do. `given` holds the options that a user gave. The simulator runs a *schedule* of faults, which
have *kinds* of their own, such as "slow-disk". The functions below `Action` each build one family of rows.
"""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Literal

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import as_choice
from cluster.emulator.faults.apis import (
    api_of,
    check_error,
    check_event,
    check_subjects,
    check_verb,
)
from cluster.emulator.faults.options import EVENTS, OPTIONS, Options
from cluster.emulator.status.states import ProcessState
from node.faults.fields import DELAY_MS, FIELDS, FOR_MS, FOR_MS_MAX

Group = Literal["node", "disk", "net", "clock", "file", "client"]
"""The first word of a verb on the command line."""

DOWN_MS: Final = 100
"""A node that `client before` kills starts again after this time. The failover takes as long as ever."""
QUIET_MS: Final = 1_000

_RUNNING: Final = frozenset({ProcessState.RUNNING})
_ALIVE: Final = frozenset({ProcessState.RUNNING, ProcessState.FROZEN})
_ENDED: Final = frozenset({ProcessState.KILLED, ProcessState.STOPPED, ProcessState.CRASHED})


@dataclass(frozen=True, slots=True)
class Simulation:
    """How a verb maps to the simulator (`test --simulated`), and a schedule's fault to a verb (`sim real`)."""

    kinds: Mapping[str, Options] = field(default_factory=dict, hash=False)
    """The matching kinds of a schedule (`cluster.testing.sim.world.schedule`), with the options that each implies."""
    amount: str = ""
    """The option that corresponds to the `amount` of a scheduled fault."""
    differs: str = ""
    """How the simulated fault differs from the real one."""
    impossible: str = ""
    """Why the simulator cannot run the verb."""

    def kind_for(self, given: Options) -> str:
        """Return the kind of scheduled fault whose implied options best match `given`. In a tie, the first one wins."""
        return max(self.kinds, key=lambda kind: len(self.kinds[kind].items() & given.items()))


_EXACT: Final = Simulation()


@dataclass(frozen=True, slots=True)
class Action:
    """One verb. `undone_by` names the verb that reverses it; None if there is nothing to reverse.

    `applies_to` are the process states in which the verb makes sense. `key` is the second key of the
    dashboard's fault menu. A verb without one is only in the command palette. Two verbs
    may share a key if they never apply to the same node. `effect` says what happens to a node, with the
    signal's name. If `asks` is true, the verb cannot be undone, and the dashboard asks for confirmation.
    """

    name: str
    help: str
    example: str
    group: Group
    undone_by: str | None
    applies_to: frozenset[ProcessState]
    key: str = ""
    effect: str = ""
    asks: bool = False
    options: Mapping[str, int | None] = field(default_factory=dict, hash=False)
    """Its options (`cluster.emulator.faults.options`) with their defaults."""
    counts: str = ""
    """What a fault counts to show that it took effect, such as "messages hit". Empty for a verb that is no fault."""
    simulation: Simulation = field(default=_EXACT, kw_only=True)
    api: str = field(default="", kw_only=True)
    """The only API that has this fault of clients."""
    duration: Literal["limit", "pace", "delay"] = field(default="limit", kw_only=True)
    """What `--for` sets: when the fault ends at the latest, how fast it goes, or when it takes effect."""
    ends_node: bool = field(default=False, kw_only=True)
    """Whether it ends the node's process, so that the node keeps only what its files hold."""
    cuts_power: bool = field(default=False, kw_only=True)
    """Whether the node can also lose unsynced data."""
    is_outage: bool = field(default=False, kw_only=True)
    """Whether the node serves no client meanwhile, nor until it has started again."""

    @property
    def word(self) -> str:
        """The verb as on the command line: `raftdeck node kill`, `raftdeck disk slow`."""
        return self.name.removeprefix(f"{self.group}-")

    @property
    def method(self) -> str:
        """The verb as in Python: `cluster.client.lose_reply`."""
        return self.word.replace("-", "_")

    @property
    def command(self) -> str:
        """Both words: "node kill"."""
        return f"{self.group} {self.word}"

    @property
    def arguments(self) -> list[str]:
        """The names of the required positional arguments, which follow the selector."""
        return [name for name in self.options if not OPTIONS[name].flag.startswith("--")]

    def checked(self, given: Mapping[str, object]) -> Options:
        """Validate the options given to this verb, and return their parsed values. Raises `UsageError`."""
        if unknown := sorted(given.keys() - self.options.keys()):
            known = ", ".join(self.options) or "none"
            text = f"{self.command} has no option {unknown[0][:40]!r}; it has: {known}"
            raise UsageError(text)
        if missing := [OPTIONS[name].flag for name in self.arguments if name not in given]:
            raise UsageError(f"{self.command} needs {' and '.join(missing)}")
        # Without either option, it would cut all links of the nodes, which is `net isolate`.
        if self.name == "net-cut" and not given.keys() & {"peer", "messages"}:
            text = "net cut needs --peer or --messages, as in: net cut n1 --peer n2"
            raise UsageError(text)
        if "requests" in given:
            requests = str(OPTIONS["requests"].read(given["requests"]))
            api_of(requests)  # raises if they mix etcd's and Kafka's requests
            check_verb(self.word, requests)
            check_subjects(requests, given)
            if "error" in given:
                error = as_choice(str(given["error"]), OPTIONS["error"].words)
                check_error(requests, error, is_applied=self.word == "fail-after")
        values = {name: OPTIONS[name].read(value) for name, value in given.items()}
        if "event" in values:  # only `client before` has one
            check_event(values)
        return values

    def implied(self, given: Options) -> Options:
        """Return the extra defaults of a fault of client requests that has neither `--odds` nor `--for`.

        Such a fault hits one request, unless `--times` is given. With `--nth`, it gets the longest duration, so that
        it can wait for that request. `--times 0` keeps the usual duration, since nothing else would end the fault.
        """
        if "requests" not in given or given.keys() & {"odds", "for_ms"}:
            return {}
        values = {}
        if "times" in self.options and "times" not in given:
            values["times"] = 1
        is_unlimited = given.get("times") == 0
        if "nth" in given and not is_unlimited:
            values["for_ms"] = FOR_MS_MAX
        return values

    def words(self, selector: str, given: Options) -> list[str]:
        """Return the command-line arguments of `raftdeck` that run this verb with this selector and these options."""
        arguments = [selector, *(str(given[name]) for name in self.arguments)]
        options = []
        for name, value in given.items():
            if name in self.arguments:
                continue
            option = OPTIONS[name]
            if option.kind != "FLAG":
                options += [option.flag, option.show(value)]
            elif value:
                options.append(option.flag)
        # Without "--", such an argument would be read as an option.
        if any(word.startswith("-") for word in arguments):
            return [self.group, self.word, *options, "--", *arguments]
        return [self.group, self.word, *arguments, *options]

    def line(self, selector: str, given: Options) -> str:
        """Return the command that a person would type in a shell, without `raftdeck`."""
        return shlex.join(self.words(selector, given))

    def simulated_differences(self, given: Options) -> list[str]:
        """Return a note for each way in which the simulated fault differs from the real one, such as ignored options."""
        sim = self.simulation
        if sim.impossible:
            return [f"cannot be simulated: {sim.impossible}"]
        differences = [sim.differs] if sim.differs else []
        if self.group == "file" and "files" in given:
            differences.append(f"--files {given['files']} is ignored")
        if self.group == "disk" and sim.kinds:  # the other groups apply all their options
            # The simulator takes only the duration and the `amount` option from the user. For the rest it has fixed
            # values: those that the kind implies, or else the defaults.
            fixed = {**self.options, **sim.kinds[sim.kind_for(given)]}
            differences += [
                f"{OPTIONS[name].flag} {OPTIONS[name].show(value)} is ignored"
                for name, value in given.items()
                if name not in ("for_ms", sim.amount) and value != fixed[name]
            ]
        return differences

    @property
    def ends_faults(self) -> bool:
        """Whether the verb does nothing but end active faults."""
        return self.word in ("heal", "release")

    @property
    def reversible(self) -> bool:
        """Whether another verb reverses this one."""
        return self.undone_by is not None


def _as(kind: str, amount: str = "", *, differs: str = "", **options: int | str) -> Simulation:
    """Declare that the simulator plays a verb as one `kind` of scheduled fault, which implies these `options`."""
    return Simulation({kind: options}, amount, differs)


def _disk(
    fault: str,
    help: str,
    options: str = "",
    *,
    key: str = "",
    effect: str = "",
    asks: bool = False,
    sim: Simulation = _EXACT,
) -> Action:
    """Declare the verb `disk FAULT`. Its options and their defaults come from `node.faults.fields`.

    `options` is only the end of the example command. For the other parameters, see `Action`.
    """
    is_power_cut = fault in ("powercut", "torn")
    verb_options: dict[str, int | None]
    undone_by: str | None
    if is_power_cut:
        verb_options = {"for_ms": None}
        counts = "power cuts"
        undone_by = "start"
    else:
        defaults = {"for_ms": FOR_MS, "delay_ms": DELAY_MS, "odds": 100}
        # The fields that are not in `OPTIONS`, the seed and the fault's number, are not options of a verb.
        verb_options = {name: defaults.get(name) for name in FIELDS[fault] if name in OPTIONS}
        # `heal` and `show` are no faults, so they count nothing.
        counts = {"heal": "", "show": "", "flip": "bits flipped"}.get(fault, "operations hit")
        undone_by = None if fault in ("flip", "heal", "show") else "disk-heal"
    # These two options are not among the fields that a node gets.
    if fault == "flip":
        verb_options["files"] = None
    if fault == "at":
        verb_options["restart"] = None
    return Action(
        name=f"disk-{fault}",
        help=help,
        example=f"raftdeck disk {fault} leader{options}",
        group="disk",
        undone_by=undone_by,
        applies_to={"powercut": _ALIVE, "heal": frozenset(ProcessState)}.get(fault, _RUNNING),
        key=key,
        effect=effect,
        asks=asks,
        options=verb_options,
        counts=counts,
        ends_node=is_power_cut,
        cuts_power=is_power_cut,
        is_outage=is_power_cut,
        simulation=sim,
    )


def _fault(
    example: str,
    help: str,
    counts: str = "",
    key: str = "",
    *,
    sim: Simulation = _EXACT,
    **options: int | None,
) -> Action:
    """Declare a fault that lasts for a time (`--for`). The first two words of `example` are its group and its word.

    `options` are its further options with their defaults. For the other parameters, see `Action`.
    """
    words: list[Any] = example.split()
    group, word = words[:2]
    prefix = "" if group == "node" else f"{group}-"
    default_counts = {
        "net": "messages hit",
        "clock": "wrong readings",
        "file": "directories damaged",
    }
    return Action(
        name=f"{prefix}{word}",
        help=help,
        example=f"raftdeck {example}",
        group=group,
        # A clock that has jumped stays ahead.
        undone_by=None if word == "jump" else f"{prefix}heal",
        # Links and files also exist while a node is down.
        applies_to=frozenset(ProcessState) if group in ("net", "file") else _RUNNING,
        key=key,
        options={"for_ms": FOR_MS, **options},
        counts=counts or default_counts[group],
        ends_node=group == "file",
        simulation=sim,
    )


def _link(
    example: str, help: str, key: str = "", *, sim: Simulation = _EXACT, **options: int
) -> Action:
    """Declare a network fault that `--peer` and `--messages` can limit to some links and some types of messages."""
    # The empty `counts` selects the group's default, "messages hit".
    return _fault(example, help, "", key, sim=sim, **options, peer=None, messages=None)


def _client(
    example: str, help: str, counts: str, api: str = "", /, **options: int | None
) -> Action:
    """Declare a fault between clients and the etcd or Kafka gateways. The first word of `example` is its word.

    With a default for `for_ms`, the fault lasts and can be healed. Without one it happens once, so the node must be
    running. `api` names the only API that has the fault; `api=None` among `options` adds the option `--api`.
    """
    lasts = bool(options.get("for_ms"))
    return Action(
        name=f"client-{example.split(maxsplit=1)[0]}",
        help=help,
        example=f"raftdeck client {example}",
        group="client",
        undone_by="client-heal" if lasts else None,
        applies_to=frozenset(ProcessState) if lasts else _RUNNING,
        options=options,
        counts=counts,
        simulation=Simulation(impossible="simulated nodes have no etcd or Kafka gateways"),
        api=api,
    )


def _by_hand(example: str, help: str, counts: str) -> Action:
    """Declare a verb that acts on the messages that `net hold` keeps back. Its selector names their senders."""
    return Action(
        name=f"net-{example.split(maxsplit=1)[0]}",
        help=help,
        example=f"raftdeck net {example}",
        group="net",
        undone_by=None,
        applies_to=_RUNNING,
        options={"to": None, "messages": None, "how_many": 1, "message_id": None},
        counts=counts,
        simulation=_NO_HAND,
    )


def _heal(group: Group, help: str, key: str = "") -> Action:
    """Declare the verb that ends the faults of a group."""
    return Action(
        name="heal" if group == "node" else f"{group}-heal",
        help=help,
        example=f"raftdeck {group} heal all",
        group=group,
        undone_by=None,
        applies_to=frozenset(ProcessState),
        key=key,
    )


_UNCLEAN: Final = "the process is killed, not stopped cleanly"
_WIPED: Final = _as("wipe", differs="the directory is emptied")
_FLIPPED: Final = _as("rot", differs="one bit flips in a random file")
_NO_HAND: Final = Simulation(impossible="simulated nodes are not driven by hand")
_NO_LIMITS: Final = Simulation(impossible="simulated nodes have no resource limits")

_NODES_AND_DISKS: Final = (
    Action(
        "kill",
        "Kill node processes with SIGKILL, without warning.",
        "raftdeck node kill leader",
        "node",
        "start",
        _ALIVE,
        key="k",
        effect="SIGKILL: ends at once, with no warning; its log stays as it is on disk",
        options={"for_ms": None},
        counts="processes killed",
        ends_node=True,
        is_outage=True,
        simulation=Simulation({"crash": {}, "restore": {}, "wall-clock": {}}),
    ),
    Action(
        "stop",
        "Stop nodes cleanly.",
        "raftdeck node stop n2,n3",
        "node",
        "start",
        _ALIVE,
        key="t",
        effect="SIGTERM: a clean stop; SIGKILL if it does not end in time",
        options={"for_ms": None},
        counts="processes stopped",
        ends_node=True,
        is_outage=True,
        simulation=_as("crash", differs=_UNCLEAN),
    ),
    Action(
        "start",
        "Start nodes that are killed, stopped or crashed.",
        "raftdeck node start down",
        "node",
        "stop",
        _ENDED,
        key="r",
        effect="a new process on the old log: recovery, then catch-up",
    ),
    Action(
        "restart",
        "Stop nodes cleanly, then start them.",
        "raftdeck node restart followers",
        "node",
        None,
        frozenset(ProcessState),
        key="r",
        effect="SIGTERM, then a new process on the same log",
        options={"rolling": None},
        counts="processes restarted",
        ends_node=True,
        is_outage=True,
        simulation=Simulation(differs=_UNCLEAN),
    ),
    Action(
        "pause",
        "Freeze node processes with SIGSTOP.",
        "raftdeck node pause random --seed 7",
        "node",
        "resume",
        _RUNNING,
        key="p",
        effect="SIGSTOP: the process exists and does nothing",
        options={"for_ms": None},
        counts="processes frozen",
        is_outage=True,
        simulation=_as("pause"),
    ),
    Action(
        "resume",
        "Continue frozen node processes with SIGCONT.",
        "raftdeck node resume frozen",
        "node",
        "pause",
        frozenset({ProcessState.FROZEN}),
        key="p",
        effect="SIGCONT: it wakes up with old messages in its inbox",
    ),
    Action(
        "remove",
        "Remove nodes from the cluster. The others take over before they end.",
        "raftdeck node remove n3",
        "node",
        None,
        frozenset(ProcessState),
        key="m",
        effect="it leaves the cluster permanently; the others no longer need its vote",
        counts="nodes removed",
        options={"logs": None},
        asks=True,
    ),
    Action(
        "replace",
        "Put a new node, with a new number, in the place of a lost one. It gets the data from the others.",
        "raftdeck node replace n3",
        "node",
        None,
        frozenset(ProcessState),
        key="n",
        effect="a new node gets the data and its vote; this one is removed",
        counts="nodes replaced",
        ends_node=True,
        options={"logs": None},
        asks=True,
    ),
    Action(
        "promote",
        "Make learners voters, as soon as they have caught up.",
        "raftdeck node promote n4",
        "node",
        None,
        _RUNNING,
        effect="the learner gets a vote, and counts for the quorum",
        counts="learners promoted",
        options={"logs": None},
        asks=True,
    ),
    Action(
        "lead",
        "Transfer the leadership of all groups to one node.",
        "raftdeck node lead n2",
        "node",
        None,
        _RUNNING,
        key="d",
        effect="the leader brings it up to date, and lets it win an election",
        counts="transfers",
    ),
    _disk(
        "slow",
        "Make syncs (or another operation) slower.",
        " --by 50ms --for 2s",
        key="s",
        effect="every sync of its log takes 100 ms longer, for 10 s",
        sim=_as("slow-disk", "delay_ms", on="sync"),
    ),
    _disk(
        "stall",
        "Make syncs (or another operation) hang until the fault ends.",
        " --for 2s",
        key="l",
        effect="its disk hangs: every sync waits, for 10 s",
        sim=_as("stall-disk", differs="a sync waits for at most 2 s", on="sync"),
    ),
    _disk(
        "fail",
        "Make a sync (or another operation) fail with EIO.",
        key="f",
        effect="its next sync fails with EIO: the log is poisoned, exit 74",
        sim=Simulation(
            {"sync-error": {"on": "sync", "times": 1}, "write-error": {"on": "write", "times": 1}},
            differs="the node restarts after 100 ms",
        ),
    ),
    _disk(
        "full",
        "Make the disk full: no file can grow.",
        " --bytes 1000000 --for 5s",
        key="u",
        effect="its disk is full: ENOSPC for whatever grows a file, for 10 s",
        sim=_as("disk-full"),
    ),
    _disk(
        "short",
        "Make a write store only a part of its data, and end with ENOSPC.",
        " --seed 7",
        key="h",
        effect="its next write ends half-way with ENOSPC, and is tried again",
        sim=_as("short-write", differs="only one write is affected", times=1),
    ),
    _disk(
        "flip",
        "Flip one bit in a log file.",
        " --offset 4711 --bit 3",
        key="b",
        effect="one durable bit of its log flips: a restart refuses the log, exit 65",
        sim=Simulation(
            impossible="the simulator must control which data is damaged; use file flip"
        ),
        asks=True,
    ),
    _disk(
        "torn",
        "Simulate a power cut: a random part of the unsynced data survives.",
        " --seed 7",
        key="o",
        effect="a random part of the unsynced data reaches the disk, then SIGKILL",
        sim=_as("power", differs="in some seeds no unsynced data survives"),
    ),
    _disk(
        "powercut",
        "Simulate a power cut: unsynced data is lost.",
        " --seed 7",
        key="c",
        effect="SIGKILL, and unsynced data is lost (needs up --power-loss)",
        sim=_as("power"),
    ),
    _disk(
        "heal",
        "End all disk faults, and show what they did.",
        key="e",
        effect="every fault of its disk ends",
    ),
    _disk(
        "at",
        "Crash the node, fail or stall once, at a named point of the write path.",
        " wal.sync.before kill",
        sim=Simulation(
            {
                "power": {"effect": "kill"},
                "sync-error": {"effect": "error"},
                "stall-disk": {"effect": "stall"},
            },
            differs="the power fails at once, or the next sync fails or stalls",
        ),
    ),
    _disk(
        "lie",
        "Make syncs report success and store nothing. A kill or power cut before a true sync loses the data permanently.",
        " --for 2s",
        asks=True,
        sim=Simulation(impossible="simulated disks never lie"),
    ),
    _disk("show", "Show the disk faults: state, how often each took effect, and where."),
)

_FURTHER_FAULTS: Final = (
    _fault("node throttle leader --share 10", "Give processes only a small share of the CPU.", "stops", share=20),
    replace(_fault("node crashloop follower --for 5s", "Kill nodes again and again, soon after each start.", "kills", every_ms=200, sim=Simulation(differs="a node stays down for 200 ms")), ends_node=True),
    _fault("node descriptors follower", "Prevent processes from opening more file descriptors.", "processes that ran out", sim=_NO_LIMITS),
    _fault("node memory follower", "Prevent processes from allocating more memory.", "processes that ran out", sim=_NO_LIMITS),
    _fault("node storm all --every 100ms", "Transfer the leadership among these nodes again and again.", "transfers", every_ms=200),
    replace(_fault("node churn all --count 2", "Add and remove nodes repeatedly. The removed nodes are the selected or the new ones.", "nodes added or removed", count=1, every_ms=500, logs=None, sim=_as("members")), asks=True),
    _fault("node burst all --for 2s", "Flood the whole cluster with writes that change no key.", "writes", sim=Simulation(impossible="the simulator has only its own clients")),
    _fault("node fault follower upgrade", "Run a fault that the server's recipe declares, on one node after the other.", "nodes with a confirmed effect", name=None, sim=Simulation(impossible="it runs the commands of a real server's recipe")),
    _fault("net isolate leader --for 5s", "Cut each node off from all others.", key="i"),
    _fault("net partition minority", "Split the cluster: these nodes on one side, the rest on the other. A second selector splits the rest again.", key="P", peer=None, sim=Simulation({"cut": {}, "reset": {}})),
    _link("net cut leader --peer follower", "Cut single links, or single types of messages, both ways."),
    _link("net mute leader", "Drop what nodes send. They still hear the others.", sim=_as("cut-out")),
    _link("net deaf leader", "Drop what is sent to nodes. The others still hear them.", sim=_as("cut-in")),
    _fault("net bridge follower", "Split the other nodes into two halves. Only these nodes reach both.", sim=_as("bridge")),
    _fault("net ring all", "Let each node reach a different majority. Needs four nodes or more.", sim=_as("ring")),
    replace(_fault("net swizzle majority --for 4s", "Cut nodes off one by one, and let them return in another order."), duration="pace"),
    _link("net flap leader --peer follower", "Cut and repair links alternately.", every_ms=400),
    _link("net jam leader --for 2s", "Queue all messages, and deliver them at once at the end."),
    _link("net loss all --odds 30", "Drop some messages.", odds=30, sim=_as("loss", "odds")),
    _link("net duplicate all --messages Append,Vote", "Deliver some messages twice.", odds=50),
    _link("net replay all --by 2s", "Deliver some messages again, much later.", odds=20, delay_ms=1_000),
    _link("net reorder all", "Delay some messages, so that later ones overtake them.", odds=30, delay_ms=20),
    _link("net delay follower --by 80ms", "Delay every message, both ways.", "y", delay_ms=50),
    _link("net jitter all --by 30ms", "Delay messages by random times. They keep their order.", delay_ms=50, sim=Simulation({"delay": {}, "hold": {"delay_ms": 500}}, "delay_ms")),
    _link("net bandwidth follower --rate 100000", "Limit the bytes per second.", rate=125_000),
    _link("net corrupt all --odds 10", "Flip one bit in some messages.", odds=5, sim=_as("corrupt", "odds")),
    _heal("net", "End the network faults that name these nodes."),
    _fault("clock jump leader --by 30s", "Let clocks jump ahead, once. They stay ahead until the node restarts.", key="a", delay_ms=5_000, sim=_as("clock-jump", "delay_ms")),
    _fault("clock drift follower --speed 300", "Let clocks run too fast or too slowly.", speed=200, sim=_as("clock-rate", "speed")),
    _fault("clock strobe all --every 400ms", "Let clocks stop and jump alternately.", every_ms=200),
    _heal("clock", "Let clocks run at the true speed again. They keep their offset."),
    _fault("file wipe follower", "Empty the directory of a node.", sim=_as("wipe"), files=None),
    _fault("file rollback follower", "Give a node an older copy of its directory.", sim=_WIPED),
    _fault("file swap n1,n2", "Give two nodes each other's directory.", sim=_as("swap")),
    _fault("file truncate follower", "Truncate the end of the log.", sim=_WIPED, files=None),
    _fault("file hole follower", "Fill a sector in the middle of the log with zeros.", sim=_FLIPPED, files=None),
    _fault("file misdirect follower", "Write a sector of the log to a wrong place.", sim=_FLIPPED, files=None),
    _fault("file flip follower", "Flip one bit in the log.", sim=_as("rot"), files=None),
    _fault("file snapshot follower", "Flip one bit in the newest snapshot.", sim=_FLIPPED),
    _heal("file", "Give nodes their intact files back."),
    _heal("node", "End all faults, of any kind, that name these nodes.", "v"),
)  # fmt: skip

_BY_HAND: Final = (
    Action("net-hold", "Hold the messages that these nodes send, and stop their timers.", "raftdeck net hold all", "net", "net-release", frozenset(ProcessState), options={"for_ms": None}, counts="messages held", simulation=_NO_HAND),
    Action("net-release", "End a hold: the held messages are sent, and the timers run again.", "raftdeck net release all", "net", None, frozenset(ProcessState)),
    _by_hand("deliver n1 --to n2 --messages Vote", "Deliver held messages of these senders.", "messages delivered"),
    _by_hand("drop all --messages Heartbeat --count 0", "Drop held messages of these senders.", "messages dropped"),
    _by_hand("copy n1 --id 17", "Duplicate held messages of these senders. The copies are held too.", "messages copied"),
    Action("net-step", "Deliver all held messages of these nodes. If there is none, let their timers run until the first expires.", "raftdeck net step all", "net", None, _RUNNING, counts="messages and timers", simulation=_NO_HAND),
    Action("timeout", "Let the election timer of nodes expire now. A leader sends its heartbeat.", "raftdeck node timeout follower", "node", None, _RUNNING, counts="timers expired", simulation=_NO_HAND),
)  # fmt: skip

_CLIENTS: Final = (
    # Connections.
    _client("cut leader --for 5s", "Reset the connections of clients to these nodes, and every new one.", "connections reset", for_ms=FOR_MS, api=None, only=None),
    _client("reset all", "Reset the open connections of clients, once. They can connect again.", "connections reset", api=None),
    _client("hang leader --for 5s", "Keep connections open, and pass no byte until the fault ends.", "connections held", for_ms=FOR_MS, api=None, only=None),
    _client("delay all --by 80ms", "Delay the bytes between clients and nodes.", "connections delayed", for_ms=FOR_MS, delay_ms=50, api=None, only=None),
    _client("bandwidth all --rate 100000", "Limit the bytes per second of each connection and direction.", "connections limited", for_ms=FOR_MS, rate=125_000, api=None, only=None),
    # Requests.
    _client("fail all Put --error ErrNoLeader", "Answer requests with an error, and do not apply them. Only NOT_ENOUGH_REPLICAS_AFTER_APPEND applies them.", "requests failed", requests=None, error=None, times=None, odds=None, for_ms=FOR_MS, key=None, topic=None, nth=None),
    _client("fail-after all Put --key orders/", "Apply requests, and then answer them with an error.", "applied requests failed", requests=None, error=None, times=None, odds=None, for_ms=FOR_MS, key=None, topic=None, nth=None),
    _client("fail-part all Produce --error KAFKA_STORAGE_ERROR", "Fail only the last partition of requests that have several, and apply the rest.", "requests failed in part", "kafka", requests=None, error=None, times=None, odds=None, for_ms=FOR_MS, topic=None, nth=None),
    _client("apply-late all Put --for 3s", "Answer one write with a timeout. Apply it when the fault ends, or just before the next write at that node.", "writes delayed", requests=None, for_ms=FOR_MS, key=None, topic=None, nth=None),
    _client("stale-read all Range", "Answer one serializable read as a member that lags. It has only the state that it has already shown to a client.", "stale reads", "etcd", requests=None, for_ms=FOR_MS, key=None, nth=None),
    _client("lose-reply all Put,Txn --times 2", "Apply requests, and never answer them.", "replies lost", requests=None, times=None, odds=None, for_ms=FOR_MS, key=None, topic=None, nth=None, reset_ms=None),
    _client("before all Txn expire-lease --nth 2", "Hold one request while another fault begins. The events kill, isolate and move hit the node that has the request; with etcd, it first becomes the leader. After expire-lease, --quiet is 1s by default. The event cut keeps clients from all nodes for as long as a failover takes.", "requests held", requests=None, event=None, for_ms=FOR_MS, key=None, topic=None, nth=None, lease=None, quiet_ms=None, brief=None),
    _client("pause all Range --key locks/", "Pause a program at the reply to one request. Meanwhile its leases or sessions expire, and other clients act. A copy of a service gets SIGSTOP; another client of etcd only waits for the reply.", "replies held", requests=None, for_ms=FOR_MS, key=None, topic=None, nth=None, copy=None, lease=None, quiet_ms=QUIET_MS),
    # The copies of a user's service.
    _client("crash all OffsetCommit --applied", "Kill a copy of a test's service at one request. That is not applied, unless you give --applied. The copy starts again.", "copies killed", requests=None, applied=None, for_ms=FOR_MS, key=None, topic=None, nth=None, copy=None),
    _client("stop all Txn --nth 2", "Send SIGTERM to a copy of a test's service. One of its requests is in flight meanwhile. The copy starts again.", "copies stopped", requests=None, applied=None, for_ms=FOR_MS, key=None, topic=None, nth=None, copy=None),
    _client("race all Put --key jobs/", "Let the other copies of a test's service overtake one request. It is held until they have started, and have acted.", "requests held", requests=None, for_ms=FOR_MS, key=None, topic=None, nth=None, copy=None, quiet_ms=QUIET_MS),
    # Faults of one API. The supervisor applies them, or a gateway finds the verb in `PortFaults.verbs`.
    _client("end-watch all --key jobs/", "Cancel the open watches of etcd's clients.", "watches ended", "etcd", key=None),
    replace(_client("compact all", "Compact the revisions that etcd's watches need next. With --for, they first get no events for that time.", "watches compacted", "etcd", for_ms=None), duration="delay"),
    _client("expire-lease all --key locks/", "Let etcd's leases expire now, in the whole cluster. Their keys are deleted.", "leases expired", "etcd", key=None, lease=None, copy=None),
    _client("expire-token all", "Let the tokens of etcd's users expire now, at these nodes. Open watches continue.", "tokens expired", "etcd"),
    _client("rebalance all --group billing", "Make the members of Kafka's consumer groups join again, in the whole cluster.", "rebalances begun", "kafka", group=None),
    _client("evict all --group billing", "Let the sessions of the members of Kafka's consumer groups expire now. It affects the groups that these nodes coordinate.", "members evicted", "kafka", group=None, copy=None),
    _client("move-coordinator coordinator:billing", "Move Kafka's groups and transactional ids away from these nodes. They return when the fault ends.", "coordinators moved", "kafka", for_ms=FOR_MS),
    _client("move-leader all --topic orders", "Move the leaders of Kafka's partitions away from these nodes. They return when the fault ends.", "leaders moved", "kafka", for_ms=FOR_MS, topic=None, partition=None),
    _client("expire-transaction all --id copier", "Let Kafka's open transactions time out now, in the whole cluster. They are aborted.", "transactions expired", "kafka", id=None),
    _heal("client", "End the faults between clients and these nodes."),
)  # fmt: skip

ACTIONS: Final[tuple[Action, ...]] = (*_NODES_AND_DISKS, *_FURTHER_FAULTS, *_BY_HAND, *_CLIENTS)
ACTIONS_BY_COMMAND: Final[Mapping[str, Action]] = {action.command: action for action in ACTIONS}
ACTIONS_BY_NAME: Final[Mapping[str, Action]] = {action.name: action for action in ACTIONS}
EVENT_ACTIONS: Final[Mapping[str, Action]] = {
    word: ACTIONS_BY_NAME.get(f"client-{word}") or next(x for x in ACTIONS if x.word == word)
    for word in EVENTS
}
"""The verb that each event of `client before` runs."""
ENDING_NODES: Final = frozenset(action.name for action in ACTIONS if action.ends_node)
POWER_CUTS: Final = frozenset(action.name for action in ACTIONS if action.cuts_power)
OUTAGES: Final = frozenset(action.name for action in ACTIONS if action.is_outage)
HOLDING_CLIENTS: Final = frozenset(
    ACTIONS_BY_COMMAND[f"client {word}"].name
    for word in ("cut", "hang", "before", "pause", "crash", "stop", "race")
)
"""The faults that keep a client from its work, from their first strike to their end."""
