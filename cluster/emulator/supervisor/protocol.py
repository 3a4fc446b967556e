"""The requests that a supervisor serves, and their replies.

A request travels in the layout of `node.transport.admin`: its tag is the verb, and its fields are the arguments. The
type argument of its base class is the type of its reply. `Control.request` sends it, and `RequestRouter.serve` answers.

Every command imports this module, so it must load quickly. A type from a slow module is named only in a `type`
statement, which Python evaluates when a message first needs it.
"""

import re
from collections.abc import Mapping
from types import get_original_bases
from typing import TYPE_CHECKING, Annotated, Final, Literal, get_args, override

import msgspec

from cluster.common.exits import UsageError
from cluster.common.late import LateModule
from cluster.common.release import check_version
from cluster.emulator import status
from cluster.emulator.faults.result import ActionResult
from wal.common.installation import PREFIX

if TYPE_CHECKING:
    from cluster.emulator.knobs import records
    from cluster.emulator.status import sweeps, traffic, write_time
else:
    records = LateModule(f"{PREFIX}cluster.emulator.knobs.records")
    sweeps = LateModule(f"{status.__name__}.sweeps")
    traffic = LateModule(f"{status.__name__}.traffic")
    write_time = LateModule(f"{status.__name__}.write_time")

TEXT_LENGTH_MAX: Final = 1_024
"""Longest action, selector or mark: four times the longest valid selector."""
STEP_LENGTH_MAX: Final = 80

type Text = Annotated[str, msgspec.Meta(max_length=TEXT_LENGTH_MAX)]
type Step = Annotated[str, msgspec.Meta(max_length=STEP_LENGTH_MAX)]
"""The step of a scenario that causes a request; empty for a person's request."""
type Question = Literal["put", "effects"]
"""The verbs of a node's admin channel that `AskNodes` passes on."""
type GatewayTask = Literal["drain", "fence", "update", "reset"]
"""drain: wait for the work that no client waits for. fence: end the sessions of Kafka's silent brokers now. update: learn
of the newest leader. reset: let the brokers forget their groups, transactions and absences."""

type _Audits = tuple[status.knobs.Audit, ...]
type _ClientFigures = traffic.ClientFigures
type _Event = status.events.Event
type _Faults = tuple[status.faults.FaultTruth, ...]
type _Frame = status.frames.ClusterFrame
type _GuestReport = status.guests.GuestReport
type _Knobs = status.knobs.Knobs
type _LoadFigures = status.knobs.LoadFigures
type _LogLayout = records.Layout | None
type _Records = list[status.messages.MessageRecord]
type _Sweep = sweeps.Sweep
type _WriteTimes = list[tuple[int, int, write_time.ClientTimes]]


class Request[R](msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="verb"):
    """A request whose reply has the type `R`."""

    @property
    def verb(self) -> str:
        """The name of the request on the wire."""
        return str(self.__struct_config__.tag)

    def arguments(self) -> Mapping[str, object]:
        """Return the fields as values that msgpack can send."""
        return msgspec.structs.asdict(self)

    def encode_reply(self, reply: R) -> object:
        """Return the reply as values that msgpack can send."""
        return msgspec.to_builtins(reply, builtin_types=(bytes,))

    def decode_reply(self, payload: object) -> R:
        """Rebuild the reply. Raises `msgspec.ValidationError`."""
        # The reply type is the `R` in the base class `Request[R]`.
        (reply_type,) = get_args(get_original_bases(type(self))[0])
        reply: R = msgspec.convert(payload, reply_type)
        return reply


# --- the supervisor -------------------------------------------------------------------


class RequestCounts(msgspec.Struct):
    """What has arrived at the control socket."""

    frames_in: int = 0
    malformed: int = 0
    """Frames that were not requests."""
    refused: int = 0
    unsent: int = 0
    """Replies whose client was gone, or did not read."""


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """The part of the greeting that every version must be able to read. Never change these fields."""

    name: str
    data_dir: str
    version: str = "unknown"


class Greeting(Identity, frozen=True, kw_only=True):
    """Which supervisor answers, and how its helper processes (sidecars and gateways) are doing."""

    pid: int
    run_dir: str
    failures: dict[str, str]
    """Why a sidecar or gateway could not start, by its name; empty if it could."""
    starting: tuple[str, ...]
    """The sidecars that have not started yet."""
    changes: int
    """Counts the requests that may have changed the cluster. A lesson notices by it that somebody stepped in."""
    control: RequestCounts


