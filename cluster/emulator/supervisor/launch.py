"""Starts a supervisor for `LocalCluster.launch`, and waits for its report.

The *report* is one JSON document on a pipe, which says whether the cluster has started. The *lifeline* is a descriptor
by which the supervisor notices the end of its launcher. A *program* is what the nodes run, if not the default node.
"""

import contextlib
import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from cluster.common.arguments import check_has, check_type
from cluster.common.exits import (
    CommandError,
    MissingExtraError,
    UnfitEnvironmentError,
    UsageError,
)
from cluster.common.files.endpoints import Api
from cluster.common.files.paths import (
    check_socket_paths,
    make_private,
    run_dir_of,
)
from cluster.common.files.set_aside import undo_interrupted_recovery
from cluster.emulator.kind.engines import require_engine
from cluster.emulator.kind.names import DEFAULT_KIND
from cluster.emulator.knobs.hardware import fitted_spec
from cluster.emulator.spec import (
    ClusterSpec,
    load_spec,
    require_codec,
    require_extra,
    require_kafka_client,
)
from cluster.emulator.supervisor.children.child import cause_in
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.emulator.supervisor.children.installation import Installation
from node.config import user_ids
from node.system.machine import raise_descriptor_limit
from node.system.waiting import readable
from wal.common.extras import NO_INSTALL, ExtraError

if TYPE_CHECKING:
    from cluster.emulator.supervisor.children.processes import NodeProgram

LAUNCH_TIMEOUT_S: Final = 20.0
ERROR_BYTES_MAX: Final = 64 << 10


def start_supervisor(spec: ClusterSpec, lifeline: int, program: NodeProgram | None) -> Path:
    """Check the spec, start a supervisor, and wait until it has started the nodes. Return the run directory.

    If the data directory already holds a cluster, that cluster's id is kept, so that clients recognize it.
    """
    check_type("spec", spec, ClusterSpec, "a ClusterSpec")
    if program is not None:
        check_has("program", program, "is_guest", "a NodeProgram (see NodeProgram.of_guest)")
    spec, program = _fitted(spec, program)
    _check_users(spec.open_to)
    installations = require_extras(spec)
    if program is not None and spec.on:  # `on` puts the nodes on the hosts of a Ray cluster
        raise UsageError("on: a custom node program runs only on this machine")
    undo_interrupted_recovery(spec.data_dir)
    if (stored := load_spec(spec.data_dir)) is not None:
        spec = replace(spec, cluster_id=stored.cluster_id)
    spec = fitted_spec(spec, stored)
    # An emulated disk reaches this kind of node only through a tracer, so the machine must support tracing.
    if spec.kind.needs_watcher and spec.hardware.has_disks:
        from cluster.emulator.faults.guests import check_watchable

        check_watchable("an emulated disk", spec.kind)
    run_dir = run_dir_of(spec.name)
    make_private(run_dir.parent)
    check_socket_paths(run_dir, spec.nodes)
    raise_descriptor_limit()  # for the launcher's own clients
    _spawn_supervisor(spec, run_dir, lifeline, program, installations)
    return run_dir


def _check_users(open_to: str) -> None:
    """Raise `UsageError` if `--open-to` names a user that this machine does not have."""
    for name, user_id in user_ids(open_to).items():
        if user_id is None:
            raise UsageError(
                f"--open-to: this machine has no user {name!r}; give existing users, or only `all` or `owner`"
            )


def _spawn_supervisor(
    spec: ClusterSpec,
    run_dir: Path,
    lifeline: int,
    program: NodeProgram | None,
    installations: dict[Api, Installation],
) -> None:
    """Start the supervisor's process in a session of its own, and wait for its report. Raises `CommandError`."""
    report_read, report_write = os.pipe()
    command = [sys.executable, "-P", "-m", f"{__package__}.main", "--spec", "-"]
    command += ["--data-dir", str(spec.data_dir), "--run-dir", str(run_dir)]
    command += ["--report-fd", str(report_write), "--lifeline-fd", str(lifeline)]
    if program is not None:
        command += ["--node-program", program.encode()]
    if installations:
        command += ["--gateway-installations", msgspec.json.encode(installations).decode()]
    try:
        process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            cwd="/",
            env=module_environment() | {NO_INSTALL: "1"},
            pass_fds=[report_write, lifeline],
            start_new_session=True,
        )
    finally:
        os.close(report_write)
    with contextlib.closing(os.fdopen(report_read, "rb")) as report:
        _await_report(process, spec, report.fileno())
    _forget_child(process)


