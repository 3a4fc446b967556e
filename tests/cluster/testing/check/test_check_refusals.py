"""Compare-and-sets that claim to have found another value."""

from random import Random

import pytest

from cluster.testing.check.budget import Budget
from cluster.testing.check.history import Event, EventType, build_history
from cluster.testing.check.judge import Rules, judge
from cluster.testing.check.linearizable.refusals import compared

MISMATCH = compared("error 22 (precondition-failed): no")
STEPS = {"w1": ("write", 1), "w2": ("write", 2), "r1": ("read", 1), "c1": ("cas", (1, 9)), "c7": ("cas", (7, 8))}  # fmt: skip
ENDS = {"+": EventType.OK, "-": EventType.FAIL, "?": EventType.INFO}


def verdict(events):
    return judge(build_history(events), "cas", Rules(Budget())).verdict


def events_of(text, error=MISMATCH):
    """A step without an end stays open."""
    for process, word in enumerate(text.split()):
        f, value = STEPS[word[:2]]
        yield Event(process, EventType.INVOKE, f, None if f == "read" else value)
        if word[2:]:
            yield Event(process, ENDS[word[2]], f, value, error=error if word[2] == "-" else None)


@pytest.mark.parametrize("text", ["w1+ c1-", "w1? r1+ c1-", "w1+ w2- c7? c1-", "w1+ w2? c1- r1+"])
def test_a_refusal_fails_if_the_key_certainly_held_the_value(text):
    assert verdict(events_of(text)) == "fail"


@pytest.mark.parametrize(
    "text",
    [
        "w1+ w2+ c1-",
        "w2? w1+ c1-",
        "w1? c1- r1+",
        "w1+ c1? c1-",
        "w1+ w2+ c1- w1+ r1+",
        "w1+ c7 c1- r1+",
    ],
)
def test_a_refusal_passes_if_a_change_or_a_conflict_explains_it(text):
    assert verdict(events_of(text)) == "pass"


@pytest.mark.parametrize(
    "error", ["error 22 (precondition-failed)", "error 22: after a comparison", "Busy: x"]
)
def test_a_failure_without_the_mark_is_no_read(error):
    assert verdict(events_of("w1+ c1-", error)) == "pass"


@pytest.mark.long(1, core=True)
def test_a_right_register_passes_although_requests_take_effect_after_their_timeout():
    def request(number):
        f, old = rng.choice(("read", "write", "cas", "cas")), rng.choice(values[-2:])
        argument = {"read": None, "write": number, "cas": (old, number)}[f]
        yield events.append(Event(number, EventType.INVOKE, f, argument))
        if is_late := rng.random() < 0.2:
            events.append(Event(number, EventType.INFO, f, argument))
            yield from range(rng.randrange(20))
        is_ok, result = f != "cas" or values[-1] == old, argument or values[-1]
        yield values.extend([number] * (is_ok and f != "read"))
        if not is_late:
            events.append(
                Event(number, ENDS["-+"[is_ok]], f, result, error=None if is_ok else MISMATCH)
            )

    for seed in range(500):
        rng, events, values, running = Random(seed), [], [None], []
        for number in range(1, 100):
            running += [request(number)] * (rng.random() < 0.2)
            running = [x for x in running if rng.random() < 0.2 or next(x, "end") != "end"]
        assert verdict(events) != "fail", seed
