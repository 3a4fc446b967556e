"""The ring shows what frames and records say, also without colours."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.messages import HEARTBEATS, MessageRecord
from dashboard.presenter.pages.messages.page import Traffic
from dashboard.presenter.pages.ring.flights import are_fast, in_real_time, sampled, thinned
from dashboard.presenter.pages.ring.page import node_at, ring_page
from dashboard.presenter.pages.ring.sides import backdrop
from dashboard.presenter.screen import screen_text
from dashboard.presenter.text import cut, width_of
from dashboard.presenter.view import Size, View
from tests.dashboard.log_scenes import scene

VIEW, SMALL, LARGE = View(page="ring"), Size(80, 20), Size(120, 32)


def drawn(picture, size=SMALL, records=(), **options):
    return screen_text(ring_page(picture, VIEW, size, Traffic(records=records)), **options)


def message(at_ms, kind="Vote", fate="delivered", took_ms=0, **more):
    ended_us = None if fate in ("held", "under way") else (at_ms + took_ms) * 1000
    fields = {"sender": "n4", "receiver": "n3", "ended_us": ended_us, **more}
    return MessageRecord(sequence=at_ms, at_us=at_ms * 1000, kind=kind, fate=fate, **fields)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("size", [Size(80, 15), SMALL, LARGE])
@pytest.mark.parametrize("nodes", range(1, 10))
def test_each_node_has_its_role_and_term_where_a_click_finds_it(nodes, size):
    picture, cards = scene(nodes), {}
    lines, ring_width = drawn(picture, size).splitlines(), size.width * 19 // 40
    for columns in (range(ring_width), range(ring_width, size.width)):
        for y, line in enumerate(lines):
            for x in (x for x in columns if line[x : x + 1].isalnum()):
                node = node_at(picture.frame, VIEW, size, x, y)
                cards[node] = cards.get(node, "") + line[x]
    for node in range(1, nodes + 1):
        role = "LEADER" if node == 2 else "follower"
        assert re.search(f"^n{node}(?=.*t7)(?=.*{role})", cards[node].replace("term", "t"))
    assert "clients" in cards[None]
    assert "?" not in drawn(picture, size, ascii_only=True)


@pytest.mark.long(3)
@pytest.mark.parametrize("nodes", [2, 5, 8, 15, 25])
def test_no_size_is_exceeded(nodes):
    linked, walled = scene(nodes, "net deaf n1 --peer n2"), scene(nodes, "net deaf n1")
    for size in (Size(w, h) for w in (8, 15, 16, 27, 40, 61, 100, 301) for h in range(1, 40, 2)):
        picture = walled if size.height % 6 == 1 and size.height < 20 else linked
        rows = ring_page(picture, VIEW, size, Traffic())
        assert len(rows) <= size.height
        assert all(width_of(row) <= size.width for row in rows)


@pytest.mark.parametrize("size", [Size(80, 15), SMALL, LARGE])
@pytest.mark.parametrize(("fault", "cuts"), [("net bridge n3", 4), ("net ring n1,n2,n3,n4,n5", 5)])
def test_a_cut_link_that_divides_nothing_has_a_cross(fault, cuts, size):
    drawing, found, _ = drawn(scene(5, fault), size).partition("╳ cut link")
    assert found
    assert (drawing.count("╳"), drawing.count("MAJORITY")) == (cuts, 0)


def regions(picture, size):
    """Fill the ring in ASCII from each node, as far as the wall allows. Return the nodes that meet."""
    lines = drawn(picture, size, ascii_only=True).splitlines()[: size.height - 4]
    rows = ring_page(picture, VIEW, size, Traffic())
    cells = {
        (x, y)
        for y, line in enumerate(lines)
        for x, style in enumerate(style for text, style in rows[y] for _ in text)
        if x < size.width * 19 // 40
        and not (style.endswith("wall") and line[x] in "#=.")
        and style != "replay"  # the clients stand on the wall
    }
    found = []
    while cells:
        todo, nodes = [cells.pop()], set()
        for x, y in todo:
            nodes.add(node_at(picture.frame, VIEW, size, x, y))
            more = cells & {(x - 1, y), (x + 1, y), (x, y - 1), (x, y + 1)}
            cells -= more
            todo += more
        found.append(sorted(nodes - {None}))
    return sorted(filter(None, found))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("nodes", "fault", "sides"),
    [
        (3, "net isolate n1", [[1], [2, 3]]),
        (4, "net partition n1,n3", [[1, 3], [2, 4]]),
        (5, "net partition n1,n5", [[1, 5], [2, 3, 4]]),
        (5, "net partition n1,n3 n4", [[1, 3], [2, 5], [4]]),
        (5, "net deaf n1", [[1], [2, 3, 4, 5]]),
        (7, "net partition n2,n4,n6", [[1, 3, 5, 7], [2, 4, 6]]),
    ],
)
def test_a_wall_encloses_each_side_also_in_ascii(nodes, fault, sides):
    picture = scene(nodes, fault)
    assert regions(picture, SMALL) == sides
    text = drawn(picture)
    assert "cut: " + " │ ".join(" ".join(f"n{n}" for n in side) for side in sides) in text
    assert ("░" in text) == ("deaf" in fault)
    minorities = sum(2 * len(side) <= nodes for side in sides)
    assert (text.count("MAJORITY"), text.count("NO MAJORITY")) == (len(sides), minorities)


@pytest.mark.parametrize("fate", ["under way", "dropped"])
def test_a_message_stops_on_its_own_side_of_the_wall(fate):
    picture = scene(5, "net partition n1,n2")
    picture = replace(picture, frame=replace(picture.frame, knobs=Knobs(slow=True)))
    for sender, receiver, ground in (("n3", "n1", "majority"), ("n2", "n4", "minority")):
        record = message(picture.now_ms - 480, fate=fate, sender=sender, receiver=receiver)
        rows = ring_page(picture, VIEW, LARGE, Traffic(records=[record]))
        ((x, y),) = (
            (width_of(row[:at]), y)
            for y, row in enumerate(rows[:-8])
            for at, (text, _) in enumerate(row)
            if "vote?" in text or text == "×"
        )
        below = cut(ring_page(picture, VIEW, LARGE, Traffic())[y], x, x + 1)
        assert below[0][1].split()[0] == ground


def test_a_side_counts_only_the_nodes_that_run():
    text = drawn(scene(5, "net partition n1,n2", "frozen"), LARGE)
    assert text.count("NO MAJORITY: 2 of 5") == 2


def test_the_wall_is_computed_once_for_all_frames():
    backdrop.cache_clear()
    for name in ("healthy", "partition", "healthy"):
        drawn(scene(5, "net partition n4,n5", name))
    assert backdrop.cache_info().misses == 1


@pytest.mark.parametrize(("verb", "arrow"), [("deaf", "►"), ("mute", "◄")])
def test_a_one_way_link_points_where_messages_pass(verb, arrow):
    drawing = drawn(scene(5, f"net {verb} n4 --peer n3")).partition("► one way")[0]
    assert set(drawing) & set("►◄╳") == {arrow}, "n4 is left of n3"


def test_a_message_moves_by_its_times_and_a_dropped_one_stops_half_way():
    def shares(*records):
        return [[f.share for f in in_real_time(records, ms * 1000)] for ms in (900, 1400, 2100)]

    assert shares(message(1000, took_ms=1000)) == [[], [0.4], []]
    assert shares(message(0, took_ms=800), message(1000, fate="under way")) == [[], [0.5], [0.9]]
    assert shares(message(1000, fate="dropped")) == [[], [0.5], []]
    assert shares(message(0, fate="held"), message(1, fate="held")) == [[0.25]] * 3


def test_a_sample_prefers_a_vote_to_heartbeats_and_forgets_it_after_a_second():
    records = [message(500), *(message(ms, "Heartbeat", family=HEARTBEATS) for ms in (900, 1900))]
    kinds = [[f.record.kind for f in sampled(records, ms * 1000)] for ms in (1100, 2100, 3100)]
    assert kinds == [["Vote"], ["Heartbeat"], []]


def test_a_sample_of_a_program_shows_its_rarest_request_and_then_a_reply():
    names = "vote_request", "append_request", "append_request", "append_reply"
    records = [message(900 + at, name, family=name) for at, name in enumerate(names)]
    kinds = [[f.record.kind for f in sampled(records, ms * 1000)] for ms in (1100, 1600)]
    assert kinds == [["vote_request"], ["append_reply"]]


def test_of_a_crowd_of_votes_between_two_nodes_the_newest_stays():
    records = [message(at, took_ms=500) for at in range(20)]
    flights = in_real_time(records, 100_000)
    assert [flight.record for flight in thinned(flights)] == records[-1:]
    assert thinned(flights[:5]) == flights[:5]
    assert (are_fast(records), are_fast([message(0, took_ms=10)])) == (False, True)


def test_only_recorded_messages_are_drawn_and_none_passes_a_cut():
    picture = scene()
    vote = [message(picture.now_ms - 10)]
    assert "no messages recorded" in drawn(picture)
    assert "vote?→" in drawn(picture, records=vote)
    assert "vote?" not in drawn(scene(5, "net isolate n4"), records=vote)


def test_the_ring_delivers_the_oldest_held_message(rig):
    rig.source.records = [message(rig.now_ms + n, fate="held", id=f"n4.{n}") for n in (1, 2)]
    rig.press(*"Rgg")
    assert rig.runner.did == [("net-deliver", "n4 --id 1"), ("net-deliver", "n4 --id 2")]


def test_a_slow_cluster_is_not_called_fast_because_its_last_messages_were():
    """Those before the key `<` arrived at once, and so do held ones when they are delivered."""
    picture = scene()
    picture = replace(picture, frame=replace(picture.frame, knobs=Knobs(slow=True)))
    assert "slow motion" in drawn(picture, LARGE, [message(1), message(2)])
