"""Threads under the adapter for Python wait as real ones do. Each program also runs without the adapter."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.testing.sim.adapted import run_source
from tests.cluster.testing.sim.directories import working_directory  # noqa: F401

pytestmark = pytest.mark.process
BEGIN = """import asyncio, os, queue, signal, sys, threading, time
def start(job, *args):
    (thread := threading.Thread(target=job, args=args, daemon=True)).start()
    return thread
"""
TWO_WAITERS = """
lock, order = threading.Lock(), []
def hold(number):
    with lock:
        if not number: time.sleep(0.05)
        order.append(number)
for thread in [start(hold, number) for number in range(4)]: thread.join()
assert sorted(order) == [0, 1, 2, 3]"""
OTHERS = {
    "a signal is not invented": """
event = threading.Event()
other = start(event.wait); time.sleep(0.02)
event.set(); event.clear()
assert not event.wait(0.02)""",
    "a queue has its mutex": """
q = queue.Queue(); q.put(1)
with q.mutex: q.queue.clear()
assert q.empty() and q.maxsize == 0""",
    "a queue has another order": """
class Stack(queue.Queue):
    def _put(self, item): self.queue.appendleft(item)
q = Stack(); q.put(1); q.put(2)
assert q.get() == 2
q.task_done()""",
    "a thread writes to a pipe": """
reader, writer = os.pipe()
threading.Timer(0.02, os.write, [writer, b"x"]).start()
assert os.read(reader, 1) == b'x'""",
    "the main thread pauses": """
threading.Timer(0.02, os._exit, [4]).start()
signal.pause(); os._exit(5)""",
    "a job sees no running loop": """
def has_loop():
    try: return asyncio.get_running_loop()
    except RuntimeError: return False
async def main():
    assert not await asyncio.to_thread(has_loop) and has_loop()
asyncio.run(main())""",
    "a default executor has one worker": """
from concurrent.futures import ThreadPoolExecutor
order = []
def job(seconds): time.sleep(seconds); order.append(seconds)
async def main():
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    await asyncio.gather(asyncio.to_thread(job, 0.05), asyncio.to_thread(job, 0))
asyncio.run(main())
assert order == [0.05, 0]""",
    "a loop tries a lock": """
lock = threading.Lock(); lock.acquire()
threading.Timer(0.02, lock.release).start()
while not lock.acquire(blocking=False): pass""",
    "a loop looks at an event": """
event = threading.Event()
threading.Timer(0.02, event.set).start()
while not event.is_set(): pass""",
    "a thread works beside a loop": """
event, lock = threading.Event(), threading.Lock()
def work():
    time.sleep(0.02)
    for _ in range(20_000):
        with lock: pass
    event.set()
start(work); end = time.time() + 20
while not event.is_set(): pass
assert time.time() < end""",
    "a loop reads the clock under a lock": """
lock, news = threading.Lock(), []
def tell():
    time.sleep(0.02)
    with lock: news.append(1)
start(tell); end = time.time() + 20
while not news:
    with lock: assert min(time.time() for _ in range(50)) < end""",
}
OTHERS["a loop reads the clock under a semaphore"] = OTHERS[
    "a loop reads the clock under a lock"
].replace("threading.Lock()", "threading.Semaphore()")


def assert_reaches_its_end(source):
    run = run_source("x.py", f"{BEGIN}{source}\nos._exit(4)")
    assert "exited with code 4" in (run.unknown or run.failure.text)
    assert subprocess.run([sys.executable, Path("x.py")], check=False).returncode == 4


@pytest.mark.long(1)
def test_several_threads_wait_for_one_lock():
    assert_reaches_its_end(TWO_WAITERS)


@pytest.mark.long(3)
@pytest.mark.parametrize("name", OTHERS)
def test_a_program_ends_as_on_real_time(name):
    assert_reaches_its_end(OTHERS[name])


@pytest.mark.long(3)
def test_several_threads_read_stdin():
    source = """import json
def serve():
    for line in sys.stdin.buffer:
        request = json.loads(line); body = request["body"]
        body |= {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
        print(json.dumps({"src": request["dest"], "dest": request["src"], "body": body}), flush=True)
    os._exit(0)
threading.excepthook = lambda _: os._exit(5)
start(serve); start(serve); serve()"""
    run = run_source("x.py", BEGIN + source)
    assert (run.failure, run.unknown) == (None, "")
