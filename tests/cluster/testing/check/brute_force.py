"""The slow oracle: every order that respects real time is tried. For a dozen operations at most."""

from cluster.testing.check.linearizable.models import ILLEGAL
from tests.cluster.testing.check.random_runs import has_order


def is_linearizable(operations, model):
    """Follow the definition (Herlihy and Wing 1990): some completion has a legal sequential order.

    Written without a thought for speed, and without anything of `cluster.testing.check.linearizable.wgl`.
    """
    object_ = model(operations)

    def step(state, op):
        after = object_.step(state, op["action"])
        return [] if after is ILLEGAL else [after]

    known = [(op, a) for op in operations if (a := model.action(op)) is not None]
    ops = [{"status": x.status.value, "call": x.call, "ret": x.ret, "action": a} for x, a in known]
    return has_order(ops, object_.initial, step)


def explains(operations, model):
    """Tell whether the positions can be kept: some order has the placed ones as they stand, the rest anywhere."""
    object_ = model(operations)
    known = [(op, a) for op in operations if (a := model.action(op)) is not None]
    placed = [pair for pair in known if pair[0].position is not None]
    placed.sort(key=lambda pair: (pair[0].position, object_.is_read(pair[1]), pair[0].call))
    maybe = [pair for pair in known if pair[0].position is None]
    return _extends(object_, object_.initial, placed, maybe)


def _extends(model, state, placed, maybe):
    if not placed:
        return True
    for pair in (placed[0], *maybe):
        after = model.step(state, pair[1])
        rest = placed[1:] if pair is placed[0] else placed
        others = maybe if pair is placed[0] else [other for other in maybe if other is not pair]
        in_time = all(op.ret > pair[0].call for op, _ in rest)
        if in_time and after is not ILLEGAL and _extends(model, after, rest, others):
            return True
    return False
