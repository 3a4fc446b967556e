"""The dashboard and `status` for the nodes of a user's program, with and without status messages."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.faults.guests import refusal
from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.guests import describe
from cluster.emulator.status.messages import MessageRecord, filtered, fold
from cluster.emulator.status.tables import headline
from dashboard.presenter.chrome.fault_menu import menu_rows
from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.view import PAGES, Size
from dashboard.screen.keymap import KEYS
from dashboard.screen.palette import entries_for
from node.status.metrics import WalSnapshot
from tests.dashboard.presenter.page_data import BESIDE
from tests.dashboard.rig import Rig
from tests.dashboard.scenes import START_MS, frame_of, parts_of, picture_of, view_of

SIZES = Size(80, 24), Size(120, 36)
HOLD = FaultTruth(1, "net-hold", (1, 2, 3), "net hold all", START_MS, None, None, 0, "")


def guests(*, with_status, nodes=25, ms=0):
    """Without a status, the program has not used the service wal either."""
    parts = parts_of("healthy", nodes, ms)
    if not with_status:
        bare = {"groups": (), "links": (), "wal": WalSnapshot()}
        parts = [replace(part, snapshot=replace(part.snapshot, **bare)) for part in parts]
    return replace(frame_of(ms, parts), guests=True)


@pytest.fixture
def guest_rig(monkeypatch):
    def make(*, with_status=True, faults=(), **options):
        frames = [guests(with_status=with_status, nodes=3, ms=ms) for ms in (0, 1000, 2000)]
        frames = [replace(frame, faults=faults) for frame in frames]
        monkeypatch.setattr("tests.dashboard.rig.frames_of", lambda *_, **__: frames)
        return Rig(**options)

    return make


def shown(rig, size=SIZES[1]):
    controller = rig.controller
    return screen_text(compose(controller.picture, controller.view, size, controller.page_inputs))


def record(number, kind, body, receiver="", *, other=None, **values):
    fields = {"json": body} | ({"to": other} if other else {})
    family, summary = describe(kind, fields)
    return MessageRecord(
        sequence=number, at_us=(START_MS + 100 * number) * 1000, kind=kind, sender="n1",
        receiver=receiver, summary=summary, fields=fields, family=family, id=f"n1.{number}", **values,
    )  # fmt: skip


def screen(frame, size, **changes):
    view = view_of("healthy", **changes)
    return screen_text(compose(picture_of([frame]), view, size, BESIDE))


@pytest.mark.parametrize("page", PAGES)
def test_a_program_without_status_messages_lacks_neither_leader_nor_quorum(page):
    frame = guests(with_status=False)
    for size in (Size(80, 24), Size(160, 50)):
        text = screen(frame, size, page=page)
        assert "no status messages" in text
        assert [word for word in ("NO LEADER", "no group") if word in text] == []
        assert "quorum" not in text.splitlines()[0]
    assert headline(frame).endswith("25 of 25 nodes up, no status messages")


def test_status_messages_fill_the_header_and_the_last_node_can_be_selected():
    text = screen(guests(with_status=True), Size(80, 24), selected=25)
    assert "n2 term 7" in text
    assert 0 < text.index("▸ n0  ○ follower") < text.index(" n1  ○ follower")


@pytest.mark.parametrize("with_status", [True, False])
@pytest.mark.long(1)
def test_every_page_calls_the_last_node_n0(with_status):
    frame = guests(with_status=with_status, nodes=2)  # the last node leads
    views = [{"page": page} for page in ("main", "node", "link", "wal", "messages")]
    views += [
        {"page": "ring", "large": True},
        *({"page": "overview", "tab": tab} for tab in range(3)),
    ]
    for changes in views:
        text = screen(frame, Size(160, 50), selected=2, peer=1, **changes)
        assert "n0" in text
        text = text.replace("n2: elected in term 7", "")  # the program wrote this to its log
        assert re.findall(r".*(?<!/)\bn2\b.*", text) == []


def test_the_fault_menu_and_its_verb_call_the_last_node_n0(guest_rig):
    rig = guest_rig()
    rig.controller.select(3)
    rig.press("x")
    assert rig.controller.faults.menu.target.startswith("n0 ")
    rig.press("k")
    assert rig.runner.did == [("kill", "n0")]


@pytest.mark.parametrize("with_status", [True, False])
def test_no_page_shows_what_only_our_own_node_reports(with_status):
    frame = guests(with_status=with_status, nodes=3)
    own = ("timer", "quiescent", "loop lag", "in force", "PreVote", "rtt", "round trip", "term's")
    lacking = () if with_status else ("no report", "appl", "0 in use", "histogram", "index")
    views = [{"page": page} for page in ("main", "node", "link", "wal", "messages")]
    views += [
        {"page": "ring", "large": True},
        *({"page": "overview", "tab": tab} for tab in range(3)),
    ]
    for size in SIZES:
        for changes in views:
            text = screen(frame, size, **changes).partition(" ├")[0].replace("─ Commit index", "")
            assert [word for word in (*own, *lacking) if word in text] == [], changes


@pytest.mark.parametrize("size", SIZES)
def test_the_table_shows_the_status_and_the_work_of_the_service_wal(size):
    lines = screen(guests(with_status=True, nodes=3), size).splitlines()
    titles = next(line for line in lines if "entries/fsync" in line)
    leader = next(line for line in lines if "LEADER" in line)
    assert any("term 7" in line for line in lines[1:])
    wanted = {"commit": "150,000", "MB/s": "9.6", "entries/fsync": "85.0"}
    for title, value in wanted.items():
        assert leader[: titles.index(title) + len(title)].split()[-1] == value


@pytest.mark.parametrize(
    "command",
    ["time out", "write", "load", "keys", "dlog", "sql", "groups", "previous group", "next group"],
)
def test_a_key_that_cannot_work_is_not_offered_and_says_why(guest_rig, command):
    rig, key = guest_rig(), next(key for key in KEYS if key.command == command and key.keys)
    if key.when == "act":
        rig.press("M")
    controller, page = rig.controller, rig.controller.view.page
    assert not controller.offered([key])
    assert command not in [entry.name for entry in entries_for(controller, "")]
    rig.press(key.names[0])
    assert "program" in controller.view.notice
    assert (controller.view.page, controller.dialog, rig.runner.did) == (page, None, [])


def test_the_menus_offer_only_the_verbs_that_work(guest_rig):
    rig = guest_rig()
    usable = [action for action in ACTIONS if not refusal(action.name)]
    keyed = {action.name for action in usable if action.key}
    rig.press("x")
    faults = rig.controller.faults
    assert {one.name for one in faults.menu.choices} == {one.name for one in faults.keyed} == keyed
    rig.press("m")
    assert (rig.controller.dialog, rig.controller.view.notice[:7]) == (None, "remove:")
    rig.press(":")
    entries = {entry.name: entry.help for entry in entries_for(rig.controller, "")}
    assert {name[:-3] for name in entries if name.endswith(" n2")} == {
        one.name for one in usable
    } - {"clock-heal", "client-heal"}, "a program has no such faults to heal"
    assert "timers keep running" in entries["net-hold n2"]
    rig.press(*"clock jump", "enter")
    assert (rig.controller.view.notice, rig.runner.did) == (
        f"clock-jump: {refusal('clock-jump')}",
        [],
    )


@pytest.mark.parametrize("uses_wal", [True, False])
def test_the_menu_offers_faults_of_the_disk_only_for_a_node_with_a_log(guest_rig, uses_wal):
    rig = guest_rig(with_status=uses_wal)
    rig.press("x")
    text = ""
    for _ in range(5):
        text += screen_text(menu_rows(rig.controller.faults.menu, Size(120, 25)))
        rig.press(" ")
    assert ("has not used the service wal" in text) != uses_wal
    rig.press("s")
    assert bool(rig.runner.did) == uses_wal


def test_a_hold_does_not_claim_to_stop_timers(guest_rig):
    rig = guest_rig(faults=(HOLD,))
    rig.press("M", "g")
    assert "HOLD: timers run" in shown(rig)
    assert rig.controller.view.notice == "no held message is shown"
    rig.press("?")
    assert "and timers" not in shown(rig, Size(200, 60))


@pytest.mark.parametrize(
    ("body", "summary"),
    [
        ('{"type": "vote", "term": 3, "log": [{"a": 1}]}', "{term: 3, log: [{a: 1}]}"),
        ('{"term":3,"type":"vote"}', "{term: 3}"),
        ('{"type":"vote"}', ""),
        ('{"was":{"type":"vote"},"type":"vote"}', '{was: {type: "vote"}}'),
        (r'{"type":"vote","text":"{ a,\"b\": 1"}', r'{text: "{ a,\"b\": 1"}'),
        ('{"type":"vote",\t"text":"cut…', '{text: "cut…'),
    ],
)
def test_a_summary_is_the_body_without_its_type(body, summary):
    assert describe("vote", {"json": body}) == ("vote", summary)


def test_clients_and_services_are_filtered_as_a_whole(guest_rig):
    rig = guest_rig()
    others = enumerate(("c1", "wal", "lin-kv"), 1)
    records = [record(n, "read", '{"type":"read","key":1}', other=other) for n, other in others]
    rig.source.records = [*records, record(4, "read_ok", '{"type":"read_ok"}', "n2")]
    assert filtered(rig.source.records, kinds=["read"]) == rig.source.records
    rig.press("M", "/", *"-clients -wal", "enter")
    assert [line.records[0].text for line in rig.controller.traffic.lines] == [
        "n1 sends to lin-kv: read {key: 1}",
        "n1 → n2 read_ok",
    ]


def test_nothing_is_folded_across_a_change_of_role():
    records = [record(n, "beat", "{}", "n2") for n in range(9)]
    records[4] = record(4, "status", '{"type":"status","role":"leader"}', other="raftdeck")
    beats = "n1 n2: 4 beat in 0.3 s"
    assert [row.text for row in fold(records)] == [beats, 'n1 reports {role: "leader"}', beats]


def test_the_page_of_a_node_does_not_call_inferred_roles_a_status():
    frame = guests(with_status=True)
    nodes = [replace(x, snapshot=replace(x.snapshot, is_inferred=True)) for x in frame.nodes]
    text = screen(replace(frame, nodes=tuple(nodes)), Size(80, 24), page="node")
    assert "Inferred from messages" in text
    assert [x for x in ("The program's status", "applied index") if x in text] == []
