"""etcd's episodes, and the differences that stay."""

from functools import partial

from scripts._servers import ETCD_VERSION
from tests.cluster.services.comparison.etcd import faults, gateway, keys, learners, users
from tests.cluster.services.comparison.frame import Episode, Known, System
from tests.support.pinned import etcd_on_path

SMALL_QUOTA = {"server": ["etcd", f"--quota-backend-bytes={1 << 20}"]}
EPISODES = {
    "keys": Episode(keys.random_requests),
    "limits": Episode(keys.limits),
    "watches": Episode(keys.watches, 1),
    "alarms": Episode(keys.alarms, 1),
    "quota": Episode(keys.quota, 1, real_settings=SMALL_QUOTA),
    "users": Episode(users.users, 1),
    "http": Episode(gateway.over_http, 1),
    "cut-off": Episode(faults.cut_off),
    "offline": Episode(faults.offline),
    "restarted": Episode(faults.restarted),
    "lagging": Episode(faults.lagging),
    "pending": Episode(faults.pending),
    "failover": Episode(faults.failover),
    "late": Episode(faults.late),
    "members": Episode(faults.members, 5),
    "learners": Episode(learners.learners),
}
_other = partial(Known, passes_wrongly=False)
_LOOSE_JSON = r'"?1[.e]0"?}|memberID": "-0|sort_target": "(?!KEY)|range_end": "(.{2,3}|-_8=)"'
KNOWN = [
    Known("Old revisions do not count toward the quota of 2 GiB, so a program that never compacts runs forever. etcd "
          "keeps them until its database is full. raftdeck holds them in memory, and so has to compact them by itself. "
          "To test your program's reaction, inject the error with `raftdeck client fail all Put --error ErrNoSpace`.",
          "^quota:", "database space exceeded", "revision"),
    Known("`member add` starts the new member. With etcd, you must start it yourself. An etcd process cannot join "
          "raftdeck's nodes, because they use another protocol between them.",
          "^members: the new member has started", "False", "True"),
    Known("`member promote` refuses a learner that is down or lags. etcd promotes any learner that has 90 % of the log,"
          " even a dead one, which can cost the cluster its quorum. raftdeck's Raft gives a vote only to a node that "
          "has caught up. To test the result, promote the learner and then kill it.",
          "^learners: promote a dead learner", "promoted", "in sync with leader"),
    _other("reports the version 3.5.13", "^http: GET /version", port="3.5.13"),
    _other("refuses JSON that only etcd 3.6 accepts", f"^http: status of .*({_LOOSE_JSON})", "200", "400"),
    _other("a wrong path or method in plain text", "^http: GET /v3/", "404|501", "404|405"),
    _other("Unknown compare targets", "^limits: Txn .*'target': 7", port="INVALID_ARGUMENT"),
    _other("a leader without a quorum renews no lease", "^failover: a leader that was just cut off", "TTL", "UNAVAILABLE"),
    _other("`snapshot save` needs a quorum", "^offline: no leader: snapshot", port="nothing was saved"),
]  # fmt: skip
SYSTEM = System("etcd", ETCD_VERSION, etcd_on_path, EPISODES, KNOWN)
