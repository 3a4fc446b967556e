"""Replies as a node would send them, for tests that play the node."""

from node.wire.client import encode_write_replies


def encode_write_reply(origin, outcomes):
    answer = (b"", origin.request_id, outcomes)
    ((_, parts),) = encode_write_replies(origin.group, origin.leader, origin.term, [answer])
    return parts
