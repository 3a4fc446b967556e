"""Registers in ZooKeeper, for the workload lin-kv. Before a read, sync=true calls sync() and sync=write writes."""

from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError


class Client:
    definite_errors = (BadVersionError,)

    def __init__(self, address, sync=False):
        self.zk, self.sync = KazooClient(address), sync
        self.zk.start()

    def read(self, key):
        if self.sync:
            self.zk.set("/", b"") if self.sync == "write" else self.zk.sync("/")
        value = self.zk.exists(f"/{key}") and self.zk.get(f"/{key}")[0]
        return int(value) if value else None

    def write(self, key, value):
        self.zk.ensure_path(f"/{key}")
        self.zk.set(f"/{key}", b"%d" % value)

    def cas(self, key, old, new):
        self.zk.ensure_path(f"/{key}")
        self.zk.set("/", b"")  # a mismatch is a read too
        value, stat = self.zk.get(f"/{key}")
        return value == b"%d" % old and bool(self.zk.set(f"/{key}", b"%d" % new, stat.version))

    def close(self):
        self.zk.stop()