class Hello(Request[Greeting], frozen=True, tag="hello", forbid_unknown_fields=False):
    """The first request of a connection. Every version of raftdeck answers it."""

    @override
    def decode_reply(self, payload: object) -> Greeting:
        """Rebuild the greeting. Check the version first (`OtherVersionError`), because the other fields may differ."""
        identity = msgspec.convert(payload, Identity)
        check_version(identity.name, identity.version, identity.data_dir)
        return msgspec.convert(payload, Greeting)


class SpecDocument(msgspec.Struct, frozen=True):
    """A `ClusterSpec` that is not parsed yet, because short commands need only its outline."""

    json: str
    data_dir: str


class GetSpec(Request[SpecDocument], frozen=True, tag="spec"):
    """Asks for the specification, with the current members."""


class ReportStart(Request[None], frozen=True, tag="started"):
    """A sidecar reports that it has started."""

    pid: int


# --- observing ------------------------------------------------------------------------


class GetFrame(Request[_Frame], frozen=True, tag="frame"):
    """Asks for the status of the cluster. With `fresh`, the supervisor first polls all running nodes."""

    fresh: bool = False


class GetEvents(Request[tuple[_Event, ...]], frozen=True, tag="events"):
    """Asks for the events after a sequence number."""

    since: int = 0


class GetFaults(Request[_Faults], frozen=True, tag="faults"):
    """Asks for the active faults, and for those that ended at or after `since` (Unix ms)."""

    since: int = 0


class MessagePage(msgspec.Struct, frozen=True):
    """Message records up to a version. With `more`, newer ones did not fit."""

    records: _Records
    version: int
    more: bool


class GetMessages(Request[MessagePage], frozen=True, tag="messages"):
    """Asks for the message records that changed after the version `since`."""

    since: int = 0
    watch_ms: int = 0
    """For this long, the nodes also record appends, heartbeats and syncs."""
    fresh: bool = False
    """Whether every running node reports first."""


class GetGuestReport(Request[_GuestReport], frozen=True, tag="guests"):
    """Asks what the nodes of a user's program have reported."""


class AskNodes(Request[dict[int, object]], frozen=True, tag="ask"):
    """Passes a question to nodes, each with its own arguments. The reply has the answers that came in time."""

    question: Question
    by_node: Mapping[int, Mapping[str, object]]


class Mark(Request[_Event], frozen=True, tag="mark"):
    """Adds a note to the events. `effect` is a measured value."""

    text: Text
    effect: Text = ""
    step: Step = ""


# --- faults and members ---------------------------------------------------------------


class Act(Request[ActionResult], frozen=True, tag="act"):
    """Applies a verb of `cluster.emulator.faults.table` to the selected nodes.

    `Dispatcher.act` serves it, and `inject.procedures.procedure_of` has the code of each verb.
    """

    action: Text
    selector: Text
    options: Mapping[str, object] = msgspec.field(default_factory=dict)
    """The verb checks their names and values."""
    seed: int | None = None
    step: Step = ""
    caller: int = 0
    """The pid of the process that asks. It may follow and stop its rolling restart."""
    turn: Text = ""
    """The place of this restart in a rolling restart: "2 of 5"."""


class EndFault(Request[str], frozen=True, tag="end_fault"):
    """Ends one fault. The reply is a line with the evidence of its effect."""

    number: int


class AddNodes(Request[tuple[int, ...]], frozen=True, tag="add"):
    """Adds nodes, as `LocalCluster.add_nodes` describes. The reply has their numbers."""

    count: int = 1
    logs: Text = "protect"
    learner: bool = False
    region: Text = ""
    step: Step = ""


class RunGatewayTask(Request[None], frozen=True, tag="gateways"):
    """Lets the gateways do something for a test that is repeated."""

    task: GatewayTask


# --- knobs ----------------------------------------------------------------------------


class Tune(Request[_Knobs], frozen=True, tag="tune"):
    """Changes knobs, as `LocalCluster.tune` describes. The reply has all values in force."""

    options: Mapping[str, object]
    """The table of knobs checks their names and values."""
    unsafe: bool = False
    restart: bool = False
    step: Step = ""
    caller: int = 0
    """As for `Act`."""


