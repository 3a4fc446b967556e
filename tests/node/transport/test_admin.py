import random
from contextlib import closing

import msgpack
import pytest
import zmq

from node.raft.types import FOREVER
from node.transport.admin import (
    LAPSE_NS,
    REPORT_NUMBER,
    AdminChannel,
    AdminError,
    AdminPool,
    Malformed,
    Reply,
    decode_reply,
    decode_request,
    encode_reply,
    encode_request,
)

NOW = 7
MS = 1_000_000


@pytest.fixture
def context():
    with zmq.Context() as context:
        yield context


@pytest.fixture
def router(context, tmp_path):
    socket = context.socket(zmq.ROUTER)
    socket.linger = 0
    socket.bind(f"ipc://{tmp_path}/n1.admin")
    yield socket
    socket.close()


@pytest.fixture
def pool(context, tmp_path):
    pool = AdminPool(context, {n: f"ipc://{tmp_path}/n{n}.admin" for n in (1, 2)})
    yield pool
    pool.close()


def ask(pool, node, verb, args=None):
    """Send as soon as the connection stands; ZeroMQ connects in its own time."""
    assert pool._dialers[node].socket.poll(5000, zmq.POLLOUT)
    number = pool.request(node, verb, args)
    assert number is not None
    return number


def serve_one(lane, router):
    assert router.poll(5000)
    assert lane.handle_ready(NOW) == 1


def reply_of(pool):
    assert zmq.select([dialer.socket for dialer in pool._dialers.values()], [], [], 5)[0]
    [answer] = pool.receive()
    return answer


def test_a_node_answers_by_request_id(router, pool):
    lane = AdminChannel(router, {"status": lambda args, _: {"echo": args["x"]}})
    number = ask(pool, 1, "status", {"x": 5})
    serve_one(lane, router)
    answer = reply_of(pool)
    assert (answer.node, answer.reply) == (1, Reply(number, True, {"echo": 5}))
    assert lane.requests == 1


def test_an_unknown_verb_and_a_refusal_are_answered_with_a_text(router, pool):
    def refuse(*_):
        raise AdminError("not now")

    lane = AdminChannel(router, {"stop": refuse})
    ask(pool, 1, "status")
    serve_one(lane, router)
    assert reply_of(pool).reply.payload == "unknown command 'status'; choose from: stop"
    ask(pool, 1, "stop")
    serve_one(lane, router)
    reply = reply_of(pool).reply
    assert (reply.ok, reply.payload) == (False, "not now")


@pytest.mark.parametrize("number", [REPORT_NUMBER, 7], ids=["notes", "statuses"])
def test_a_backlog_is_read_in_one_turn_so_that_no_status_waits_behind_it(context, router, number):
    router.bind("inproc://n1")  # here a message has arrived when its send returns
    with closing(AdminPool(context, {1: "inproc://n1"})) as pool:
        ask(pool, 1, "messages")
        client, _ = router.recv_multipart()
        for place, size in enumerate([1, 1, *[8 << 10] * 4]):
            router.send_multipart([client, encode_reply(Reply(number, True, [place, bytes(size)]))])
        [socket, _] = ready = list(pool.sockets())
        assert socket.poll(5000)
        turns = [[one.reply.payload[0] for one in pool.receive(x)] for x in (ready, ready, None)]
    assert turns == [[0, 1, 2, 3, 4, 5], [], []]


def stand(lane, router, pool, now, interval_ns=100 * MS, **args):
    number = ask(pool, 1, "status", {"interval_ns": interval_ns, **args})
    assert router.poll(5000)
    assert lane.handle_ready(now) == 1
    return number


