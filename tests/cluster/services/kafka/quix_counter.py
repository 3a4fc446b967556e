"""Counts the records of each key of the topic `in` with Quix Streams, exactly once, and writes each count to `out`.

python quix_counter.py SERVERS STATE_DIRECTORY

With a `broker_address`, Quix Streams connects to nothing else.
"""

import sys

from quixstreams import Application


def count(_, state):
    state.set("count", state.get("count", 0) + 1)
    return state.get("count")


if __name__ == "__main__":
    app = Application(
        broker_address=sys.argv[1],
        state_dir=sys.argv[2],
        consumer_group="counter",
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
    )
    app.dataframe(app.topic("in")).apply(count, stateful=True).to_topic(app.topic("out"))
    app.run()
