"""A coordinator builds on the states that it has written. Others may have replaced them since."""

from functools import partial
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from cluster.client.dlog.errors import AbortedError, FencedError
from cluster.client.dlog.map import Map
from cluster.client.dlog.transactions import Transactions
from cluster.client.types import Get
from tests.support.dlog import WAIT_S, launched
from tests.support.waiting import until
from wal.common.quantities import MS, SECOND

pytestmark = [pytest.mark.process, pytest.mark.long(1)]
TIMEOUT_MS, FOR_EVER_NS = 600_000, 3_600 * SECOND


@pytest.fixture(scope="module")
def admin(module_home):
    with launched(module_home, 1) as (_, admin):
        admin.create("log")
        yield admin


@pytest.fixture
def own(admin, request):
    """A coordinator that holds an id. `steps` has what it asks of group 0."""
    session, steps = admin.session, list[str]()
    shared = session.map_of(admin.map)

    def submit(subject):
        steps.append("read" if isinstance(subject, Get) else "write")
        return shared._submit(subject)

    counted = Map(shared.loop, submit, shared.wall_ms)
    linger_ns, name = getattr(request, "param", FOR_EVER_NS), request.node.name
    ours = Transactions(session.router, counted, WAIT_S * SECOND, linger_ns=linger_ns)
    holder = session.run(ours.start, name, TIMEOUT_MS)
    steps.clear()
    return SimpleNamespace(
        name=name, holder=holder, steps=steps,
        begin=partial(session.run, ours.extend, holder, [admin.log("log").partitions[0].id]),
        end=partial(session.run, ours.end, holder),
        state=partial(session.run, ours.state, name),
        stored=partial(session.run, admin.transactions.state, name),
    )  # fmt: skip


@pytest.mark.parametrize(("own", "writes"), [(0, 3), (FOR_EVER_NS, 2)], indirect=["own"])
def test_a_transaction_needs_no_read_and_few_writes(own, writes):
    for _ in range(3):
        own.begin()
        own.end("commit")
    assert own.steps == 3 * writes * ["write"]
    assert (own.state().phase, own.state().count) == ("ended", 3)


@pytest.mark.parametrize("own", [10 * MS], indirect=True)
def test_the_end_of_the_last_transaction_is_stored_later(own):
    own.begin()
    own.end("commit")
    until(lambda: own.stored().phase == "ended")
    assert (own.stored().outcome, own.stored().partitions) == ("commit", ())


def test_another_coordinator_continues_after_a_delayed_end_without_a_second_marker(own, admin):
    before = admin.offsets("log")[0].stop
    first = own.begin()
    own.end("commit")
    assert own.stored().phase == "ending"
    second = admin.session.run(admin.transactions.extend, own.holder)
    assert first < second == own.begin()
    assert admin.offsets("log")[0].stop == before + 1


@pytest.mark.parametrize("is_open", [False, True])
def test_a_remembered_holder_is_fenced(own, admin, is_open):
    own.begin()
    if not is_open:
        own.end("commit")
    admin.session.run(admin.transactions.start, own.name, TIMEOUT_MS)
    with pytest.raises(FencedError):
        own.end("commit")
    with pytest.raises(FencedError):
        own.begin()


def test_a_remembered_transaction_does_not_commit_after_it_has_expired(own, admin):
    own.begin()
    assert admin.session.run(admin.transactions.expire, own.name) == [own.name]
    with pytest.raises(AbortedError):
        own.end("commit")
    assert own.stored().outcome == "abort"


def test_a_revision_that_a_restore_gives_out_again_does_not_confirm_the_memory(own, admin):
    """The coordinator remembers the present revision, but with a state of the lost future."""
    run, theirs = admin.session.run, admin.transactions
    holder = run(theirs.start, own.name, TIMEOUT_MS)
    ((key, known),) = (x for x in theirs._written.items() if x[1].state.name == own.name)
    lost = replace(known.state, epoch=holder.epoch + 1)
    theirs._written[key] = known._replace(encoded=msgspec.json.encode(lost), state=lost)
    with pytest.raises(FencedError, match="restored"):
        run(theirs.extend, holder._replace(epoch=lost.epoch))