def moments(args, now):
    """Answer with what was asked, and the moment that the answer is of."""
    return [args.get("since"), now // MS]


def test_a_standing_request_is_answered_at_each_common_instant_until_it_lapses(router, pool):
    """Whenever the node turns: all nodes tell of the same instants."""
    lane = AdminChannel(router, {"status": moments})
    assert lane.next_ns == FOREVER
    lane.push(1_030 * MS)
    number = stand(lane, router, pool, 1_030 * MS, since=5)
    assert lane.next_ns == 1_100 * MS
    told = []
    for now in (1_095, 1_099, 1_103, 1_150, 1_199, 1_207, 1_450, 1_500):
        if lane.push(now * MS):
            answer = reply_of(pool)
            assert answer.reply.number == number
            told.append(answer.reply.payload)
    assert told == [[5, 1_100], [5, 1_200], [5, 1_400], [5, 1_500]]
    assert lane.next_ns == 1_600 * MS
    assert not lane.push(1_130 * MS + LAPSE_NS)
    assert lane.next_ns == FOREVER


def test_a_renewed_request_takes_the_place_of_the_one_before(router, pool):
    lane = AdminChannel(router, {"status": moments})
    lane.push(0)
    stand(lane, router, pool, 0, since=1)
    renewed = stand(lane, router, pool, 2_000 * MS, interval_ns=200 * MS, since=2)
    assert lane.push(LAPSE_NS + 1_000 * MS), "the first one would have lapsed"
    assert reply_of(pool).reply == Reply(renewed, True, [2, 4_000])
    assert list(pool.receive()) == []


@pytest.mark.parametrize("interval_ns", [0, -1, 9 * MS, True, "1", None])
def test_a_standing_request_with_a_wrong_interval_is_malformed(router, pool, interval_ns):
    lane = AdminChannel(router, {"status": moments})
    stand(lane, router, pool, 0, interval_ns=interval_ns)
    assert (lane.malformed, lane.next_ns) == (1, FOREVER)


def test_a_request_to_a_dead_node_is_refused_at_once(pool):
    assert pool.request(2, "status") is None
    assert list(pool.receive()) == []


def test_malformed_frames_are_counted_and_not_answered(router, context, tmp_path, pool):
    lane = AdminChannel(router, {"status": lambda args, _: None})
    rng = random.Random(1)
    frames = [rng.randbytes(rng.randrange(0, 60)) for _ in range(200)]
    with context.socket(zmq.DEALER) as socket:
        socket.linger = 0
        socket.connect(f"ipc://{tmp_path}/n1.admin")
        for frame in frames:
            socket.send(frame)
        socket.send_multipart([b"a", b"b"])
        while lane.malformed < len(frames) + 1:
            assert router.poll(5000)
            lane.handle_ready(NOW)
        assert not socket.poll(0)
    assert lane.requests == 0
    ask(pool, 1, "status")
    serve_one(lane, router)
    assert reply_of(pool).reply.ok


def test_a_turn_takes_a_bounded_number_of_requests(router, pool):
    lane = AdminChannel(router, {"status": lambda args, _: None})
    for _ in range(20):
        ask(pool, 1, "status")
    taken: list[int] = []
    while sum(taken) < 20:
        assert router.poll(5000)
        taken.append(lane.handle_ready(NOW))
    assert max(taken) <= 16


@pytest.mark.parametrize(
    "document",
    [
        [1, 2, "status"],
        [2, 2, "status", {}],
        [1, -1, "status", {}],
        [1, True, "status", {}],
        [1, 2, 3, {}],
        [1, 2, "x" * 65, {}],
        [1, 2, "status", []],
        [1, 2, "status", {1: 2}],
        [1, 2, "status", {"x": msgpack.ExtType(1, b"x")}],
        {"a": 1},
        7,
    ],
)
def test_what_is_no_request_is_malformed(document):
    with pytest.raises(Malformed):
        decode_request(msgpack.packb(document))


def test_codecs_round_trip_and_refuse_trailing_bytes():
    request = decode_request(encode_request(9, "stop", {"a": b"b"}))
    assert (request.number, request.verb, request.args) == (9, "stop", {"a": b"b"})
    frame = encode_reply(Reply(9, True, [1, None]))
    assert decode_reply(frame) == Reply(9, True, [1, None])
    for wrong in (frame + b"\x00", frame[:-1], b"", msgpack.packb([1, 9, 1, None])):
        with pytest.raises(Malformed):
            decode_reply(wrong)


def test_a_deeply_nested_frame_is_malformed():
    with pytest.raises(Malformed):
        decode_request(b"\x91" * 10_000)
