"""Servers in memory for the workloads of a user's client or node. Each is right unless it is given a flaw.

A method answers the request of its name. If it is a generator, other requests run at its `yield`.
"""

from collections import deque

BUSY, ABSENT, REFUSED, CONFLICT = ({"type": "error", "code": code} for code in (11, 20, 22, 30))


class Service:
    """`state` is what a restart can lose, and `old` a copy of it that lags by up to two seconds."""

    def __init__(self, **flaws):
        self.flaws, self.now, self.state, self.old, self.chances = flaws, 0.0, {}, {}, 0

    def step(self, flaw="races"):
        if self.flaws.get(flaw):
            yield

    def slips(self, flaw):
        """Tell whether a flaw shows now. It takes one chance in 50."""
        self.chances += flaw in self.flaws
        return flaw in self.flaws and self.chances % 50 == 0


class Answers(Service):
    def echo(self, echo):
        self.state["buffer"] = echo
        yield from self.step()
        return {"echo": self.state["buffer"], **({"node": 1} if self.slips("extra_field") else {})}

    def generate(self):
        number = self.state.get("last", 0) + 1
        yield from self.step()
        self.state["last"] = number
        return {"id": number}


class Set(Service):
    def add(self, element):
        self.state[element] = None
        if self.slips("invents"):
            self.state[-element] = None
        return BUSY if self.slips("applies_refused") else {}

    def read(self):
        return {"value": list(self.state)}


class Broadcast(Set):
    def topology(self, topology):
        return BUSY if "refuses_topology" in self.flaws else {}

    def broadcast(self, message):
        return self.add(message)

    def read(self):
        return {"messages": list(self.state)}


class Counter(Service):
    def add(self, delta):
        total = self.state.get("sum", int("begins_at_one" in self.flaws)) + delta
        self.state["sum"] = max(0, total) if "unsigned" in self.flaws else total
        return {}

    def read(self):
        return {"value": self.state.get("sum", 0) + 2**32 * self.slips("wraps")}


class Registers(Service):
    def read(self, key):
        return {"value": self.state.get(key, 0 if "zero_for_missing" in self.flaws else None)}

    def write(self, key, value):
        self.state[key] = value
        return {}

    def cas(self, key, to, **expected):
        old, found = expected["from"], self.state.get(key)
        yield from self.step()
        if self.slips("aborts"):  # which is allowed
            return CONFLICT
        if self.slips("stale_refusals") and self.old.get(key) != old:
            return REFUSED
        if found is None and "creates_missing" not in self.flaws:
            return ABSENT
        if found in (old, None) or "applies_refused" in self.flaws:
            self.state[key] = to
        return {} if found in (old, None) else REFUSED


class Logs(Service):
    def send(self, key, msg):
        log = self.state.get(key, ())
        offset = 2 * len(log)
        yield from self.step()
        if "falling_offsets" in self.flaws:
            offset = 1000 - offset
        self.state[key] = (*self.state.get(key, ()), (offset, msg))
        return {"offset": offset}

    def poll(self, offsets):
        runs = {}
        for key, first in offsets.items():
            run = sorted(list(x) for x in self.state.get(key, ()) if x[0] >= first)
            if run[1:] and self.slips("skips"):
                del run[0]
            if run[1:] and self.slips("reorders"):
                run.reverse()
            if "ignores_offset" in self.flaws:
                run = list(map(list, self.state.get(key, ())))
            runs[key] = run
        return {"msgs": runs}

    def commit_offsets(self, offsets):
        if "discards_commits" not in self.flaws:
            self.state.update({("committed", key): offset for key, offset in offsets.items()})
        return {}

    def list_committed_offsets(self, keys):
        if "lists_the_end" in self.flaws:
            return {"offsets": {x: self.state[x][-1][0] for x in keys if x in self.state}}
        keys = keys if self.now >= self.flaws.get("lists_from_s", 0) else ()  # which is allowed
        keys = [x for x in keys if x == self.flaws.get("lists_only", x)]
        known = (x for x in keys if ("committed", x) in self.state)
        return {"offsets": {x: self.state["committed", x] for x in known}}


class Transactions(Service):
    def txn(self, txn):
        snapshot, own, steps = dict(self.state), {}, []
        for f, key, value in txn:
            found = own.get(key, snapshot.get(key))
            if f == "r" and "misses_own_writes" in self.flaws:
                found = snapshot.get(key)
            if f != "r":
                own[key] = value if f == "w" else [*(found or ()), value]
            steps.append([f, key, found if f == "r" else value])
        yield from self.step("write_skew")
        if any(self.state.get(key) != snapshot.get(key) for key in own):
            return CONFLICT
        yield from self.step()
        self.state.update(own)
        if self.slips("applies_refused"):
            return CONFLICT
        return {"txn": steps[:-1] if self.slips("omits_a_step") else steps}


class LockQueueBank(Service):
    def __init__(self, **flaws):
        super().__init__(**flaws)
        self.state = {"locks": {}, "token": 1, "queue": deque(), "sent": {}, "bank": [100] * 5}

    def acquire(self, name, owner, seconds):
        name = "" if self.flaws.get("one_lock") else name
        is_free = self.state["locks"].get(name, (0, 0))[1] <= self.now
        yield from self.step()
        if is_free:
            self.state["locks"][name] = owner, self.now + self.flaws.get("lease_s", seconds)
            self.state["token"] += not self.flaws.get("old_tokens")
        return {"granted": is_free and self.flaws.get("grant", self.state["token"] + 1)}

    def release(self, name, owner):
        name = "" if self.flaws.get("one_lock") else name
        holder, until = self.state["locks"].get(name, (0, 0))
        is_held = holder == owner and until > self.now
        if is_held or "ignores_owner" in self.flaws:
            self.state["locks"].pop(name, None)
        is_held |= "races" in self.flaws  # each of two holders has a node of its own
        yield
        return {"held": is_held} if "grant" in self.flaws else {}

    def enqueue(self, value):
        self.state["queue"].append(value)
        if self.slips("invents"):
            self.state["queue"].append(-value)
        yield
        return {}

    def dequeue(self):
        queue, sent = self.state["queue"], self.state["sent"]
        if "empty_too_early" in self.flaws and len(queue) == 1:
            return {"value": None}
        hidden_s = self.flaws.get("redelivery_s", 30)
        due = [value for value, at in sent.items() if at + hidden_s < self.now]
        if "one_at_a_time" in self.flaws and sent and not due:  # which is allowed
            return {"value": None}
        value = due[0] if due else queue.popleft() if queue else None
        if value is not None and self.flaws.get("acks") and "delivers_once" not in self.flaws:
            sent[value] = self.now
        yield
        return {"value": value}

    def ack(self, value):
        yield
        self.state["sent"].pop(value, None)
        return {} if self.flaws.get("acks") else {"type": "error", "code": 10}

    def transfer(self, source, target, amount):
        old = list(self.state["bank"])
        yield from self.step()
        if old[source] < amount and not self.flaws.get("overdraws"):
            return REFUSED
        self.state["bank"][source] = old[source] - amount
        self.state["bank"][target] = old[target] + amount
        return REFUSED if self.slips("applies_refused") else {}

    def read(self):
        first = self.state["bank"][:2]
        if self.flaws.get("torn_reads"):
            yield
        return {"balances": first + self.state["bank"][2:]}
