"""Texts for a person are bounded; a cut never makes another text of them."""

import pytest

from node.console import shortened
from node.limits import REPLY_TEXT_BYTES_MAX
from node.raft.types import GroupId, NodeId, Term
from node.wire.client import Refusal, ReplyOrigin, Status, decode_reply, encode_refusal


def test_a_text_within_its_bound_stays_as_it_is():
    assert shortened("remove /tmp/é/log-ends/n2", 26) == "remove /tmp/é/log-ends/n2"


@pytest.mark.parametrize("bytes_max", range(12, 25))
def test_no_path_is_cut_in_the_middle(bytes_max):
    cut = shortened("remove /tmp/é/log-ends/n2", bytes_max)
    assert cut == "remove …"


def test_a_single_long_word_shows_that_it_was_cut():
    assert shortened("é" * 100, 11) == "ééé…"


def test_a_refusal_is_cut_after_a_word():
    text = "x" * (REPLY_TEXT_BYTES_MAX - 20) + " remove /home/anna/clusters/deck"
    reply = decode_reply(
        encode_refusal(ReplyOrigin(1, GroupId(0), NodeId(1), Term(1)), Status.BUSY, text)
    )
    assert isinstance(reply, Refusal)
    assert reply.text.endswith("x remove …")
