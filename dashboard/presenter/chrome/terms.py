"""The words and signs of the screens, each with its meaning in one line. The help lists those that are shown.

Columns of nodes, states of nodes and knobs are defined where they are declared, and only collected here.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.status.columns import (
    COLUMNS,
    DISK_RATE,
    DISK_USE,
    NIC_USE,
    PER_FSYNC,
    PID,
    WAL_RATE,
)
from cluster.emulator.status.symbols import MEANINGS
from dashboard.presenter.view import Page


class Term(NamedTuple):
    """A word, or signs with spaces between them, as the screen has it."""

    label: str
    meaning: str
    pattern: str = ""
    """Its other forms, as a regular expression."""

    def finder(self) -> re.Pattern[str]:
        """Return the regular expression that finds this term in the text of a screen.

        A word matches with a plural "s" too, and in any case unless it is in capitals. A label of signs matches any
        one of them, unless the term has a `pattern`.
        """
        forms = [self.pattern] if self.pattern else []
        if re.search(r"[A-Za-z]", self.label):
            case = "" if self.label.isupper() else "i"
            forms.append(rf"(?<!\w)(?{case}:{re.escape(self.label)})s?(?!\w)")
        elif not self.pattern:
            forms += map(re.escape, self.label.split())
        return re.compile("|".join(forms), re.MULTILINE)


SHORT_TITLES: Final = {PER_FSYNC: "ent/fsync", DISK_USE: "disk%", NIC_USE: "NIC%"}
"""For the columns of a narrow table."""

# fmt: off
_HEADER: Final = (
    Term("LIVE", "the screen shows the present; space pauses it"),
    Term("PAUSED", "the screen shows the past; G returns to the present"),
    Term("REPLAY", "the screen shows a recording"),
    Term("STALE", "no report has arrived for a while: the picture is old", "NO STATUS"),
    Term("ENDED", "the cluster has stopped; this was its last state", "CLUSTER DOWN"),
    Term("READ-ONLY", "this dashboard cannot change the cluster"),
    Term("NO REC", "nothing is recorded, so only a few seconds are kept"),
    Term("NOT DURABLE", "not synced to disk, so a power cut can lose it", "not (yet )?durable"),
    Term("EMULATED", "disks, NICs or distances are modelled; K changes them"),
    Term("COMPUTER TOO SLOW", "your computer limits the speed, not the emulated hardware"),
    Term("saturated", "always busy, so it limits the rate"),
    Term("… allows", "the highest average rate of the hardware, by formula", "this hardware allows"),
    Term("LOG STOPPED", "a distributed log takes no records; D says why"),
    Term("may fail", "how many more nodes can fail before writes stop"),
    Term("QUORUM AT RISK", "if one more node fails, writes may stop"),
    Term("NO QUORUM", "no majority works together: nothing can be committed", r"NO QUORUM \d+/\d+"),
    Term("handing over", "the leader passes its role on, because it is to stop"),
    Term("inferred", "guessed from the program's messages"),
)
_RAFT: Final = (
    Term("▲ leader", "the one node that takes writes and sends them to the others", r"▲|(?i:\bleader(less)?\b)"),
    Term("○ follower", "a node that stores what the leader sends", r"○|(?i:\bfollowers?\b)"),
    Term("◐ candidate", "a node that asks for votes to become the leader", r"◐|\bCANDIDATE\b"),
    Term("◌", "a candidate that first asks whether it could win"),
    Term("term", "a number that rises with each election", r"\bt\d+\b"),
    Term("election", "the nodes choose a leader, by the votes of a majority", r"\belected\b"),
    Term("vote", "each node has one in a term; a leader needs a majority", r"\bvoted\b"),
    Term("1 of 2 votes", "a candidate has the first number, and needs the second", r"\d+ of \d+ votes|has \d+( votes?)?, needs"),
    Term("voters", "the nodes whose votes count"),
    Term("quorum", "the nodes that a decision needs: a majority of the voters"),
    Term("entry", "one item of the log, such as a client's write", r"(?i:\bentries\b)"),
    Term("log", "the ordered entries, of which each node has a copy"),
    Term("index", "the place of an entry in the log"),
    Term("commit index", "a majority has stored the log up to this entry"),
    Term("committed", "stored by a majority, and so never lost", r"(?i:\bcommits?\b(?! index| +behind))"),
    Term("applied", "executed on the node's keys, after the commit"),
    Term("heartbeat", "the leader's periodic message that shows it is alive", r"\bbeats\b"),
    Term("snapshot", "a copy of the state that replaces the start of the log"),
    Term("group", "one Raft with its own leader and log; , and . choose one", r"\bRaft\b"),
    Term("quiet", "an idle group stops its heartbeats and timers", r"\bquiescent\b"),
    Term("cut off", "it has no links to and from a majority", "CUT OFF"),
    Term("catching up", "it is getting entries that it has lacked for a while", "CATCHING UP"),
    Term("caught up", "a returning node has applied all that is committed", "Catch-up"),
    Term("needs N s to", "its time to fetch, store or apply what is committed", r"needs [\d.]+ (s|min) to \w+"),
    Term("replaying", "a returning node applies the entries of its own WAL again"),
    Term("fetching", "a returning node gets what it has missed from the leader"),
    Term("first index", "where a log begins; a snapshot has the entries before", r" first index [\d,.]+[kM]? +│"),
)
_DISK: Final = (
    Term("fsync", "the call that makes written data survive a power cut", r"\bsync(s|ed)?\b"),
    Term("per fsync", "fsync batching: how many entries share one fsync"),
    Term("WAL", "write-ahead log: the files in which a node keeps its log", r"Write-ahead log|\bwal\b"),
    Term("MB/s", "millions of bytes per second"),
    Term("kB/s", "thousands of bytes per second"),
    Term("MiB", "1,048,576 bytes"),
    Term("group commit", "writes that wait at the same time share one fsync"),
    Term("naive", "each write has an fsync of its own"),
    Term("amplification", "bytes written to files for each byte of payload", r"(?<=\d)×"),
    Term("payload", "the keys and values that clients wrote, counted once"),
    Term("median", "half of the times are shorter", r"\bp50\b"),
    Term("p99", "99 of 100 times are shorter"),
    Term("acknowledged", "the client was told that its write is safe"),
    Term("latency", "the time from a request to its answer"),
    Term("engine", "the store in which a node keeps its keys"),
)
_SIGNS: Final = (
    Term("▸", "the selected node or row; the arrow keys move it"),
    Term("✖", "the process has ended: killed or crashed", "✖|KILLED|CRASHED"),
    Term("□", "the process has stopped cleanly", "□|STOPPED"),
    Term("‖", "a frozen process (SIGSTOP), or a message that is held", "‖|SIGSTOP"),
    Term(PID.title, PID.definition),
    Term("SIGKILL", "the signal that ends a process without warning"),
    Term("↻", "the process starts", "↻|STARTING"),
    Term("⇣", "the node lacks a part of the log, and is getting it"),
    Term("?", "the node runs, but does not answer", r"(?<!\w)\? "),
    Term("!", "a fault; u undoes the newest", "! "),
    Term("◆", "a change of settings, or your mark"),
    Term("┊", "in a chart: the time of the event above it", "(?<=[ ┊▁-█])┊(?=[ ┊▁-█])"),
    Term("•", "another event, such as a refused vote"),
    Term("✓", "a fault has ended, or a node has caught up"),
    Term("–", "unknown; a dim value is an old one"),
    Term("→", "what followed, or a setting's new value"),
    Term("┃", "the node knows that the entries before it are committed"),
    Term("├─●┤", "the timeline, with its events; ● is the shown moment", "├.*●.*┤ +\\d+:"),
    Term("load", "writes that the cluster makes itself; W starts and stops it"),
)
_CHART: Final = Term("▁▄█", "a chart over time; the newest value is on the right", "[▁-█]")
_LOG_MAP: Final = (
    Term("digit", "the last digit of an entry's term"),
    Term("░", "entries that are only in the snapshot", r"░+(?=[\d┃·])"),
    Term("▓░", "what is left of the node's election timer", r"▓|░(?= )"),
    Term("←", "the log goes on further to the left"),
    Term("• ▸", "in a log: where the leader knows it to match, and goes on", r"(?<=[\d┃])[•▸]"),
)
_MESSAGES: Final = (
    Term("held", "messages wait for you: s makes a step, > continues", r"HOLD|‖ held|┄‖"),
    Term("─> ┄>", "a message has arrived, or is under way", "─>|<─|┄"),
    Term("Append", "the leader sends entries, and the follower replies", "AppendReply"),
    Term("PreVote", "would you vote for me? It raises no term", "PreVoteReply"),
    Term("VoteReply", "a vote is granted or refused"),
    Term("NodeBeat", "one heartbeat for all idle groups of a node"),
    Term("Wake", "a node that cannot campaign asks idle groups for heartbeats"),
    Term("timer", "when it expires, the node starts an election"),
)
DLOG_LEGEND: Final = (
    ("released", "the offset up to which readers get records"),
    ("N/W/R", "copies of a record / needed to write / needed to read"),
    ("repaired", "records that the node has copied from others"),
    ("to check", "records of which it may still need a copy"),
)
WRITE_PARTS: Final = {
    "queue": "behind others, or filling a batch", "fsync": "being written and synced",
    "network": "on a link, or in a socket", "CPU": "running, or waiting for a core",
}
"""The pages show these two tables too, where they have room."""
_OF_PAGES: Final[Mapping[Page, tuple[Term, ...]]] = {
    "main": (
        Term("reaches", "the leader, and the voters that get its entries"),
        Term("+N/s", "the entries that were committed in the last second", r"\+[\d,.kM]+/s"),
        Term("last N s", "each node's traffic in that time; bright while it led", r"last \d+ s"),
        Term("no data", "nothing is recorded for that time, or it is still being read"),
        Term("writes/s", "writes that were acknowledged to clients in one second"),
        Term("answered", "the operations of the test's clients that got an answer", r"\bOperations\b"),
        Term("err", "operations that failed, or whose outcome is unknown", r"\bErrors\b"),
        Term("one waits", "the age of the oldest operation that has no answer yet"),
        Term("packets", "what the nodes send through the switch; faults drop some"),
        _CHART,
        Term("━", "a bar for the number to its left"),
        Term("╌", "the node was down or frozen at that time"),
        *_LOG_MAP,
    ),
    "ring": (
        Term("█", "a wall: no message passes between the sides", "[▀▄█]{2}|█ cut"),
        Term("░", "a wall that messages pass in only one direction"),
        Term("MAJORITY", "enough voters run on this side to elect and to commit", "(?<!NO )MAJORITY:"),
        Term("NO MAJORITY", "this side can neither elect nor commit"),
        Term("╳", "a cut link, or a message that was lost"),
        Term("► ◄ ▼", "messages pass this link only in the arrow's direction"),
        Term("⠤⠤", "a link between two nodes, or to the clients", "[⠁-⣿]"),
        Term("━━ ▅", "what is left of the node's election timer", "[━▁-▇]"),
        Term("●", "a heartbeat"),
        Term("•", "the reply to a heartbeat"),
        Term("■", "the leader sends entries"),
        Term("✓", "a follower has stored the entries; ✓n1 is a vote for n1"),
        Term("pre? vote?", "a request for a pre-vote or a vote", r"\b(pre|vote)\?"),
        Term("read?", "before a read, the leader asks whether it still leads"),
        Term("×", "a message is dropped"),
        Term("→", "the direction of a message, or what followed an event", "[→↘↓↙↖↑↗]"),
        Term("box", "one entry, with its term; dashed or ( ) until committed", "[┌┊╌]"),
        Term("x←3", "an entry that gives the key x the value 3", r"\S←"),
        Term("no-op", "the empty entry with which a leader begins its term"),
        Term("session", "an entry that registers a client, so retries count once"),
        Term("…", "entries that do not fit; those that differ are shown"),
        Term("sampled", "too many to follow: each link shows one recent message"),
        Term("clients", "bright lines lead to the nodes that answer them"),
        *_MESSAGES,
    ),
    "messages": (
        Term("●", "the sender of a message; time runs downwards"),
        Term("╳", "the message was dropped or lost"),
        Term("•··•", "many routine messages in one line; enter shows each", "•"),
        Term("■", "the node syncs its log"),
        Term("✓", "a request is accepted, or an entry is committed"),
        Term("✖", "a request is refused, or a node's process has ended"),
        Term("→", "from the sender to the receiver"),
        Term("█▎", "what is left of the node's election timer", "[█-▏]"),
        *_MESSAGES,
    ),
    "lab": (
        _CHART,
        Term("knob", "a setting of the running cluster; ← and → change it"),
        Term("before", "the value before the last change of a knob"),
        Term("cut the power", "all nodes lose what they have not synced, and start again"),
        Term("natural", "the log's default: it syncs what came during the last fsync"),
        Term("gathers", "commit delay: the leader waits for writers to write again", r"gathers [\d,]+ writers"),
        Term("factor", "now divided by before, if the difference is not just noise"),
        *(Term(f"{name} time", f"part of a write's time: {words}", rf"\b{name} +[\d.]+") for name, words in WRITE_PARTS.items()),
        Term("░ █ ═ ▓", "the shares of the parts of a write's time", "[░▓═]"),
        Term("━", "a part's share of a write's time"),
        Term("bottleneck", "what keeps the cluster from writing faster"),
        Term("sweep", "measures a knob's values alternately, and draws the curve"),
        *(Term(knob.label, knob.help) for knob in KNOBS.values()),
    ),
    "node": (
        _CHART,
        Term("?", "nothing was ever heard on this link", r"(?<!\w)\? "),
        Term("durable", "synced to disk, so that it survives a power cut"),
        Term("campaigns", "the elections that this node has begun", "PreVotes"),
        Term("timeout", "without a leader for so long, a node starts an election"),
        Term("stalls", "times at which the node's loop did not run"),
        Term("shared stalls", "stalls of the leader's disk while the others stalled too"),
        Term("loop lag", "how late the node's loop runs"),
        Term("segment", "one file of the log; a spare one is prepared for later"),
        Term("recycled", "old segments that were used again"),
        Term("torn tail", "a half-written end of the log, removed at the start"),
        Term("match", "the leader knows that the follower has the log up to here"),
        Term("next", "the entry that the leader sends next"),
        Term("replicate", "the leader sends entries without waiting for replies"),
        Term("probe", "the leader searches where the follower's log matches"),
        Term("socket", "a node has one for each kind of traffic", r"\b(fast|admin)\b"),
        Term("frames", "messages on the network"),
        Term("malformed", "messages that could not be decoded"),
        Term("foreign", "messages of another cluster"),
        Term("acks", "answers to clients"),
        Term("round trip", "the time from a heartbeat to its reply"),
        Term("■", "the node itself, in the table of links"),
        Term("╳", "nothing was heard on this link for over a second"),
        Term("watches", "subscriptions of clients to the changes of keys"),
        Term("leases", "timers that delete their keys when they expire"),
        Term("█▎", "a bar for the share to its right", "[▉-▏]"),
        *_LOG_MAP,
    ),
    "wal": (
        Term("frame", "one record of the file: a head, and its payload"),
        Term("operation", "what the entry does, such as put KEY = VALUE", r"\bput \S+ = \S+"),
        Term("fate", "whether the entry is committed, not yet, or discarded"),
        Term("batches/fsync", "with writes/request × requests/batch: entries per fsync", r"\brequest\b|×|\bbatches\b"),
        Term("BATCH", "a frame with one or more of Raft's entries"),
        Term("CRC", "a checksum, by which damage is noticed"),
        Term("✓", "the frame is intact"),
        Term("fsync", "entries with the same number shared one fsync"),
        Term("follows", "the newest frame stays selected; G returns to that"),
        Term("no effect", "the entry is committed, and has changed nothing"),
        Term("DAMAGED", "a frame that was durable is invalid now"),
        Term("segment", "one file of the log; its uid changes when it is reused", r"\buid\b"),
        Term("sequence", "the number of the frame, so that none is missed"),
        Term("durable position", "how far the log was synced at this write"),
        Term("magic", "fixed bytes by which a frame is recognised", "RDB1"),
        Term("payload", "the content that follows the head"),
    ),
    "groups": (Term("uncommitted", "entries of the leader that no majority has stored yet"), Term("sharded", "the keys are divided among several groups")),
    "keys": (
        Term("revision", "a number that rises with each change of a key"),
        Term("watches", "subscriptions of clients to the changes of keys"),
        Term("lease", "a timer that deletes its keys when it expires"),
    ),
    "dlog": (
        Term("partition", "one ordered part of a distributed log"),
        Term("leader", "the partition's sequencer, which orders its records"),
        Term("epoch", "rises whenever a partition gets a new sequencer"),
        Term("seal", "to end an epoch, so that it takes no more records", r"\bsealed\b"),
        Term("record", "one item of a distributed log"),
        Term("offset", "the place of a record in its partition"),
        Term("pending", "records that are not released yet"),
        Term("available", "the operations that work with the reachable nodes"),
        Term("node set", "the nodes that may store the partition's records"),
        Term("copyset", "the nodes that store one record"),
        Term("░▓█", "how many records two nodes have in common", "[░▓█]"),
        Term("consumer group", "readers that share a log and remember their offsets"),
        Term("generation", "rises whenever the members of a group change"),
        Term("fenced", "Kafka's clients are no longer sent to this broker"),
        *(Term(*pair) for pair in DLOG_LEGEND),
    ),
    "sql": (Term("telemetry", "the log of the cluster's own metrics and events"),),
}
# fmt: on


def _state(word: str) -> Term:
    """Return the help's term for a node's state, such as "FROZEN".

    Most states count only in capitals or as a note beside a role, because their words are common
    elsewhere on the screen.
    """
    if word in ("FROZEN", "SILENT"):
        return Term(word, MEANINGS[word])
    note = word.lower()
    # In lower case, the word must follow a role or the corner of a box, or come before a colon.
    beside = rf"(?:follower|leader|CANDIDATE|[╰╭]) +{note}"
    return Term(f"({note})", MEANINGS[word], rf"{word}|{beside}|{note}(?=: )")


_COMMON: Final = (
    *_HEADER,
    *_RAFT,
    *(_state(word) for word in MEANINGS if word != "CANDIDATE"),
    *_DISK,
    *_SIGNS,
)
_TITLES: Final = re.compile(r"^(.*)\n(\W*node +(?:part +)?(?:region +)?role .*)$", re.MULTILINE)


def terms_on(page: Page, text: str, *, has_watched_disks: bool = False) -> list[Term]:
    """Return the terms that occur in the text of a screen, in reading order, for the help to explain.

    A page's own definition replaces the common one. A table's column with the same label is listed in addition.
    """
    found: dict[str, tuple[int, Term]] = {}
    for term in (*_COMMON, *_OF_PAGES.get(page, ())):
        if match := term.finder().search(text):
            found[term.label] = match.start(), term
    for offset, term in _columns_on(page, text, has_watched_disks=has_watched_disks):
        label = f"{term.label} (column)" if term.label in found else term.label
        found[label] = offset, term._replace(label=label)
    return [term for _, term in sorted(found.values())]


def _columns_on(page: Page, text: str, *, has_watched_disks: bool) -> Iterator[tuple[int, Term]]:
    """Yield the offset in `text` and the term of each column that the table of nodes shows.

    Only the table's two header lines are searched, because the same words mean other things elsewhere.
    """
    # `titles[1]` is the upper header line, and `titles[2]` the lower one.
    if (titles := _TITLES.search(text)) is None:
        return
    has_two_lines = page != "main" or " term " in titles[2]
    for column in COLUMNS:
        title = column.lines if has_two_lines and column.lines else column.title
        upper, _, lower = title.rpartition("\n")
        # Both columns have the title "MB/s", and the table has only one of them.
        is_hidden = column is (WAL_RATE if has_watched_disks else DISK_RATE)
        # The title must stand between spaces, and no number may follow it.
        pattern = rf"(?<!\S){re.escape(lower)}(?!\S| \d)"
        if (match := re.search(pattern, titles[2])) and upper in titles[1] and not is_hidden:
            title_pattern = "|".join(rf"{re.escape(line)}(?!\w)" for line in title.split("\n"))
            term = Term(title.replace("\n", " "), column.definition, title_pattern)
            yield titles.start(2) + match.start(), term


def all_terms() -> list[Term]:
    """Return the terms of all pages for the help's search, with each pair of label and meaning only once."""
    of_pages = (term for terms in _OF_PAGES.values() for term in terms)
    of_columns = (
        Term(column.title, column.definition, SHORT_TITLES.get(column, "")) for column in COLUMNS
    )
    return list({term[:2]: term for term in (*_COMMON, *of_columns, *of_pages)}.values())
