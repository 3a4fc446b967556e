"""Who gets a place on the Flight port."""

import asyncio
import time

import pytest

from cluster.services.flight.admission import Slots
from cluster.services.flight.failures import CallError
from cluster.services.flight.limits import Capacity


class Call:
    def __init__(self, slots, client):
        self.slots, self.client, self.unread_since, self.error = slots, client, None, None

    def end(self, error):
        self.error = error
        self.slots.release(self)


async def seated(slots, *clients):
    calls = [Call(slots, client) for client in clients]
    for call in calls:
        await slots.take(call)
    return calls


def test_a_client_at_its_own_limit_keeps_out_only_itself():
    async def story():
        slots = Slots(Capacity("queries", 2, 3), queued_s=0)
        await seated(slots, "a", "a")
        with pytest.raises(CallError, match="2 other queries are open on this connection"):
            await seated(slots, "a")
        await seated(slots, "b")
        with pytest.raises(CallError, match="3 other queries are open, which is the limit"):
            await seated(slots, "c")

    asyncio.run(story())


def test_a_full_port_ends_the_newest_stream_that_is_not_read():
    async def story():
        slots = Slots(Capacity("queries", 2, 3), queued_s=0)
        old, new, busy = await seated(slots, "a", "b", "b")
        old.unread_since = new.unread_since = time.monotonic() - 60
        busy.unread_since = time.monotonic() + 60
        await seated(slots, "c")
        assert (old.error, busy.error) == (None, None)
        assert "the stream is incomplete" in str(new.error)

    asyncio.run(story())


def test_a_free_slot_goes_to_the_client_with_the_fewest():
    async def story():
        slots = Slots(Capacity("queries", 2, 2))
        first, _ = await seated(slots, "a", "a")
        greedy, modest = (asyncio.create_task(seated(slots, x)) for x in "ab")
        await asyncio.sleep(0)
        slots.release(first)
        await modest
        assert not greedy.done()

    asyncio.run(story())
