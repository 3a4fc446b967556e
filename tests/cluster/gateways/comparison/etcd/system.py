"""etcd's episodes, and the differences that stay."""

from scripts._servers import ETCD_VERSION
from tests.cluster.gateways.comparison.etcd import faults, gateway, keys, users
from tests.cluster.gateways.comparison.frame import Episode, Known, System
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
    "members": Episode(faults.members, 5),
}
KNOWN = []
SYSTEM = System("etcd", ETCD_VERSION, etcd_on_path, EPISODES, KNOWN)
