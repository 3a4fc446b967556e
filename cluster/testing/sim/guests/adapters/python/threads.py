"""Runs threads and asyncio's executors on one real thread. Threads become greenlets, with `Scheduler` as gevent's loop."""

from __future__ import annotations

import contextlib
import functools
import itertools
import sys
import types
from collections.abc import Iterator
from typing import Any

from .errors import guard_gevent
from .files import Poll
from .lockstep import lockstep
from .patching import Function, patch, stand_in
from .refusals import THREADS, refuse
from .scheduler import scheduler
from .waits import replace_waits

_jobs: set[Function] = set()
"""The unfinished jobs of the default executor."""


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
        guard_gevent(gevent)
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


def has_other_threads() -> bool:
    """Tell whether real time would go on with another thread, or a job of an executor, while this one computes."""
    import threading

    # From Python 3.13 on, gevent leaves the main thread listed under two ids.
    return len(set(threading.enumerate())) > 1 or bool(_jobs)


def join_threads() -> None:
    """Wait for threads that outlive the main one. From Python 3.13 on, gevent would poll them every ms."""
    import threading

    if sys.version_info >= (3, 13):
        main = threading.current_thread()
        while others := [x for x in threading.enumerate() if not x.daemon and x is not main]:
            others[0].join()


def skip_idle_shutdown() -> None:
    """Let a program without other threads end at once. From Python 3.13 on, gevent would first sleep for 2 ms."""
    import threading

    if not has_other_threads():
        patch(threading, _shutdown=lambda: None)


def reads_stdin(job: Any) -> bool:
    """Tell whether a job of an executor begins with a read of stdin."""
    if isinstance(job, functools.partial):
        return any(map(reads_stdin, (job.func, *job.args[:1])))
    if isinstance(job, types.FunctionType):
        return job.__name__ == "<lambda>" and bool({"stdin", "input"} & {*job.__code__.co_names})
    return job is input or getattr(job, "__self__", None) in (sys.stdin, sys.stdin.buffer)


def run_job(future: Any, job: Function) -> None:
    """Run a job of an executor, and wake the event loop that waits for it."""
    import asyncio

    scheduler.is_in_job = not scheduler.gevent
    try:
        settle, result = future.set_result, job()
    except (Exception, SystemExit, asyncio.CancelledError) as error:
        settle, result = future.set_exception, error
    scheduler.is_in_job = False
    if not future.done():
        settle(result)
        Poll.wakes += 1


def _run_in_turn(workers: Any, future: Any, job: Function) -> None:
    with workers:
        run_job(future, job)
    _jobs.remove(job)


def _limit_workers(loop_class: Any) -> None:
    """A program may rely on a default executor that runs one job at a time."""
    import threading

    def set_default_executor(loop: Any, executor: Any) -> None:
        real(loop, executor)
        loop.raftdeck_workers = threading.Semaphore(executor._max_workers)

    real = loop_class.set_default_executor
    patch(loop_class, set_default_executor=set_default_executor)


@contextlib.contextmanager
def _only_in_this_thread(loop: Any) -> Iterator[None]:
    """Hide the running loop from the other threads. asyncio knows only the real one."""
    import asyncio

    import greenlet  # type: ignore[import-untyped]  # it comes with gevent

    def switched(_: str, threads: tuple[Any, Any]) -> None:
        asyncio._set_running_loop(loop if threads[1] is own else None)

    own, before = greenlet.getcurrent(), greenlet.settrace(switched)
    try:
        yield
    finally:
        greenlet.settrace(before)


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
            workers = getattr(loop, "raftdeck_workers", contextlib.nullcontext())
            _jobs.add(job)
            scheduler.gevent.spawn_raw(_run_in_turn, workers, future, job)
        elif reads_stdin(job):
            scheduler.conditions.append((lockstep.inbox.__len__, lambda _: run_job(future, job)))
        else:
            scheduler.run_callback(run_job, future, job)
        return future

    def alone(run: Function, *args: Any, **more: Any) -> Any:
        if vars(alone).setdefault("thread", threading.get_ident()) != threading.get_ident():
            refuse("it runs asyncio loops in two threads; run all coroutines on one loop")
        return run(*args, **more)

    def run_forever(loop: Any) -> None:
        is_shared = scheduler.gevent and asyncio._get_running_loop() is None
        with _only_in_this_thread(loop) if is_shared else contextlib.nullcontext():
            forever(loop)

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
    forever, until = base.run_forever, base.run_until_complete
    patch(base, run_until_complete=lambda loop, future: alone(until, loop, future))
    patch(base, run_forever=lambda loop: alone(run_forever, loop))
    _limit_workers(base)
