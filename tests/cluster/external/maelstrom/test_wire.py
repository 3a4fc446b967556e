"""The reader of a guest's lines, with whole and with broken input."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.external.maelstrom.wire import (
    LineReader,
    MistakeError,
    decode_line,
    guest_name,
    guest_numbers,
)
from node.tracing.messages import GuestMessage, fields_of, kind_of

VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=8),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3)
    ),
    max_leaves=5,
)
BODIES = st.dictionaries(st.sampled_from(["type", "msg_id", "in_reply_to", "id"]), VALUES)
LINES = BODIES.map(lambda body: json.dumps({"src": "n1", "dest": "c1", "body": body}).encode())


@st.composite
def broken_lines(draw):
    line = draw(LINES)
    start = draw(st.integers(0, len(line)))
    return line[:start] + draw(st.binary(max_size=4)) + line[start + draw(st.integers(0, 9)) :]


@pytest.mark.long(10, core=True)
@given(
    st.lists(LINES | broken_lines() | st.binary(), max_size=5),
    st.integers(1, 90),
    st.integers(40, 200),
)
def test_any_bytes_in_any_chunks_give_the_same_messages_or_a_mistake(lines, size, limit):
    stream, reader, found = b"\n".join(lines), LineReader(limit), []
    for start in range(0, len(stream), size):
        found += reader.feed(stream[start : start + size])
        assert len(reader.rest) <= limit
    pieces = stream.split(b"\n")
    too_long = [place for place, piece in enumerate(pieces) if len(piece) > limit]
    assert reader.is_overrun == bool(too_long)
    assert found == [piece for piece in pieces[: min(too_long, default=-1)] if piece.strip()]
    for line in found:
        outcome = outcome_of(line)
        if isinstance(outcome, MistakeError):
            assert str(outcome).isprintable()
        else:
            assert json.loads(outcome.line())["body"] == json.loads(line)["body"]


def outcome_of(line):
    try:
        return decode_line(line)[0]
    except MistakeError as mistake:
        return mistake


@pytest.mark.parametrize(
    ("line", "kind", "words"),
    [
        (b"got a vote", "output", "debug output to stderr"),
        (b"{'src': 'n1'}", "json", "JSON library"),
        (b"{", "json", "one line"),
        (b'{"src":"n1","dest":"c1","body":{"a":"\xff"}}', "json", "not valid JSON"),
        (b'{"src":"n1","body":{}}', "envelope", "`dest`"),
        (b'{"src":"n1","dest":"c1","body":{},"\\u001b":1}', "envelope", "belong in the body"),
        (b'{"src":"n1","dest":"c1","body":[]}', "envelope", "the object body"),
        (
            b'{"src":"n1","dest":"c1","body":{"a":%s}}' % (b"[" * 300 + b"]" * 300),
            "envelope",
            "nested",
        ),
    ],
    ids=range(8),
)
def test_a_wrong_line_is_explained(line, kind, words):
    mistake = outcome_of(line)
    assert (mistake.kind, words in str(mistake), str(mistake).isprintable()) == (kind, True, True)


def test_brackets_in_strings_and_long_lists_are_not_nesting():
    body = {"text": '\\"' + "[" * 300, "rows": [[1]] * 300}
    line = json.dumps({"src": "n1", "dest": "c1", "body": body}).encode()
    assert json.loads(bytes(outcome_of(line).body)) == body


def test_the_last_node_is_the_programs_n0_and_all_other_names_are_equal():
    assert list(guest_numbers(3).items()) == [("n0", 3), ("n1", 1), ("n2", 2)]
    assert [guest_name(node, 3) for node in (1, 2, 3)] == ["n1", "n2", "n0"]


def test_the_ring_notes_type_and_body_of_a_message():
    line = b'{"src":"c1","dest":"n2","body":{"type":"read","id":5},"id":33}'
    message = GuestMessage(0, 1, 2, 0, (line,), "read")
    assert kind_of(message) == "read"
    assert fields_of(message) == {"src": "c1", "json": '{"type":"read","id":5}', "id": 33}
