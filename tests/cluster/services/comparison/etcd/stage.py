"""What the episodes with faults share: a cluster with data and users, and the requests that probe a member."""

import functools
from concurrent.futures import ThreadPoolExecutor

from tests.cluster.services.comparison.etcd.client import connected, without
from tests.cluster.services.comparison.etcd.gateway import fetch
from tests.support.waiting import until

REVISIONS = {"header", "create_revision", "mod_revision", "version", "authRevision"}
"""Left out, because probes run at the same time, and a write that has timed out may still be applied."""
DATA = {"key": b"a/", "range_end": b"a0"}
STALE = {**DATA, "serializable": True}
NEEDS_LEADER = {"metadata": [("hasleader", "true")]}
LEASE = 1
PROBES = {
    "get": ("Range", DATA),
    "stale get": ("Range", STALE),
    "stale get that requires a leader": ("Range", STALE | NEEDS_LEADER),
    "reading txn": ("Txn", {"success": [{"request_range": DATA}]}),
    "stale txn": ("Txn", {"success": [{"request_range": STALE}]}),
    "put": ("Put", {"key": b"a-probe"}),
    "put with a lease": ("Put", {"key": b"a-leased", "lease": LEASE}),
    "delete": ("DeleteRange", {"key": b"a-none"}),
    "writing txn": ("Txn", {"success": [{"request_put": {"key": b"a-probe"}}]}),
    "compact": ("Compact", {"revision": 1 << 40}),
    "grant": ("LeaseGrant", {"ID": LEASE, "TTL": 600}),
    "revoke": ("LeaseRevoke", {"ID": 99}),
    "renew": ("LeaseKeepAlive", {"ID": LEASE}),
    "time to live": ("LeaseTimeToLive", {"ID": LEASE, "keys": True}),
    "leases": ("LeaseLeases", {}),
    "watch": ("Watch", {"create_request": DATA}),
    "watch that requires a leader": ("Watch", {"create_request": DATA} | NEEDS_LEADER),
    "members": ("MemberList", {}),
    "agreed members": ("MemberList", {"linearizable": True}),
    "status": ("Status", {}),
    "alarms": ("Alarm", {}),
    "hash": ("Hash", {}),
    "auth status": ("AuthStatus", {}),
    "list users": ("UserList", {}),
    "delete a role": ("RoleDelete", {"role": "none"}),
    "login": ("Authenticate", {"name": "none"}),
    "unlock": ("Unlock", {"key": b"a-none"}),
    "leader of an election": ("Leader", {"name": b"a-none"}),
}
PAGES = ("/health", "/health?serializable=true", "/livez", "/readyz")


class Stage:
    """`leader`, `follower` and `other` are the nodes that had these roles at the last `settle`."""

    def __init__(self, cluster, members, rng):
        self.cluster, self.members, self.rng = cluster, members, rng
        self.callers = ["root"]
        members[1].must("LeaseGrant", ID=LEASE, TTL=600)
        members[1].must("Put", key=b"a-leased", lease=LEASE)
        self.ids = {node: member.id() for node, member in members.items()}
        self.write(1)
        self.settle()

    def add_users(self):
        """ann may read and write the keys that begin with "a"."""
        must = self.members[self.leader].must
        for name in ("root", "ann"):
            must("UserAdd", name=name, password="p")
            must("RoleAdd", name=name)
            must("UserGrantRole", user=name, role=name)
        permission = {"permType": "READWRITE", "key": b"a", "range_end": b"b"}
        must("RoleGrantPermission", name="ann", perm=permission)
        must("AuthEnable")
        self.callers = ["root", "ann", None]
        self.log_in(self.leader)
        self.settle()

    def log_in(self, node):
        for name in ("root", "ann"):
            self.insist(node, "Authenticate", name=name, password="p")

    def insist(self, node, method, **fields):
        until(lambda: isinstance(self.members[node].ask(method, **fields), dict))

    def write(self, node):
        """Change random keys, and return the last revision."""
        must, rng = self.members[node].must, self.rng
        for _ in range(rng.randint(3, 12)):
            key = b"a/%d" % rng.randrange(5)
            if rng.random() < 0.3:
                must("DeleteRange", key=key)
            else:
                must("Put", key=key, value=rng.randbytes(3))
        return must("Put", key=b"a/last", value=rng.randbytes(3)).header.revision

    def leader_of(self, node):
        known = self.members[node].must("Status").leader
        return next((one for one, id_ in self.ids.items() if id_ == known), None)

    def settle(self):
        """Wait until all members are up to date."""
        for node in self.members:
            self.insist(node, "Range", **DATA)
            self.leader = until(functools.partial(self.leader_of, node))
        self.follower, self.other, *_ = (node for node in self.members if node != self.leader)

    def await_leader(self, node, *, other_than):
        until(lambda: self.leader_of(node) not in (None, other_than))
        self.insist(node, "Range", **DATA)

    def await_no_leader(self, node):
        """A port's Status can tell of the loss one frame before its other calls know of it."""
        until(lambda: self.leader_of(node) is None)
        until(lambda: "no leader" in self.ask(node, "stale get that requires a leader"))

    def act(self, verb, node):
        self.cluster.act(verb, f"n{node}")

    def cut(self, verb, node):
        getattr(self.cluster.net, verb)(f"n{node}", seconds=600)

    def heal(self):
        self.cluster.act("heal", "all")
        self.settle()

    def ask(self, node, probe, who="root", **options):
        method, fields = PROBES[probe]
        return self.members[node].ask(method, who, **fields, **options)

    def probe(self, state, node):
        """Send all probes at once, because many of them wait for a timeout."""
        address = self.members[node].address
        with ThreadPoolExecutor(len(PROBES) * len(self.callers) + len(PAGES)) as pool:
            calls = {(x, who): pool.submit(self.ask, node, x, who) for x in PROBES for who in self.callers}  # fmt: skip
            pages = {path: pool.submit(fetch, address, path) for path in PAGES}
        yield from ((f"{state}: {x} by {who}", call.result()) for (x, who), call in calls.items())
        yield from ((f"{state}: {path}", page.result()[0]) for path, page in pages.items())


def staged(story):
    """Turn a generator that takes a `Stage` into an episode."""

    @functools.wraps(story)
    def play(cluster, rng):
        with connected(cluster) as members:
            for label, answer in story(Stage(cluster, members, rng)):
                yield label, without(REVISIONS, answer)

    return play
