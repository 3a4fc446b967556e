"""The part of Ray that a supervisor uses, without a network. A test copies this file to `ray.py`.

Files beside it set the state of a host. With `HOST.cut`, calls wait. With `HOST.dead`, Ray does not list it.
With `HOST.deaf`, only the killing of actors waits. Each step of a keeper arrives twice, as after a broken connection.
`HOST.listed` and `HOST.refused` tell the test what has happened.
"""

import multiprocessing
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.4")
exceptions = SimpleNamespace(RayActorError=EOFError)


def mark(host, state):
    return Path(__file__).with_name(f"{host}.{state}")


def wait_while(host, *states):
    while any(mark(host, state).exists() for state in states):
        threading.Event().wait(0.02)


def is_initialized():
    return True


def nodes():
    alive = [host for host in HOSTS if not mark(host, "dead").exists()]
    for host in alive:
        mark(host, "listed").touch()
    return [{"Alive": True, "NodeManagerAddress": x, "Resources": {"CPU": 1}} for x in alive]


def get(future, timeout=None):
    return future.result(timeout)


def kill(handle):
    wait_while(handle.host, "cut", "deaf")
    handle.process.kill()


def remote(kind):
    def options(resources, **_):
        (name,) = resources
        return SimpleNamespace(remote=partial(Handle, kind, name.removeprefix("node:")))

    return SimpleNamespace(options=options)


def serve(kind, pipe):
    instance = kind()
    with suppress(EOFError):
        while True:
            name, arguments, keywords = pipe.recv()
            try:
                for _ in range(2 if name == "step" else 1):
                    result = getattr(instance, name)(*arguments, **keywords)
            except OSError as error:
                result = error
            pipe.send(result)


class Handle:
    def __init__(self, kind, host):
        context = multiprocessing.get_context("spawn")
        self.host, self.calls = host, ThreadPoolExecutor(1)
        self.pipe, far_end = context.Pipe()
        self.process = context.Process(target=serve, args=(kind, far_end))
        self.process.start()
        far_end.close()

    def call(self, name, *arguments, **keywords):
        wait_while(self.host, "cut")
        self.pipe.send((name, arguments, keywords))
        result = self.pipe.recv()
        if isinstance(result, OSError):
            mark(self.host, "refused").touch()
            raise result
        return result

    def __getattr__(self, name):
        return SimpleNamespace(remote=partial(self.calls.submit, self.call, name))
