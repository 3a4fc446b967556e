"""Locks, a list and a bank in Redis or Valkey, through redis-py. With Sentinels, they name the primary."""

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

TRANSFER = """
if tonumber(redis.call('hget', 'bank', ARGV[1])) < tonumber(ARGV[3]) then return 0 end
redis.call('hincrby', 'bank', ARGV[1], -ARGV[3])
redis.call('hincrby', 'bank', ARGV[2], ARGV[3])
return 1"""


class Client:
    definite_errors = (redis.ReadOnlyError, redis.BusyLoadingError)

    def __init__(self, host, port, ports, atomic=True):
        if "sentinel" in ports:
            sentinel = redis.Redis(host, ports["sentinel"])
            host, port = sentinel.execute_command("SENTINEL", "get-master-addr-by-name", "main")
        self.db, self.atomic = redis.Redis(host, int(port), retry=Retry(NoBackoff(), 0)), atomic
        self.db.ping()

    def setup(self):
        self.db.hset("bank", mapping=dict.fromkeys(range(5), 100))

    def acquire(self, name, owner, seconds):
        if not self.atomic:
            return not self.db.exists(name) and self.db.set(name, owner, ex=seconds)
        return self.db.lock(name, timeout=seconds).acquire(blocking=False, token=str(owner))

    def release(self, name, owner):
        self.db.lock(name).do_release(str(owner))  # raises unless the owner holds it

    def enqueue(self, value):
        self.db.rpush("jobs", value)

    def dequeue(self):
        return (value := self.db.lpop("jobs")) and int(value)

    def transfer(self, source, target, amount):
        return self.db.eval(TRANSFER, 0, source, target, amount)

    def read(self):
        return [balance and int(balance) for balance in self.db.hmget("bank", *range(5))]