def _fitted(
    spec: ClusterSpec, program: NodeProgram | None
) -> tuple[ClusterSpec, NodeProgram | None]:
    """Return the spec and the program, completed so that both name the same kind of node. Raises `UsageError`."""
    # A kind without a `flag` (such as `--bin`) needs no program from the user, so its own module is the program.
    if program is None and spec.kind_name and not spec.kind.flag:
        from cluster.emulator.supervisor.children.processes import NodeProgram

        program = NodeProgram(spec.kind.module, kind_name=spec.kind_name)
    kind = DEFAULT_KIND if program is None else program.kind
    if program is not None:
        spec = kind.hooks.fit_spec(spec, program)
        if kind.flag and spec.kind.module == kind.module:
            # Kinds that share a module can differ in their network. A stored cluster keeps the kind that it has.
            program = replace(program, kind_name=spec.kind_name)
            kind = program.kind
    if spec.kind is not kind:
        remedy = f"{spec.kind.start_advice}, or start another cluster with --name"
        raise UsageError(f"cluster {spec.name!r} runs {spec.kind.title}; {remedy}")
    return spec, program


def require_extras(spec: ClusterSpec) -> dict[Api, Installation]:
    """Check or install the optional packages that this cluster needs. Its processes install nothing themselves.

    Return, by API, the other installation that must run the gateways because this one lacks their libraries.
    """
    if spec.on:
        require_extra("ray", "ray")
    installations = _gateway_installations(spec)
    if spec.kafka and not spec.kind.needs_ports:
        require_kafka_client("reading the status of a real Kafka")
    if spec.metrics:
        require_extra("metrics", "prometheus_client")
    if spec.registry:
        require_extra("schemas", "avro")
    if spec.flight:
        require_extra("flight", "grpc")
    if spec.has_archiver or spec.flight:
        require_extra("analytics", "datafusion")
    require_engine(spec.engine)
    require_codec(spec.compression)
    return installations


def _gateway_installations(spec: ClusterSpec) -> dict[Api, Installation]:
    """Find libraries for the gateways. Return the other installations that have them. Raises `MissingExtraError`."""
    if not (spec.apis and spec.kind.needs_ports):
        return {}
    from cluster.emulator.supervisor.children.gateway_libraries import installation_for

    try:
        return {api: other for api in spec.apis if (other := installation_for(api))}
    except ExtraError as error:
        raise MissingExtraError(str(error)) from None


def _await_report(process: subprocess.Popen[bytes], spec: ClusterSpec, report: int) -> None:
    """Send the specification, and wait until the supervisor reports its start. Raises `CommandError` if it fails."""
    assert process.stdin is not None
    assert process.stderr is not None
    with contextlib.suppress(BrokenPipeError), process.stdin:
        process.stdin.write(spec.to_json().encode())
    timeout_s = 3 * LAUNCH_TIMEOUT_S if spec.on else LAUNCH_TIMEOUT_S  # connecting to Ray is slow
    try:
        ready = readable([report], timeout_s)
    except KeyboardInterrupt:
        process.terminate()
        process.wait()
        raise
    line = os.read(report, ERROR_BYTES_MAX) if ready else b""
    if line:
        document = json.loads(line)
        if document["ok"]:
            return
        process.wait()
        process.stderr.close()
        raise CommandError.decode(document)
    # No report came: the supervisor has crashed or hangs. Its stderr may say why.
    process.kill()
    cause = cause_in(process.stderr.read(ERROR_BYTES_MAX))
    process.stderr.close()
    process.wait()
    raise start_failure(cause or "it printed no error")


def start_failure(cause: str) -> UnfitEnvironmentError:
    """Return the error for a supervisor that has crashed during its start."""
    return UnfitEnvironmentError(f"the supervisor did not start: {cause}; see: raftdeck doctor")


def _forget_child(process: subprocess.Popen[bytes]) -> None:
    """Let the supervisor run on without this process. Commands find it through its run directory."""
    assert process.stderr is not None
    process.stderr.close()
    process.returncode = 0  # otherwise Popen complains when it is deleted
