"""Says who voted for whom, who refused whom and why, and whose log was repaired. Pure.

It reads Raft's `MessageRecord`s, for the events, `raftdeck leader why` and the report of a run. An *answer* is a
voter's reply to a request for a vote or pre-vote, or its note that it has ignored the request. A *refusal* is an answer
that grants nothing. A *repair* (a record of kind "discard") is a follower's removal of entries that conflict with the
leader's log.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from cluster.emulator.status.messages import MessageRecord
from cluster.emulator.status.raft_messages import discards
from node.raft.trace import OTHER_LAST_TERM

GROUPS_WATCHED: Final = 16
"""With more groups, their elections and repairs would push all other events out of the event log."""
REFUSALS_MAX: Final = 12
"""Events for refusals between two elections: enough for one candidate among 11 nodes."""
PRE_VOTES_MIN: Final = 3
"""A voter's refusal of a pre-vote is an event when it has repeated it this often. Most elections have a few."""
QUIET_US: Final = 30_000_000
"""After this time without a refusal, the same refusal is an event again."""
PRELUDE_US: Final = 1_000_000
"""Campaigns this long before the winning one count as part of an election."""
_ANSWERS: Final = frozenset({"PreVoteReply", "VoteReply", "ignore"})


@dataclass(frozen=True, slots=True)
class Notice:
    """The parts of an `Event` that a record determines."""

    kind: str
    node: int
    text: str
    effect: str
    group: int | None


class EventFilter:
    """Turns records into few events, however long a node campaigns and however many groups there are."""

    def __init__(self, groups: int) -> None:
        self._groups = groups
        self._reported: set[tuple[str, str, str]] = set()
        """Voter, candidate and reason (without its numbers) of the refusals since the last election."""
        self._pre_votes = Counter[tuple[str, str, str]]()
        """How often each refusal of a pre-vote came in that time."""
        self._refused_us = 0
        """The time of the latest refusal."""
        self._unlisted_us: dict[str, int] = {}
        """When each node last repaired a group with a number from `GROUPS_WATCHED` on."""

    def take(self, record: MessageRecord) -> Notice | None:
        """Return the event for a new record, if it deserves one. Only group 0 has events for refusals."""
        if record.kind == "discard":
            return self._repair(record)
        if record.group or record.duplicate:
            return None
        if record.kind == "elected":
            self._forget_refusals()
        return self._refusal(record) if _is_answer(record) and not _grants(record) else None

    def _forget_refusals(self) -> None:
        """Start counting refusals again, so that a repeated one makes a new event."""
        self._reported.clear()
        self._pre_votes.clear()

    def _refusal(self, record: MessageRecord) -> Notice | None:
        """Return the event for a refused vote or pre-vote; None if the event would add nothing.

        A refusal is reported once per election, and a refused pre-vote only after it has repeated.
        Beyond `REFUSALS_MAX`, one last event says that there are more.
        """
        if record.at_us - self._refused_us > QUIET_US:
            self._forget_refusals()
        self._refused_us = record.at_us
        # Ignore the terms and indexes in the reason, so that the same refusal in a later campaign has the same key.
        key = record.sender, _candidate(record), re.sub(r"\d+", "", record.reason)
        if record.kind == "PreVoteReply":
            self._pre_votes[key] += 1
            # A log that ends in another term shows that the candidate has missed a leader. Report that at once.
            has_missed_leader = record.reason.startswith(OTHER_LAST_TERM)
            if self._pre_votes[key] < PRE_VOTES_MIN and not has_missed_leader:
                return None
            # Drop the voter from the key: further voters with the same reason explain nothing more.
            key = "", *key[1:]
        if key in self._reported or len(self._reported) > REFUSALS_MAX:
            return None
        self._reported.add(key)
        if len(self._reported) > REFUSALS_MAX:
            return _notice("refused", record, "more votes are refused", "see raftdeck messages")
        where = " in group 0" if self._groups > 1 else ""
        return _notice("refused", record, _answer_text(record) + where, record.reason)

    def _repair(self, record: MessageRecord) -> Notice | None:
        """Return the event for a follower that discards conflicting entries.

        Groups from `GROUPS_WATCHED` on share one event per node, until its repairs pause for
        `QUIET_US`.
        """
        if (record.group or 0) < GROUPS_WATCHED:
            where = f" in group {record.group}" if self._groups > 1 or record.group else ""
            effect = f"its log differs from the leader's at index {record.fields['first']:,}"
            return _notice("repaired", record, _repair_text(record) + where, effect)
        previous_repair_us = self._unlisted_us.get(record.sender)
        self._unlisted_us[record.sender] = record.at_us
        if previous_repair_us is not None and record.at_us - previous_repair_us <= QUIET_US:
            return None
        text = f"{record.sender} discards entries in groups above {GROUPS_WATCHED - 1}"
        return _notice("repaired", record, text, "see raftdeck messages")


def _notice(kind: str, record: MessageRecord, text: str, effect: str) -> Notice:
    """Return a notice about the node and the group that a record comes from."""
    return Notice(kind, int(record.sender.removeprefix("n")), text, effect, record.group)


