"""Connects this process to a Ray cluster, and runs functions there.

`on` is the value of `--on`: "ray" for the Ray cluster that this machine belongs to, or the address of a Ray cluster.
The *head* is the host that coordinates Ray.
"""

import contextlib
import logging
import os
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from functools import partial
from pathlib import Path
from typing import Any, Final

from cluster.common.exits import CommandError, UnfitEnvironmentError
from cluster.emulator.spec import check_on, require_extra
from cluster.emulator.supervisor.hosts.code import code_digest, packages, require_code
from node.console import say

CONNECT_S: Final = 25.0
"""Ray itself tries for minutes."""
RETRIES: Final = 5
"""How often Ray runs a task again after its worker has died."""
WATCH_S: Final = 1.0
"""How often Ray is asked for its hosts."""


def connect(on: str) -> Any:
    """Connect to Ray, which ships our code to the hosts, and return the module `ray`. Raises `CommandError`."""
    check_on(on)
    if on == "ray" and os.environ.get("RAY_ADDRESS") == "local":
        raise UnfitEnvironmentError(
            "RAY_ADDRESS=local would start a new Ray, which calls cloud metadata services; unset it, and"
            " start Ray as docs/how-to/hosts.md describes"
        )
    require_extra("ray", "ray")
    os.environ.setdefault("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "0")  # it would warn about GPUs
    # Ray would report a SIGTERM as a crash.
    os.environ.setdefault("RAY_DISABLE_FAILURE_SIGNAL_HANDLER", "1")
    import ray

    if ray.is_initialized():
        return ray
    runtime_env: dict[str, Any] = {
        "py_modules": list(map(str, packages())),
        "excludes": ["__pycache__"],
    }
    quiet: dict[str, Any] = {"log_to_driver": False, "logging_level": logging.ERROR}
    address = "auto" if on == "ray" else on
    try:
        # Without a working directory, workers import first from the path of our current directory,
        # where their host may have an older checkout.
        with tempfile.TemporaryDirectory(prefix="raftdeck-") as directory:
            Path(directory, "code.sha256").write_text(code_digest(), encoding="ascii")
            runtime_env["working_dir"] = directory
            # In another thread, Ray also leaves our signal handlers alone.
            within(CONNECT_S, lambda: ray.init(address, runtime_env=runtime_env, **quiet))
    except Exception as error:  # Ray raises many kinds
        raise _unreachable(on, error) from None
    return ray


def _unreachable(on: str, error: Exception) -> UnfitEnvironmentError:
    """Return the error for a failed connection to Ray, with advice."""
    if "token" in str(error).lower():
        why = "it is not running, or its token is not in ~/.ray/auth_token or RAY_AUTH_TOKEN"
    else:
        why = last_line(error)
    if on == "ray":
        advice = (
            "start it: ray get-auth-token --generate && ray start --head; see docs/how-to/hosts.md"
        )
    else:
        advice = "on that host, run: ray start --head --ray-client-server-port 10001"
    return UnfitEnvironmentError(f"cannot reach Ray (--on {on}): {why}; {advice}")


def in_thread[T](function: Callable[[], T]) -> Future[T]:
    """Run a function in a new thread, and return its future.

    The caller can then stop waiting. Ray's own timeouts do not work while its head is unreachable.
    """
    done = Future[T]()

    def call() -> None:
        try:
            done.set_result(function())
        except Exception as error:  # the caller's thread raises it
            done.set_exception(error)

    threading.Thread(target=call, name="ray", daemon=True).start()
    return done


def within[T](seconds: float, function: Callable[[], T]) -> T:
    """Run a function in a new thread, and return its result. Raises TimeoutError after `seconds`."""
    done = in_thread(function)
    if not wait([done], seconds).done:
        raise TimeoutError(f"no answer in {seconds:.0f} s")
    return done.result()


@contextlib.contextmanager
def connected(on: str) -> Iterator[Any]:
    """Connect to Ray for the block, unless this process is connected already.

    Ray prints its warnings on stdout, so stdout goes to stderr meanwhile.
    """
    if "ray" in sys.modules and sys.modules["ray"].is_initialized():
        yield sys.modules["ray"]
        return
    with contextlib.redirect_stdout(sys.stderr):
        ray = connect(on)
        try:
            yield ray
        finally:
            ray.shutdown()


def hosts_of(ray: Any) -> list[str]:
    """Return the addresses of the living hosts. A host without CPUs is not meant for work, so it is left out."""
    alive = [node for node in ray.nodes() if node["Alive"] and node["Resources"].get("CPU")]
    return sorted({node["NodeManagerAddress"] for node in alive})


def on_host(address: str) -> dict[str, Any]:
    """Return Ray's options for work that must run on one host, even if all its CPUs are taken."""
    # Each host has 1.0 of the resource `node:ADDRESS`. Asking for a tiny share pins the work to that host.
    return {"num_cpus": 0, "resources": {f"node:{address}": 0.001}}


def last_line(error: BaseException) -> str:
    """Return the last line of text in an error, cut to 300 characters. Ray's errors can contain whole tracebacks."""
    lines = [line.strip() for line in str(error).splitlines() if any(map(str.isalpha, line))]
    line = lines[-1] if lines else type(error).__name__
    return line[:300].rstrip(".")


class RayPool:
    """Runs functions as Ray's tasks, with one CPU each. See `cluster.testing.sim.campaigns.parallel.Pool`.

    Ray retries a task when the connection to its worker breaks, which takes minutes if the host dies silently.
    It declares the host dead much earlier, but does not tell which tasks ran there. So the pool then submits
    all unfinished tasks again. They are deterministic, and the first result counts.
    """

    def __init__(self, ray: Any, jobs: int | None = None) -> None:
        """Callers submit at most `jobs` tasks at a time; None: two per CPU of Ray. Raises `CommandError`."""
        self.cpus = cpus = int(ray.cluster_resources().get("CPU", 0))
        if not cpus:
            raise UnfitEnvironmentError(
                "Ray has no CPUs; add a host: ray start --address HEAD:6379"
            )
        self.size = jobs or 2 * cpus
        self._call = ray.remote(max_retries=RETRIES)(call_checked)
        self._ray = ray
        self._unfinished: dict[Future[Any], tuple[Any, ...]] = {}
        """By the caller's future: the function and its arguments, so that they can be submitted again."""
        self._closing = threading.Event()
        self._watcher = threading.Thread(target=self._watch, name="hosts", daemon=True)
        self._watcher.start()

    def submit[T](self, function: Callable[..., T], /, *arguments: Any) -> Future[T]:
        """Begin a task. Its future raises `CommandError` if Ray cannot finish it."""
        result = Future[T]()
        call = (function, *arguments)
        self._unfinished[result] = call
        try:
            self._begin(result, call)
        except Exception as error:  # Ray raises many kinds
            raise UnfitEnvironmentError(f"Ray is lost: {last_line(error)}") from None
        return result

    def close(self) -> None:
        """Stop resubmitting tasks. Call it before `ray.shutdown`, because a task after that would start a new Ray."""
        self._closing.set()
        self._unfinished.clear()
        self._watcher.join(CONNECT_S)

    def _begin(self, result: Future[Any], call: tuple[Any, ...]) -> None:
        """Start a task for `call`, a function with its arguments. The task's outcome goes to `result`."""
        task = self._call.remote(code_digest(), *call).future()
        task.add_done_callback(partial(self._finish, result))

    def _finish[T](self, result: Future[T], task: Future[T]) -> None:
        """Pass the outcome of a task to the caller's future, unless another task for the same call was first."""
        if self._unfinished.pop(result, None) is None:
            return
        error = task.exception()
        if error is None:
            result.set_result(task.result())
            return
        cause = getattr(error, "cause", error)  # Ray wraps what the function has raised
        if isinstance(cause, CommandError):
            result.set_exception(cause)
        else:
            text = f"Ray could not run a task: {last_line(error)}; see docs/how-to/hosts.md"
            result.set_exception(UnfitEnvironmentError(text))

    def _watch(self) -> None:
        """Submit all unfinished tasks again whenever Ray loses a host. Runs in its own thread."""
        known: dict[str, str] = {}  # the hosts at the last check: address by Ray's node id
        while not self._closing.is_set():
            with contextlib.suppress(Exception):  # Ray is lost; the tasks report that
                nodes = [node for node in self._ray.nodes() if node["Alive"]]
                alive = {node["NodeID"]: node["NodeManagerAddress"] for node in nodes}
                lost = sorted(address for node_id, address in known.items() if node_id not in alive)
                if lost:
                    has_cpus = any(node["Resources"].get("CPU") for node in nodes)
                    consequence = "run on the other hosts" if has_cpus else "wait for a new host"
                    say(f"Ray has lost {', '.join(lost)}; the unfinished seeds {consequence}")
                    for result, call in self._unfinished.copy().items():
                        self._begin(result, call)
                known = alive
            self._closing.wait(WATCH_S)


@contextlib.contextmanager
def pool_on(on: str, jobs: int | None = None) -> Iterator[RayPool | None]:
    """Yield a pool on the Ray cluster `on`, or None if `on` is empty. Its tasks end with the block."""
    if not on:
        yield None
        return
    with connected(on) as ray, contextlib.closing(RayPool(ray, jobs)) as pool:
        yield pool


def call_checked[T](digest: str, function: Callable[..., T], *arguments: Any) -> T:
    """On a host: check that its code has the caller's `digest`, then run the function. Every task does this."""
    require_code(digest)
    return function(*arguments)
