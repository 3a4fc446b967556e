"""Runs a random program with threads and asyncio for each seed that it is sent. See test_random_programs.py.

A program is a tree of scenes. Each asserts what Python promises for any order of threads, and returns a result that
does not depend on that order. It runs on Python 3.9 and newer.
"""

import asyncio
import concurrent.futures as futures
import contextlib
import contextvars
import json
import queue
import random
import select
import sys
import threading
import time
import traceback

LONG_S = 60
SLACK_S = 0.002  # of a timer that rounds
shared = threading.RLock()
trace, errors = [], []
request = contextvars.ContextVar("request")
threading.excepthook = lambda hook: errors.append("".join(traceback.format_exception(*hook[:3])))


def fork(draw):
    return random.Random(draw.getrandbits(32))


def delay(draw):
    return draw.choice([0, 0.0001, 0.001, 0.002, 0.002, 0.005, 0.011])


def times_out(wait, seconds):
    began = time.monotonic()
    with contextlib.suppress(queue.Empty, queue.Full, futures.TimeoutError):
        assert not wait(seconds)
    assert time.monotonic() - began >= seconds - SLACK_S


def pause(draw):
    """Let other threads run, or not."""
    taken, full = threading.Lock(), queue.Queue(1)
    taken.acquire()
    full.put(0)
    waits = [
        time.sleep,
        threading.Event().wait,
        lambda s: taken.acquire(timeout=s),
        lambda s: threading.Semaphore(0).acquire(timeout=s),
        lambda s: queue.SimpleQueue().get(timeout=s),
        lambda s: full.put(1, timeout=s),
        lambda s: any(select.select([], [], [], s)),
        futures.Future().result,
    ]
    trace.append(draw.randrange(1000))
    if (way := draw.randrange(4)) == 1:
        with shared, shared:
            time.sleep(delay(draw) / 8)
    elif way:
        times_out(draw.choice(waits), delay(draw))