class RollProgress(msgspec.Struct):
    """The progress of a command that may restart nodes one by one."""

    step: str = ""
    share: float = 0.0
    """The share of the nodes that have restarted and caught up."""
    shall_stop: bool = False


class FollowRoll(Request[RollProgress], frozen=True, tag="roll"):
    """Asks for the progress of a caller's rolling restart. With `stop`, it ends after the current node."""

    caller: int
    stop: bool = False


class StartSweep(Request[_Sweep], frozen=True, tag="start_sweep"):
    """Begins a sweep, as `LocalCluster.start_sweep` describes."""

    knob: Text
    values: tuple[bool | int | float | str, ...]
    rounds: int
    unsafe: bool = False
    restart: bool = False


class GetSweep(Request[_Sweep | None], frozen=True, tag="sweep"):
    """Asks for a sweep by its number. The reply is None if the supervisor has forgotten it."""

    number: int


class StopSweep(Request[_Sweep | None], frozen=True, tag="stop_sweep"):
    """Lets a running sweep restore the settings and end. The reply is the newest sweep, if there is one."""


# --- reports of clients ---------------------------------------------------------------


class LoadOrders(msgspec.Struct, frozen=True):
    """What the cluster's own load does next."""

    knobs: _Knobs
    epoch: int
    """See `OwnLoad.epoch`."""
    sampled: list[tuple[int, int]]
    """The request id and revision of the writes whose times the next report shall have."""


class ReportLoad(Request[LoadOrders], frozen=True, tag="load"):
    """The cluster's own load reports what it has done since its last report."""

    figures: _LoadFigures
    audits: _Audits
    stop: str
    """Why the load must stop; empty if it can continue."""
    layout: _LogLayout
    """The log that the load has made."""
    read_mode: str
    """The mode of the reads in `figures`."""
    times: _WriteTimes

    @override
    def arguments(self) -> Mapping[str, object]:
        """Return the fields as values that msgpack can send, with nested objects converted too."""
        return dict(msgspec.to_builtins(self))


class ReportClients(Request[None], frozen=True, tag="clients"):
    """A test reports the metrics of its clients, which frames then show."""

    figures: _ClientFigures

    @override
    def arguments(self) -> Mapping[str, object]:
        """Return the fields as values that msgpack can send, with nested objects converted too."""
        return dict(msgspec.to_builtins(self))


# --- decoding -------------------------------------------------------------------------

type AnyRequest = (
    Hello
    | GetSpec
    | ReportStart
    | GetFrame
    | GetEvents
    | GetFaults
    | GetMessages
    | GetGuestReport
    | AskNodes
    | Mark
    | Act
    | EndFault
    | AddNodes
    | RunGatewayTask
    | Tune
    | FollowRoll
    | StartSweep
    | GetSweep
    | StopSweep
    | ReportLoad
    | ReportClients
)

_PLAIN_WORDS: Final = {
    r"`str` of length <= (\d+)": r"a string of at most \1 characters",
    r"^Expected `int( \| null)?`": "Expected an integer",
    r"^Expected `str`": "Expected a string",
    r"^Expected `bool`": "Expected true or false",
    r"^Expected `object`": "Expected a map",
    r"^Expected": "expected",
    r"got `(\w+)`": r"got \1",
}
"""Users read these errors, for example after `cluster.mark(5)`."""


def decode_request(verb: str, arguments: Mapping[str, object]) -> AnyRequest:
    """Rebuild a request from the wire. Raises `UsageError`, which names the wrong field."""
    for request_type in get_args(AnyRequest.__value__):
        if request_type.__struct_config__.tag == verb:
            try:
                request: AnyRequest = msgspec.convert(arguments, request_type)
            except msgspec.ValidationError as error:
                raise UsageError(_explain(verb, error)) from None
            return request
    raise UsageError(f"unknown control verb {verb!r}")


def _explain(verb: str, error: msgspec.ValidationError) -> str:
    """Turn "Expected `int`, got `str` - at `$.since`" into "since: expected an integer, got str"."""
    problem, _, path = str(error).partition(" - at `$.")
    for pattern, words in _PLAIN_WORDS.items():
        problem = re.sub(pattern, words, problem)
    return f"{path.removesuffix('`') or verb}: {problem}"[:TEXT_LENGTH_MAX]
