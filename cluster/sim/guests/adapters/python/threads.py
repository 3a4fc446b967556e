"""Runs threads and asyncio's executors on one real thread. Threads become greenlets, with `Scheduler` as gevent's loop."""

from __future__ import annotations

import functools
import itertools
import sys
import types
from typing import Any

from cluster.sim.guests.adapters.python.files import Poll
from cluster.sim.guests.adapters.python.lockstep import lockstep
from cluster.sim.guests.adapters.python.patching import Function, patch, stand_in
from cluster.sim.guests.adapters.python.refusals import THREADS, refuse
from cluster.sim.guests.adapters.python.scheduler import scheduler
from cluster.sim.guests.adapters.python.waits import replace_waits


def replace_threads(packages: str) -> None:
    """Turn threads into greenlets, or refuse them if there is no gevent."""
    import threading

    sys.path.append(packages)
    try:
        import gevent.monkey
    except (ImportError, SyntaxError):  # it is missing, or for another version of Python
        patch(threading.Thread, start=lambda _: refuse(THREADS))
        patch(threading.Condition, wait=lambda *_, **__: refuse(THREADS))
    else:
        gevent.config.loop = [lambda **_: scheduler]
        gevent.config.track_greenlet_tree = False
        gevent.monkey.patch_thread(Event=False)
        scheduler.gevent = gevent
        replace_waits()
    sys.path.pop()
    _count_polls_of_queues()


def _count_polls_of_queues() -> None:
    """A loop that only polls into a queue must let the thread run that fills it."""
    import queue

    def counted(look: Function) -> Function:
        def poll(self: Any) -> Any:
            lockstep.polls += 1
            scheduler.pause_loop()
            return look(self)

        return poll

    looks = {name: counted(getattr(queue.Queue, name)) for name in ("empty", "get_nowait")}
    patch(queue, Queue=stand_in(queue.Queue, **looks))


def join_threads() -> None:
    """Wait for threads that outlive the main one. From Python 3.13 on, gevent would poll them every ms."""
    import threading

    if sys.version_info >= (3, 13):
        main = threading.current_thread()
        while others := [x for x in threading.enumerate() if not x.daemon and x is not main]:
            others[0].join()


def reads_stdin(job: Any) -> bool:
    """Tell whether a job of an executor begins with a read of stdin."""
    if isinstance(job, functools.partial):
        return any(map(reads_stdin, (job.func, *job.args[:1])))
    if isinstance(job, types.FunctionType):
        return job.__name__ == "<lambda>" and bool({"stdin", "input"} & {*job.__code__.co_names})
    return job is input or getattr(job, "__self__", None) in (sys.stdin, sys.stdin.buffer)


def run_job(future: Any, job: Function) -> None:
    """Run a job of an executor, and wake the event loop that waits for it."""
    scheduler.is_in_job = not scheduler.gevent
    try:
        settle, result = future.set_result, job()
    except (Exception, SystemExit) as error:
        settle, result = future.set_exception, error
    scheduler.is_in_job = False
    if not future.done():
        settle(result)
        Poll.wakes += 1


def replace_asyncio() -> None:
    """Run executors without real threads, and order sets of tasks and futures the same way in each run."""
    import asyncio
    import concurrent.futures
    import threading

    def run_in_executor(loop: Any, executor: Any, function: Function, *args: Any) -> Any:
        if executor and scheduler.gevent:
            return asyncio.wrap_future(executor.submit(function, *args), loop=loop)
        future, job = loop.create_future(), functools.partial(function, *args)
        if scheduler.gevent:
            scheduler.gevent.spawn_raw(run_job, future, job)
        elif reads_stdin(job):
            scheduler.conditions.append((lockstep.inbox.__len__, lambda _: run_job(future, job)))
        else:
            scheduler.run_callback(run_job, future, job)
        return future

    def alone(run: Function, *args: Any, **more: Any) -> Any:
        if vars(alone).setdefault("thread", threading.get_ident()) != threading.get_ident():
            refuse("it runs asyncio loops in two threads; run all coroutines on one loop")
        return run(*args, **more)

    def number(self: Any) -> Any:
        self.raftdeck_hash = getattr(self, "raftdeck_hash", next(numbers))
        return self.raftdeck_hash

    numbers, completed, start = itertools.count(), asyncio.as_completed, asyncio.ensure_future
    base, future = asyncio.BaseEventLoop, stand_in(asyncio.Future, __hash__=number)
    patch(asyncio, Future=future)
    patch(concurrent.futures.Future, __hash__=number)
    patch(threading.Thread, __hash__=number)
    patch(asyncio.tasks, Task=type("Task", (asyncio.Task,), {"__hash__": number}))
    patch(asyncio, as_completed=lambda jobs, **more: completed(list(map(start, jobs)), **more))
    patch(asyncio, run=functools.partial(alone, asyncio.run))
    patch(base, create_future=lambda loop: future(loop=loop), run_in_executor=run_in_executor)
    for run in (base.run_forever, base.run_until_complete):
        patch(base, **{run.__name__: lambda *args, run=run, **more: alone(run, *args, **more)})
