"""Connects this process to a Ray cluster, and runs functions there."""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from pathlib import Path
from typing import Any, Final, TypeVar

from cluster.spec import check_on, require_extra
from cluster.system.exits import UnfitEnvironmentError

CONNECT_S: Final = 25.0
"""Ray itself tries for minutes."""
RETRIES: Final = 5
"""How often Ray runs a task again after its worker has died."""
_PACKAGES: Final = ("cluster", "node", "wal")
_T = TypeVar("_T")


def connect(on: str) -> Any:
    """Return the module `ray`, connected. Ray brings our code to the hosts. Raises `CommandError`."""
    check_on(on)
    require_extra("ray", "ray")
    os.environ.setdefault("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "0")  # it would warn about GPUs
    # Ray would report a SIGTERM as a crash.
    os.environ.setdefault("RAY_DISABLE_FAILURE_SIGNAL_HANDLER", "1")
    import ray

    if ray.is_initialized():
        return ray
    root = Path(__file__).resolve().parents[3]
    code = {"py_modules": [str(root / name) for name in _PACKAGES], "excludes": ["__pycache__"]}
    quiet: dict[str, Any] = {"log_to_driver": False, "logging_level": logging.ERROR}
    address = "auto" if on == "ray" else on
    try:
        # In another thread, Ray also leaves our signal handlers alone.
        within(CONNECT_S, lambda: ray.init(address, runtime_env=code, **quiet))
    except Exception as error:  # Ray raises many kinds
        why = last_line(error)
        if "token" in str(error).lower():
            why = "it is not running, or its token is not in ~/.ray/auth_token or RAY_AUTH_TOKEN"
        advice = (
            "start it: ray get-auth-token --generate && ray start --head; see docs/how-to/hosts.md"
            if on == "ray"
            else "on that host, run: ray start --head --ray-client-server-port 10001"
        )
        raise UnfitEnvironmentError(f"cannot reach Ray (--on {on}): {why}; {advice}") from None
    return ray


def within(seconds: float, function: Callable[[], _T]) -> _T:
    """Call Ray in another thread, because without its head Ray ignores timeouts. Raises TimeoutError."""
    done = Future[_T]()

    def call() -> None:
        try:
            done.set_result(function())
        except Exception as error:  # the caller's thread raises it
            done.set_exception(error)

    threading.Thread(target=call, name="ray", daemon=True).start()
    if not wait([done], seconds).done:
        raise TimeoutError(f"no answer in {seconds:.0f} s")
    return done.result()


@contextlib.contextmanager
def connected(on: str) -> Iterator[Any]:
    """Give `connect(on)` for a while. Ray prints its warnings on stdout; meanwhile they go to stderr."""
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
    """Return the addresses of the living hosts. A host without CPUs only watches, so it is left out."""
    alive = [node for node in ray.nodes() if node["Alive"] and node["Resources"].get("CPU")]
    return sorted({node["NodeManagerAddress"] for node in alive})


def on_host(address: str) -> dict[str, Any]:
    """Return Ray's options for work that must run on one host, even if all its CPUs are taken."""
    return {"num_cpus": 0, "resources": {f"node:{address}": 0.001}}


def last_line(error: BaseException) -> str:
    """Return the gist of one of Ray's errors, which can have whole tracebacks."""
    lines = [line.strip() for line in str(error).splitlines() if any(map(str.isalpha, line))]
    return (lines[-1] if lines else type(error).__name__)[:300].rstrip(".")


class RayPool:
    """Runs functions as Ray's tasks, with one CPU each. See `cluster.sim.campaigns.parallel.Pool`."""

    def __init__(self, ray: Any, jobs: int | None = None) -> None:
        """At most `jobs` tasks run at a time; None: all CPUs of Ray. Raises `CommandError`."""
        self.cpus = cpus = int(ray.cluster_resources().get("CPU", 0))
        if not cpus:
            raise UnfitEnvironmentError(
                "Ray has no CPUs; add a host: ray start --address HEAD:6379"
            )
        self.size = jobs or 2 * cpus
        self._call = ray.remote(max_retries=RETRIES)(_call)

    def submit(self, function: Callable[..., _T], /, *arguments: Any) -> Future[_T]:
        """Begin a task. Its future raises `CommandError` if Ray cannot finish it."""
        result = Future[_T]()

        def finish(task: Future[_T]) -> None:
            if (error := task.exception()) is None:
                result.set_result(task.result())
            else:
                text = f"Ray could not run a task: {last_line(error)}; see docs/how-to/hosts.md"
                result.set_exception(UnfitEnvironmentError(text))

        try:
            self._call.remote(function, *arguments).future().add_done_callback(finish)
        except Exception as error:  # Ray raises many kinds
            raise UnfitEnvironmentError(f"Ray is lost: {last_line(error)}") from None
        return result


@contextlib.contextmanager
def pool_on(on: str, jobs: int | None = None) -> Iterator[RayPool | None]:
    """Give the pool for `--on`; None if that is empty. Its tasks end with the block."""
    if not on:
        yield None
        return
    with connected(on) as ray:
        yield RayPool(ray, jobs)


def _call(function: Callable[..., _T], *arguments: Any) -> _T:
    return function(*arguments)
