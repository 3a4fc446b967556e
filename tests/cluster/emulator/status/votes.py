"""Messages of an election."""

from cluster.emulator.status.messages import MessageRecord


def record(at_s, kind, sender, receiver="", *, reason="", group=0, fate="", **fields):
    return MessageRecord(
        sequence=round(at_s * 1e6), at_us=round(at_s * 1e6), kind=kind, sender=sender,
        receiver=receiver, reason=reason, group=group, fate=fate, fields=fields,
    )  # fmt: skip


def vote(at_s, voter, candidate, term, **values):
    return record(at_s, "VoteReply", voter, candidate, term=term, granted=True, **values)