def began_us(records: Iterable[MessageRecord], candidate: str, end_us: int) -> int:
    """Return the start time of the election in which `candidate` campaigned until `end_us`. `records` are of one group.

    The candidate's last campaign began with its last timeout. To include rival campaigns, the result is earlier than
    that by `PRELUDE_US`, or on a slow network by the duration of that campaign (at most `QUIET_US`).
    """
    timeouts = (
        record.at_us
        for record in records
        if (record.kind, record.sender) == ("timeout", candidate) and record.at_us <= end_us
    )
    last_timeout_us = max(timeouts, default=end_us)
    campaign_us = min(end_us - last_timeout_us, QUIET_US)
    return end_us - campaign_us - max(PRELUDE_US, campaign_us)


def ballots(records: Sequence[MessageRecord], group: int, term: int | None) -> list[str]:
    """Return lines about the votes that elected the leader of `term`, and about the repairs of logs that followed.

    The result is empty if no such election is recorded. If `term` is None, describe the campaigns since the last
    election. `records` are in the order of time. A repeated answer has one line, with its count.
    """
    of_group = [record for record in records if record.group == group and not record.duplicate]
    wins = [record for record in of_group if record.kind == "elected"]
    win = None
    if term is not None:
        wins = [record for record in wins if record.fields["term"] <= term]
        if not wins or wins[-1].fields["term"] != term:
            return []
        win = wins.pop()
    if wins:  # leave out everything that belongs to earlier elections
        previous_win = wins[-1]
        of_group = [
            record
            for record in of_group
            if record.at_us > previous_win.at_us and not _is_late_answer(record, previous_win)
        ]
    # Granted pre-votes decide nothing.
    answers = [
        record
        for record in of_group
        if _is_answer(record) and (record.kind == "VoteReply" or not _grants(record))
    ]
    since_us = 0
    repairs = []
    if win is not None:
        since_us = began_us(of_group, win.sender, win.at_us)
        repairs = [
            record for record in of_group if record.kind == "discard" and record.at_us >= win.at_us
        ]
    elif answers:
        since_us = began_us(of_group, _candidate(answers[-1]), answers[-1].at_us)
    lines = _answer_lines(answer for answer in answers if answer.at_us >= since_us)
    return [*lines, *map(_repair_text, repairs)]


def _is_late_answer(record: MessageRecord, elected: MessageRecord) -> bool:
    """Tell whether a record is a late answer to the campaign that was won with the record `elected`."""
    is_answer = _is_answer(record) and _candidate(record) == elected.sender
    # A pre-vote does not raise the term, so only the time tells its reply from one to a later campaign.
    is_prompt = record.kind == "VoteReply" or record.at_us < elected.at_us + PRELUDE_US
    return is_answer and is_prompt and record.fields["term"] <= elected.fields["term"]


def _answer_lines(answers: Iterable[MessageRecord]) -> Iterator[str]:
    """Yield one line for each distinct answer of a voter to a candidate, with how often it came.

    If the newest such answer was dropped, lost or held, the line says so, unless another one arrived in that term.
    """
    newest: dict[tuple[str, str, str, bool], MessageRecord] = {}
    counts = Counter[tuple[str, str, str, bool]]()
    arrived = set()
    for record in answers:
        key = record.sender, _candidate(record), record.kind, _grants(record)
        newest[key] = record
        counts[key] += 1
        if record.fate == "delivered":
            arrived.add((key, record.fields["term"]))
    for key, record in sorted(newest.items(), key=lambda item: item[1].at_us):
        reason = f": {record.reason}" if record.reason and not _grants(record) else ""
        times = f" (the last of {counts[key]:,})" if counts[key] > 1 else ""
        is_undelivered = record.failed or record.fate == "held"
        has_arrived = (key, record.fields["term"]) in arrived
        fate = f" [{record.fate_text}]" if is_undelivered and not has_arrived else ""
        yield _answer_text(record) + reason + times + fate


def _is_answer(record: MessageRecord) -> bool:
    return record.kind in _ANSWERS


def _grants(record: MessageRecord) -> bool:
    return bool(record.accepted)


def _candidate(record: MessageRecord) -> str:
    """Return the candidate that an answer is for. An ignored request has no reply, so a field names it."""
    return record.receiver or f"n{record.fields['candidate']}"


def _answer_text(record: MessageRecord) -> str:
    """Say how a voter has answered a candidate: "n1 votes for n2 in term 3"."""
    voter = record.sender
    candidate = _candidate(record)
    if record.kind == "PreVoteReply":  # a refusal has the voter's term, not that of the campaign
        return f"{voter} refuses {candidate} a pre-vote"
    if _grants(record):
        return f"{voter} votes for {candidate} in term {record.fields['term']}"
    return f"{voter} refuses {candidate} a vote in term {record.fields['term']}"


def _repair_text(record: MessageRecord) -> str:
    return f"{record.sender} {discards(record.fields)}"
