"""Frames as a busy machine makes them."""

from dataclasses import replace


def with_delays(frames, draw):
    """Yield each true frame, and a copy in which some nodes have an earlier status of the same process."""
    delays = {}
    for at, frame in enumerate(frames):
        nodes = []
        for part in frame.nodes:
            if draw.random() < 0.3:
                delays[part.node] = draw.choice((0, 0, 0, 1, 2, 6, 30))
            earlier = frames[max(0, at - delays.get(part.node, 0))]
            old = next((x for x in earlier.nodes if x.node == part.node), part)
            if part.snapshot and old.snapshot and old.process.starts == part.process.starts:
                age_ms = (old.snapshot_age_ms or 0) + frame.unix_ms - earlier.unix_ms
                nodes.append(replace(part, snapshot=old.snapshot, snapshot_age_ms=age_ms))
            else:
                nodes.append(part)
        yield frame, replace(frame, nodes=tuple(nodes))