def together(draw, jobs):
    """Run jobs at the same time, each with its own generator, and return their results."""
    draws, results = [fork(draw) for _ in jobs], [None] * len(jobs)

    def run(at):
        results[at] = jobs[at](draws[at])

    if draw.random() < 0.3:
        with futures.ThreadPoolExecutor(len(jobs)) as pool:
            list(pool.map(run, range(len(jobs))))
        return results
    threads = [
        draw.choice(
            [threading.Thread(target=run, args=[at]), threading.Timer(delay(draw), run, [at])]
        )
        for at in range(len(jobs))
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(draw.choice([None, LONG_S]))
        assert not thread.is_alive()
    return results


def locks(draw):
    room = draw.choice([1, 1, 1, 2])
    kinds = [threading.Lock, threading.RLock, threading.Condition, threading.Semaphore]
    lock = draw.choice(kinds)() if room == 1 else threading.BoundedSemaphore(room)
    inside, entries = [], []

    def work(draw):
        for _ in range(draw.randint(1, 4)):
            way, seconds = draw.randrange(3), delay(draw)
            while not (
                lock.acquire(False) if way == 1 else lock.acquire(*[True, seconds][: way * 2])
            ):
                time.sleep(0.001)
            inside.append(1)
            pause(draw)
            assert len(inside) <= room
            entries.append(inside.pop())
            lock.release()
            pause(draw)

    together(draw, [work] * draw.randint(2, 5))
    return len(entries)


def conditions(draw):
    condition = threading.Condition(draw.choice([threading.Lock, threading.RLock])())
    count, order = draw.randint(2, 4), []

    def work(draw, me):
        for _ in range(2):
            with condition:
                seconds = draw.choice([None, 0.003, LONG_S])
                while not condition.wait_for(lambda: len(order) % count == me, seconds):
                    assert seconds != LONG_S
                pause(draw)
                order.append(me)
                condition.notify_all()

    together(draw, [lambda draw, me=me: work(draw, me) for me in range(count)])
    return order


def events(draw):
    event, is_set = threading.Event(), []

    def wait(draw):
        pause(draw)
        assert event.wait(draw.choice([None, LONG_S]))
        assert is_set
        return event.wait(delay(draw))

    def signal(draw):
        pause(draw)
        is_set.append(True)
        event.set()
        event.clear()
        times_out(event.wait, delay(draw))
        event.set()

    def wait_once(draw):
        wait(draw)

    return together(draw, [*[wait_once] * draw.randint(1, 4), signal])


def barriers(draw):
    count, rounds = draw.randint(2, 4), []
    barrier = threading.Barrier(count, lambda: rounds.append(len(rounds)))
    local = threading.local()

    def work(draw):
        assert not hasattr(local, "mine")
        local.mine = mine = draw.random()
        for number in range(3):
            pause(draw)
            barrier.wait(draw.choice([None, LONG_S]))
            assert (rounds[number], local.mine) == (number, mine)

    together(draw, [work] * count)
    return rounds


def queues(draw):
    kind = draw.choice([queue.Queue, queue.Queue, queue.LifoQueue, queue.PriorityQueue])
    size, takers, givers = draw.choice([0, 1, 2]), draw.randint(1, 3), draw.randint(1, 3)
    items, done = kind(size), []

    def give(draw, me):
        for number in range(draw.randint(1, 4)):
            pause(draw)
            while True:
                try:
                    items.put((me, number), way != 1, limit)
                    break
                except queue.Full:
                    time.sleep(0.001)
            assert not size or items.qsize() <= size

    def take(draw):
        latest, seconds = {}, draw.choice([None, 0, 0.002])
        while True:
            try:
                giver, number = items.get(timeout=seconds)
            except queue.Empty:
                time.sleep(0.001)
                continue
            if giver < 0:
                return
            assert kind is not queue.Queue or number > latest.get(giver, -1)
            latest[giver] = number
            pause(draw)
            done.append([giver, number])
            items.task_done()

    def give_all(draw):
        together(draw, [lambda draw, me=me: give(draw, me) for me in range(givers)])
        items.join()
        result = sorted(done)
        for _ in range(takers):
            items.put((-1, 0))
        return result

    way, limit = draw.randrange(3), draw.choice([None, 0, 0.002])
    return together(draw, [*[take] * takers, give_all])


def work_or_fail(draw):
    pause(draw)
    if draw.random() < 0.2:
        raise LookupError(draw.randrange(100))
    return draw.randrange(100)


def pools(draw):
    with futures.ThreadPoolExecutor(draw.randint(1, 3)) as pool:
        jobs = [pool.submit(work_or_fail, fork(draw)) for _ in range(draw.randint(1, 6))]
        called = queue.SimpleQueue()
        jobs[0].add_done_callback(called.put)
        if draw.random() < 0.5:
            assert len([*futures.as_completed(jobs, LONG_S)]) == len(jobs)
        else:
            assert futures.wait(jobs, return_when=futures.FIRST_COMPLETED).done
        assert called.get() is jobs[0]
    return [repr(job.exception() or job.result()) for job in jobs]


def timers(draw):
    began, fired = time.monotonic(), queue.Queue()
    seconds = [delay(draw) for _ in range(draw.randint(1, 4))]
    cancelled = threading.Timer(LONG_S, fired.put, [LONG_S])
    for timer in (cancelled, *(threading.Timer(one, fired.put, [one]) for one in seconds)):
        timer.start()
    found = []
    for _ in seconds:
        found.append(fired.get())
        assert time.monotonic() - began >= found[-1] - SLACK_S
    cancelled.cancel()
    cancelled.join()
    return [sorted(found), fired.empty()]


def nested(draw):
    scenes = [draw.choice([*SCENES, nested]) for _ in range(draw.randint(1, 2))]
    return together(draw, scenes)


async def rest(draw):
    trace.append(draw.randrange(1000))
    began, seconds, way = time.monotonic(), delay(draw), draw.randrange(4)
    if way == 0:
        await asyncio.sleep(seconds)
    elif way == 1:
        await asyncio.to_thread(time.sleep, seconds)
    elif way == 2:
        assert not (await asyncio.wait([asyncio.Future()], timeout=seconds))[0]
    else:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(asyncio.Event().wait(), seconds)
    assert time.monotonic() - began >= seconds - SLACK_S


async def tasks(draw):
    lock, items, inside = asyncio.Lock(), asyncio.Queue(draw.randint(0, 2)), []

    async def give(draw, me):
        request.set(me)
        async with lock:
            inside.append(me)
            await rest(draw)
            assert inside == [await asyncio.to_thread(request.get)]
            inside.clear()
        await items.put(me)

    givers = [asyncio.create_task(give(fork(draw), me)) for me in range(draw.randint(1, 4))]
    sleeper = asyncio.create_task(asyncio.sleep(LONG_S))
    found = [await asyncio.wait_for(items.get(), LONG_S) for _ in givers]
    sleeper.cancel()
    for task in asyncio.as_completed(givers):
        await task
    return [sorted(found), repr(*await asyncio.gather(sleeper, return_exceptions=True))]


async def jobs(draw):
    loop = asyncio.get_running_loop()
    pool = draw.choice([None, futures.ThreadPoolExecutor(draw.randint(1, 2))])
    work = [draw.choice([work_or_fail, *SCENES]) for _ in range(draw.randint(1, 3))]
    begun = [loop.run_in_executor(pool, one, fork(draw)) for one in work]
    return list(map(repr, await asyncio.gather(*begun, return_exceptions=True)))


async def calls_from_threads(draw):
    loop, woken = asyncio.get_running_loop(), asyncio.Queue()

    def call(draw):
        pause(draw)
        assert asyncio._get_running_loop() is None
        result = asyncio.run_coroutine_threadsafe(tasks(fork(draw)), loop).result(LONG_S)
        pause(draw)
        loop.call_soon_threadsafe(woken.put_nowait, result)

    count = draw.randint(1, 3)
    for _ in range(count):
        threading.Thread(target=call, args=[fork(draw)]).start()
    return sorted([await asyncio.wait_for(woken.get(), LONG_S) for _ in range(count)])


async def coroutines(draw):
    scenes = [draw.choice([tasks, jobs, calls_from_threads]) for _ in range(draw.randint(1, 3))]
    return await asyncio.gather(*(scene(fork(draw)) for scene in scenes))


SCENES = [locks, conditions, events, barriers, queues, pools, timers]


def run(seed):
    draw = random.Random(seed)
    trace.clear()
    errors.clear()
    try:
        result = asyncio.run(coroutines(draw)) if seed % 3 == 0 else nested(draw)
    except Exception:
        result = errors.append(traceback.format_exc())
    return {"result": result, "errors": errors, "trace": [*trace, time.time()]}


for line in sys.stdin:
    message = json.loads(line)
    body = run(message["body"]["program"]) if "program" in message["body"] else {}
    body |= {"type": message["body"]["type"] + "_ok", "in_reply_to": message["body"]["msg_id"]}
    print(json.dumps({"src": message["dest"], "dest": message["src"], "body": body}), flush=True)
