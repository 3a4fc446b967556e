"""Locks and a bank in etcd, through etcd3gw."""

from base64 import b64encode

from etcd3gw.client import Etcd3Client


def text(value):
    return b64encode(str(value).encode()).decode()


class Client:
    def __init__(self, host, port, guarded=True):
        self.etcd, self.guarded, self.locks = Etcd3Client(host, port, api_path="/v3/"), guarded, {}

    def setup(self):
        for account in range(5):
            self.etcd.create(f"bank/{account}", "100")

    def acquire(self, name, owner, seconds):
        lock = self.etcd.lock(name, seconds)
        if granted := lock.acquire():
            self.locks[owner] = lock
        return granted

    def release(self, name, owner):
        if owner in self.locks:
            self.locks.pop(owner).release()

    def transfer(self, source, target, amount):
        old = self.read()
        new = {source: old[source] - amount, target: old[target] + amount}
        keys = {account: text(f"bank/{account}") for account in new}
        same = [{"key": keys[x], "target": "VALUE", "value": text(old[x])} for x in new]
        puts = [{"request_put": {"key": keys[x], "value": text(new[x])}} for x in new]
        txn = {"compare": same if self.guarded else [], "success": puts}
        return new[source] >= 0 and self.etcd.transaction(txn).get("succeeded", False)

    def read(self):
        return [int(value) for value, _ in self.etcd.get_prefix("bank/")]
