"""The page of keys on real nodes, and the commands that empty pages suggest."""

import re
from contextlib import closing

import pytest

from cluster.client.store import Store
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from dashboard.cli.main import main
from dashboard.presenter.history import History
from dashboard.presenter.pages.dlog.page import dlog_page
from dashboard.presenter.pages.groups import group_page
from dashboard.presenter.pages.links import link_page
from dashboard.presenter.pages.map import ListedKey, map_page
from dashboard.presenter.pages.sql import sql_page
from dashboard.presenter.text import plain
from dashboard.presenter.view import FIRST_QUERY, Picture, Size, View
from dashboard.sources.map_keys import KEYS_MAX, SHOWN_BYTES_MAX, MapKeys
from dashboard.sources.queries import Queries
from node.kv.model import Grant, Put

pytestmark = pytest.mark.process
WAIT_S = 60


@pytest.mark.parametrize(
    "groups",
    [pytest.param(1, marks=pytest.mark.long(3)), pytest.param(4, marks=pytest.mark.long(30))],
)
def test_a_node_lists_its_first_keys_without_a_quorum(home, groups):
    spec = ClusterSpec("keys", home / "data", nodes=2, groups=groups)
    with LocalCluster.launch(spec) as cluster, closing(MapKeys(spec.data_dir)) as keys:

        def listing(prefix):
            def is_read(_):
                found = keys.listing(1, prefix)
                return (found.node, found.prefix, found.problem) == (1, prefix, "")

            cluster.wait_for(is_read, WAIT_S)
            return keys.listing(1, prefix)

        cluster.wait_ready(WAIT_S)
        names, lease = [b"k%03d" % n for n in range(KEYS_MAX + 1)], 0
        with cluster.client() as client:
            client.put_many([(name, b"v") for name in names], WAIT_S)
            if groups == 1:
                lease = Store(client, WAIT_S).do(Grant(600)).lease
                Store(client, WAIT_S).do(Put(b"z", bytes(999), lease=lease))
            else:
                client.put(b"z", bytes(999), WAIT_S)
            revision = client.get(b"z", WAIT_S).item.mod_revision
        cluster.wait_for(lambda frame: frame.node(1).snapshot.map.keys == len(names) + 1, WAIT_S)
        cluster.node.kill("n2")
        assert [one.key for one in listing("").keys] == names[:KEYS_MAX]
        assert listing("").has_more
        assert listing("z").keys == (ListedKey(b"z", bytes(SHOWN_BYTES_MAX), 999, revision, lease),)
        assert not listing("z").has_more


def await_page(name, page, wanted):
    """Return the text of a page as soon as it matches."""
    texts = []
    with (
        LocalCluster.attach(name) as cluster,
        closing(MapKeys(cluster.spec.data_dir)) as keys,
        closing(Queries(cluster.spec.data_dir)) as queries,
    ):

        def matches(frame):
            shown = Picture(frame, History()), View(), Size(80, 20)
            if page is sql_page:
                rows = page(*shown[1:], queries.answer(FIRST_QUERY))
            else:
                rows = page(*shown, keys.listing(1)) if page is map_page else page(*shown)
            texts.append("\n".join(map(plain, rows)))
            return bool(re.search(wanted, texts[-1]))

        cluster.wait_for(matches, WAIT_S)
    return texts[-1]


@pytest.mark.long(30)
@pytest.mark.parametrize(
    ("page", "wanted"),
    [
        (map_page, r"colour +1 +– +4 B +blue"),
        (link_page, "How n1 hears n2"),
        (group_page, "0 to 7 of 8"),
        (dlog_page, r"orders/0[\s\S]*kitchen"),
        (sql_page, "3 rows"),
    ],
)
def test_the_commands_on_an_empty_page_fill_it(home, page, wanted):
    if page is sql_page:
        pytest.importorskip("datafusion")
    name = "empty"
    with LocalCluster.launch(ClusterSpec(name, home / "data", nodes=1)) as cluster:
        cluster.wait_ready(WAIT_S)
        commands = re.findall(r"  raftdeck ([^│]*)", await_page(name, page, "  raftdeck "))
        if commands[-1].startswith("dash "):
            name = commands.pop().split()[1]
        try:
            assert [main(command.split()) for command in commands] == [0] * len(commands)
            await_page(name, page, wanted)
        finally:
            main(["down", "-c", name])
