"""Scenarios of clients and whole nodes: Raft, log and key-value map, without processes.

    nodes N                  start N nodes
    elect N                  N becomes the leader
    session N                a client opens a session at node N
    put N SEQ KEY VALUE      it sends its operation number SEQ to node N
    close N SEQ              it closes its session
    get N KEY [local]        a linearizable read at node N, or one of what N has applied
    settle                   deliver, store and apply until all is quiet
    cut N … · heal           cut nodes off · join them again
    restart N                end the process of N and start it again
    turn N                   N takes its next turn, and has only time to apply one batch

Below a command stands what clients are told, and what `turn` has applied.
"""

from collections.abc import Callable, Sequence

from node.kv.commands import encode, encode_close_session, put
from node.wire.client import ReadReply, Refusal, Reply, WriteReply
from tests.node.rig import SESSION, Cluster, read_of, write_of

OUTCOMES = {0: "OK", 3: "SESSION_EXPIRED", 4: "STALE"}


class ClientTranscript:
    """Runs the commands of one scenario."""

    def __init__(self) -> None:
        self.cluster = Cluster(1)
        self.lines: list[str] = []
        self.session = 0
        self.asked: dict[int, str] = {}
        """What each request was, by its number."""

    def run(self, command: str) -> list[str]:
        """Execute one line; return what it did."""
        self.lines = []
        verb, *words = command.split()
        act: Callable[[Sequence[str]], None] = getattr(self, f"do_{verb}")
        act(words)
        for number, node in self.cluster.nodes.items():
            for _, reply in node.replies.take():
                self.lines.append(f"node {number} answers {self._answer(reply)}")
        return self.lines

    # ---- commands --------------------------------------------------------------------------

    def do_nodes(self, words: Sequence[str]) -> None:
        self.cluster = Cluster(int(words[0]))

    def do_elect(self, words: Sequence[str]) -> None:
        self.cluster.elect(int(words[0]))

    def do_session(self, words: Sequence[str]) -> None:
        self._write(words[0], "session", SESSION)
        self.cluster.settle()

    def do_put(self, words: Sequence[str]) -> None:
        number, key, value = int(words[1]), words[2].encode(), words[3].encode()
        self._write(words[0], f"put {number}", encode(put(key, value), self.session, number, 1))

    def do_close(self, words: Sequence[str]) -> None:
        self._write(words[0], "close", encode_close_session(self.session, int(words[1])))

    def do_get(self, words: Sequence[str]) -> None:
        node, key = self.cluster[int(words[0])], words[1].encode()
        request = self._ask(f"get {words[1]}")
        node.runtime.read([read_of([1, key], request_id=request, local="local" in words)])
        node.turn()

    def do_settle(self, words: Sequence[str]) -> None:
        self.cluster.settle()

    def do_cut(self, words: Sequence[str]) -> None:
        self.cluster.cut = {int(word) for word in words}

    def do_heal(self, words: Sequence[str]) -> None:
        self.cluster.heal()

    def do_restart(self, words: Sequence[str]) -> None:
        self.cluster[int(words[0])].boot()

    def do_turn(self, words: Sequence[str]) -> None:
        node = self.cluster[int(words[0])]
        node.clock.now = max(node.clock.now, node.multi.next_deadline)
        node.sync()
        node.turn(apply_ns=0)
        self.lines.append(f"applied {node.runtime.applied} of {node.core.commit}")

    # ---- small parts -----------------------------------------------------------------------

    def _ask(self, what: str) -> int:
        number = len(self.asked) + 1
        self.asked[number] = what
        return number

    def _write(self, node: str, what: str, entry: bytes) -> None:
        self.cluster[int(node)].runtime.write([write_of(entry, request_id=self._ask(what))])
        self.cluster[int(node)].turn()

    def _answer(self, reply: Reply) -> str:
        what = self.asked[reply.origin.request_id]
        match reply:
            case WriteReply():
                outcome = reply.outcomes[0]
                if what == "session":
                    self.session = int.from_bytes(outcome.detail, "little")
                text = OUTCOMES[outcome.code]
                return f"{what}: {text}, revision {outcome.revision}"
            case ReadReply():
                item = reply.results[0][1]
                return f"{what}: {item[1].decode() if isinstance(item, list) else 'nothing'}"
            case Refusal():
                return (
                    f"{what}: {reply.status.name}, the leader is {reply.origin.leader or 'unknown'}"
                )
