"""`raftdeck up` and `raftdeck down`: start and stop a cluster.

The *supervisor* is the process that starts and watches the nodes. Its *run directory* exists only while the cluster
runs; the *data directory* stays. A *spec* is a cluster's configuration, and a *frame* is its status at one moment.
A *recipe* says how to run a real server (`--server`), and may divide its nodes into *parts*.
"""

import contextlib
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import CommandError, Exit, NoClusterError
from cluster.common.files.endpoints import SERVICES
from cluster.common.files.set_aside import undo_interrupted_recovery
from cluster.common.names import NUMBERED
from dashboard.cli.common import guests, own_client, progress, servers
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import cluster_option, json_option, on_option
from dashboard.cli.common.output import name_in_advice, note, print_json
from dashboard.cli.common.settings import node_options, setting_option

if TYPE_CHECKING:
    from cluster.common.files.paths import Holder
    from cluster.emulator.local import LocalCluster
    from cluster.emulator.spec import ClusterSpec
    from cluster.emulator.status.frames import ClusterFrame
    from cluster.emulator.supervisor.children.processes import NodeProgram
    from wal.policy import SyncPolicy

SILENT_S: Final = 5.0
"""`down` says why it waits after this long."""
_DOWN: Final = "raftdeck down"
_SLOW_STOP: Final = "waiting for the nodes to stop; one with a slow disk first finishes its writes"
RECORDING_BYTES: Final = 64 << 20
"""`cluster.emulator.recording.writer` says how long that lasts."""
_POLICY: Final[tuple[str, ...]] = ("segment_bytes", "fill_step_bytes", "prepare")


@verb(
    "up",
    example="raftdeck up -n 5 --detach\n"
    "raftdeck up --data ./deck --groups 4   # Ctrl-C ends it, its data stays\n"
    "raftdeck up -n 5 --slow                 # for a class; then: raftdeck dash\n"
    "raftdeck up --disk 10MB/s,2ms --nic 2MB/s --regions us:2,eu:2,asia:1\n"
    "raftdeck up --etcd --engine lmdb        # then: etcdctl put colour blue\n"
    "raftdeck up --kafka                     # then: kcat -b 127.0.0.1 -L\n"
    "raftdeck up --kafka --registry          # then: curl 127.0.0.1:8081/subjects\n"
    "raftdeck up --metrics 9464              # then: curl 127.0.0.1:9464/metrics\n"
    "raftdeck up -n 5 --on ray               # spread over the hosts of Ray\n"
    "raftdeck up --bin ./my_node.py -w lin-kv   # your own node; then: raftdeck dash\n"
    "raftdeck up --server etcd               # the real etcd, or kafka, or a recipe\n"
    "raftdeck up --server my.toml --client my_client.py   # then: raftdeck tune --load on\n"
    "raftdeck up --wal low_latency,io=direct\n"
    "raftdeck up --power-loss --detach       # then: raftdeck disk powercut all",
)
@setting_option("nodes", "-n", "--node-count")
@setting_option("name")
@setting_option("data")
@click.option("-d", "--detach", is_flag=True, help="Return when the cluster is ready.")
@click.option(
    "--timeout",
    type=float,
    metavar="S",
    help="Seconds to wait until the cluster is ready; with --on, 80 more."
    " [20 or the recipe's, and 30 for each GiB of data]",
)
@click.option(
    "--most",
    is_flag=True,
    help="Succeed once a majority is up. Nodes that cannot start are named and stay down.",
)
@click.option(
    "--record/--no-record",
    default=None,
    help="Record what happens, for `raftdeck replay`. [--record]",
)
@click.option(
    "--etcd/--no-etcd",
    default=None,
    help="Serve etcd's API on 127.0.0.1. [--no-etcd]",
)
@click.option(
    "--kafka/--no-kafka",
    default=None,
    help="Serve Kafka's API on 127.0.0.1. [--no-kafka]",
)
@click.option(
    "--registry/--no-registry",
    default=None,
    help="Serve Confluent's schema registry on 127.0.0.1. [--no-registry]",
)
@click.option(
    "--flight/--no-flight",
    default=None,
    help="Serve logs and queries with Arrow Flight on 127.0.0.1. [--no-flight]",
)
@click.option(
    "--archive/--no-archive",
    default=None,
    help="Run an archiver, for `raftdeck archive` and `raftdeck view`. [--no-archive]",
)
@click.option(
    "--telemetry/--no-telemetry",
    default=None,
    help="Also write metrics, events and traces to the log `telemetry`. [--no-telemetry]",
)
@click.option(
    "--metrics",
    metavar="[HOST:]PORT",
    help="Serve metrics for Prometheus, on 127.0.0.1. Another HOST serves them to everybody who reaches it."
    " 0: any free port. [off]",
)
@servers.server_options
@own_client.client_options
@guests.program_options
@guests.workload_option
@on_option("the nodes")
@node_options
@click.option(
    "--power-loss/--no-power-loss",
    default=None,
    help="Simulate power loss: unsynced data stays in memory, so a killed node loses it."
    " With --server or --bin, raftdeck watches the nodes' own files. `raftdeck disk powercut` needs this, and so"
    " do most disk faults of a real server. [--no-power-loss]",
)
@json_option
def up(
    detach: bool,
    timeout: float | None,
    most: bool,
    record: bool | None,
    as_json: bool,
    **settings: Any,
) -> None:
    """Start a cluster, or start one again from its data directory.

    Without --detach the cluster runs until Ctrl-C, and raftdeck prints its events. The name
    and the numbers of nodes and groups are fixed when the data directory is created, and only `tune`
    changes the engine. With --server, the
    default name is that of the server.
    """
    from cluster.emulator.local import remove_leftovers

    for name in remove_leftovers():
        note(f"removed the run directory of cluster {name!r}, whose supervisor died")
    server = own_client.take_for_load(settings, servers.take_server(settings))
    program = guests.take_program(settings) or server
    # `server` is the nodes' program, and `server.server` its recipe, which gives the default name.
    if server and server.server and settings["name"] is None and settings["data"] is None:
        settings["name"] = server.server.name
    if record is not None:
        settings["recording_bytes"] = RECORDING_BYTES if record else 0
    if settings["metrics"] == "off":
        settings["metrics"] = ""
    spec = chosen_spec({name: value for name, value in settings.items() if value is not None})
    if spec.wal.commit == "buffered":
        note("buffered logs: acknowledged writes survive a killed process, but not a power cut")
    if not server:
        for warning in spec.idle_settings():
            note(f"warning: {warning}")
    began = time.monotonic()
    # Even with --detach, the cluster ends with this process until `_hand_over` detaches it.
    cluster = _launch(spec, program)
    with contextlib.closing(cluster):
        try:
            name_in_advice(str(spec.data_dir) if settings["data"] else spec.name)
            _warn_of_settings(cluster.spec)
            with progress.showing("waiting until the nodes are ready"):
                frame = cluster.wait_ready(timeout, most=most)
            if not detach:
                _announce(cluster, frame, time.monotonic() - began, as_json=as_json)
                _watch(cluster)
        except BaseException as error:
            _give_up(cluster, error)
            raise
        if detach:
            _hand_over(cluster, frame, time.monotonic() - began, as_json=as_json)


def _launch(spec: ClusterSpec, program: NodeProgram | None) -> LocalCluster:
    """Start the supervisor, which starts the nodes, and return the connection to it."""
    from cluster.common.files.paths import run_dir_of
    from cluster.emulator.local import LocalCluster
    from cluster.emulator.supervisor.control import refuse_other_version

    refuse_other_version(run_dir_of(spec.name))
    try:
        with progress.showing("starting the supervisor"):
            return LocalCluster.launch(spec, program)
    except KeyboardInterrupt:
        note("interrupted: the cluster stops")
        raise


def _hand_over(
    cluster: LocalCluster, frame: ClusterFrame, ready_s: float, *, as_json: bool
) -> None:
    """For `--detach`: announce a cluster, and leave it running.

    Ctrl-C during the announcement still stops the cluster. After an error in writing to stdout, it keeps running.
    """
    try:
        _announce(cluster, frame, ready_s, as_json=as_json)
        for event in frame.events:  # without --detach, `_watch` prints these
            if event.kind == "doubt":  # the kind of the supervisor's warnings
                note(f"warning: {event.text}")
    except KeyboardInterrupt as error:
        _give_up(cluster, error)
    finally:
        cluster.detach()


def _warn_of_settings(spec: ClusterSpec) -> None:
    """Warn of ports that other users can reach, and of timers that do not fit the emulated hardware."""
    from cluster.emulator.knobs.hardware import setting_warnings
    from cluster.emulator.knobs.timers import fitting_timers, timer_warning
    from node.config import ETCD_ELECTION_MS, OWNER

    if spec.open_to != OWNER:
        note(
            f"other users can use the ports (--open-to {spec.open_to}); --open-to {OWNER} closes them at the next start"
        )
    for warning in setting_warnings(spec):
        note(f"warning: {warning}")
    if spec.kind.runs_raft:
        if warning := timer_warning(spec.timers_at(slow=False), spec.hardware):
            note(f"warning: {warning}")
        return
    # raftdeck does not set the timers of other programs, so compare with etcd's default timeout.
    needed_ms = fitting_timers(spec.hardware).election_ms_min
    if needed_ms > ETCD_ELECTION_MS:
        note(
            f"warning: these nodes keep their own timers, and this hardware needs an election timeout of about {needed_ms} ms"
        )


def chosen_spec(given: dict[str, Any]) -> ClusterSpec:
    """Return the spec of the cluster to start.

    The `given` settings take precedence over those in the data directory, and those over the defaults.
    """
    from cluster.common.files.paths import DEFAULT_NAME, default_data_dir
    from cluster.emulator.knobs.hardware import unfitted_spec, with_hardware, with_zero_as
    from cluster.emulator.knobs.timers import names_timeouts, with_fitting_timers
    from cluster.emulator.spec import ClusterSpec, load_spec
    from cluster.emulator.supervisor.launch import require_extras
    from wal.compression import CODECS, MissingCodecError, require

    if "data" in given:
        data_dir = Path(given.pop("data")).expanduser().absolute()
    else:
        data_dir = default_data_dir(given.get("name", DEFAULT_NAME))
    undo_interrupted_recovery(data_dir)
    stored = load_spec(data_dir)
    # Undo the longer timers that an earlier start chose for its emulated hardware, which may change now.
    base = (
        unfitted_spec(stored) if stored else ClusterSpec(given.get("name", DEFAULT_NAME), data_dir)
    )
    if given.get("guests"):
        # The nodes of --bin count from n0, which internally has the highest number. So first find the number
        # of nodes, which --regions may set (n1 stands in for n0 meanwhile), and then translate n0 in the settings.
        nodes = with_hardware(with_zero_as(given, 1), stored).get("nodes", base.nodes)
        given = with_zero_as(given, nodes)
    given = with_hardware(given, stored)
    policy_fields = {name: given.pop(name) for name in _POLICY if name in given}
    changes = given | {"wal": replaced_policy(base, given.pop("wal", ""), policy_fields)}
    # Once the user has chosen election timeouts, later starts do not adapt them either.
    changes["keeps_timers"] = base.keeps_timers or names_timeouts(given)
    spec = replace(base, **with_fitting_timers(changes, base))
    require_extras(spec)  # before the launch, so that an installation does not count as start time
    try:
        require(CODECS[spec.compression])
    except MissingCodecError as error:
        raise CommandError(Exit.UNFIT, str(error)) from None
    return spec


def replaced_policy(base: ClusterSpec, text: str, changes: dict[str, Any]) -> SyncPolicy:
    """Return the WAL policy of `base`, changed first by `text` (the value of `--wal`), then by the fields in `changes`.

    Raises `CommandError` if the fields contradict each other.
    """
    from wal.policy import policy_of_text

    words = (f"{name}={value}" for name, value in changes.items())
    try:
        return policy_of_text(",".join((text, *words)), base.wal)
    except ValueError as error:
        raise CommandError(Exit.USAGE, f"log policy: {error}") from None


def _announce(cluster: LocalCluster, frame: ClusterFrame, ready_s: float, *, as_json: bool) -> None:
    """Print that a cluster is ready, with its addresses and its data directory."""
    from cluster.emulator.local import node_error

    spec = cluster.spec
    down = [member for member in frame.nodes if not member.process.state.alive]
    for member in down:
        note(str(node_error(member, names=spec.names)))
    if as_json:
        print_json(_up_document(cluster, frame, [member.node for member in down], ready_s))
        return
    total = len(frame.nodes)
    count = f"{total - len(down)} of {total}" if down else f"{total}"
    noun = "node" if total == 1 else "nodes"
    state = _state_phrase(spec, frame)
    click.echo(f"cluster {spec.name}: {count} {noun} up, {state}, ready in {ready_s:.2f} s")
    for name, addresses in _endpoints(cluster).items():
        click.echo(f"{name}: {','.join(addresses.values())}")
    for service in spec.services:
        click.echo(f"{service}: {cluster.service_url(service)}")
    if spec.metrics:
        click.echo(f"metrics: {cluster.metrics_url()}")
    _print_hosts(spec, frame)
    if spec.hardware:
        from cluster.emulator.status.hardware import described

        click.echo(f"emulated hardware: {described(spec, spec.names)}")
    click.echo(f"data: {spec.data_dir}")
    note(f"to watch it: raftdeck dash {spec.name}")


def _up_document(
    cluster: LocalCluster, frame: ClusterFrame, down_nodes: list[int], ready_s: float
) -> dict[str, object]:
    """Return the JSON document that `up --json` prints once the cluster is ready."""
    spec = cluster.spec
    service_urls = {
        str(service): cluster.service_url(service) if service in spec.services else None
        for service in SERVICES
    }
    return {
        "schema": "raftdeck.up/1",
        "name": spec.name,
        "cluster_id": spec.cluster_id,
        "nodes": len(frame.nodes),
        "out": down_nodes,
        "groups": spec.groups,
        "leader": frame.leader(),
        "ready_s": round(ready_s, 3),
        "supervisor_pid": cluster.supervisor_pid,
        "run_dir": str(cluster.run_dir),
        "data_dir": str(spec.data_dir),
        "metrics": cluster.metrics_url() if spec.metrics else None,
        **service_urls,
        "server": spec.server or None,
        "endpoints": {
            name: {NUMBERED(node): address for node, address in addresses.items()}
            for name, addresses in _endpoints(cluster).items()
        },
    }


def _state_phrase(spec: ClusterSpec, frame: ClusterFrame) -> str:
    """Say what the nodes run and which of them leads, as in "running etcd, n2 leads"."""
    from cluster.emulator.status.parts import leaders_line
    from cluster.emulator.status.servers import title_of

    leader = frame.leader()
    leads = f"{spec.names(leader)} leads" if leader else ""
    if spec.parts or spec.server:  # a real server
        running = f"running {title_of(frame)}"
        leaders = leaders_line(frame) if spec.parts else leads
        return f"{running}, {leaders}" if leaders else running
    if not spec.kind.runs_raft:  # the user's own program
        return f"the workload is {spec.workload}" if spec.workload else "no workload"
    if leads:
        return leads
    return "messages and timers are held" if spec.hold else "no leader"


def _print_hosts(spec: ClusterSpec, frame: ClusterFrame) -> None:
    """With `--on`, print the nodes of each host. Warn if the failure of one host would leave no majority."""
    hosts = {member.process.host for member in frame.nodes if member.process.host}
    for host in sorted(hosts):
        names = [spec.names(member.node) for member in frame.nodes if member.process.host == host]
        line = f"host {host}: {', '.join(names)}"
        if 2 * len(names) >= len(frame.nodes):
            line += "; warning: the cluster stops if this host fails"
        click.echo(line)


def _endpoints(cluster: LocalCluster) -> dict[str, dict[int, str]]:
    """Return the addresses by API and node. For a real server without a known API, the keys are its port names."""
    spec = cluster.spec
    if spec.server and not spec.apis:
        from cluster.kinds.server.layout import every_address

        return every_address(spec)
    return {api: cluster.api_endpoints(api) for api in spec.apis}


def _give_up(cluster: LocalCluster, error: BaseException) -> None:
    """Stop a cluster whose `up` failed or was interrupted. After Ctrl-C, also print its data directory and exit."""
    interrupted = isinstance(error, KeyboardInterrupt)
    if interrupted:
        note("stopping …")
    # An error while stopping must not hide `error`.
    with contextlib.suppress(CommandError), progress.showing(*progress.steps_of("down")):
        cluster.down(reason=f"raftdeck up {'was interrupted' if interrupted else 'failed'}")
    if interrupted:
        note(f"data: {cluster.spec.data_dir}")
        raise click.exceptions.Exit(int(Exit.INTERRUPTED)) from None


def _watch(cluster: LocalCluster) -> None:
    """Print the cluster's events until its supervisor exits. Raises `CommandError` if the supervisor was killed."""
    from node.system.processes import Process

    note("Ctrl-C ends the cluster; its data stays.")
    with contextlib.suppress(ProcessLookupError):  # the supervisor has already ended
        supervisor = Process(cluster.supervisor_pid)
        last_sequence = 0
        ended = False
        while not ended:
            with contextlib.suppress(CommandError):  # the supervisor is stopping
                for event in cluster.events(last_sequence):
                    last_sequence = event.sequence
                    note(event.text + (f" → {event.effect}" if event.effect else ""))
            ended = supervisor.wait(0.25)
    _check_clean_exit(cluster)
    note(f"data: {cluster.spec.data_dir}")


def _check_clean_exit(cluster: LocalCluster) -> None:
    """If the supervisor was killed, remove its run directory and raise `CommandError`."""
    from cluster.emulator.local import remove_leftovers

    # A supervisor that exits cleanly removes its run directory itself.
    if cluster.run_dir.name in remove_leftovers():
        raise CommandError(
            Exit.UNFIT,
            f"the supervisor (pid {cluster.supervisor_pid}) was killed, and its nodes with it;"
            f" data: {cluster.spec.data_dir}",
        )


@verb("down", example="raftdeck down\nraftdeck down --cluster deck --json")
@cluster_option
@json_option
def down(cluster: str | None, as_json: bool) -> None:
    """Stop a cluster. Its data stays.

    `raftdeck up` starts it again from its data, `raftdeck rm` removes the data.
    """
    from cluster.common.release import OtherVersionError
    from cluster.emulator.local import (
        end_cluster_in,
        end_cluster_of,
        find_run_dir,
        names_directory,
        remove_leftovers,
    )

    removed = remove_leftovers()
    # Given a data directory, find the supervisor through the lock there, which needs no run directory.
    if cluster and names_directory(cluster) and (holder := end_cluster_of(Path(cluster), _DOWN)):
        _say_down(holder.name, holder.data_dir, as_json=as_json)
        return
    try:
        run_dir = find_run_dir(cluster)
        target = attach(str(cluster) if cluster else None)
    except OtherVersionError:  # a supervisor of another version can still be stopped by a signal
        holder = end_cluster_in(find_run_dir(cluster), _DOWN)
        _say_down(holder.name, holder.data_dir, as_json=as_json)
        return
    except CommandError as error:  # no supervisor to connect to
        if holder := _end_without_run_dir(cluster):
            _say_down(holder.name, holder.data_dir, as_json=as_json)
            return
        if name := _meant_leftover(cluster, removed):
            _say_down(name, None, as_json=as_json)
            return
        if error.exit_code is Exit.NO_CLUSTER and (text := _nothing_to_stop(cluster)):
            raise NoClusterError(text) from None
        raise
    slow_stop_notice = threading.Timer(SILENT_S, note, [_SLOW_STOP])
    slow_stop_notice.start()
    try:
        target.down(reason=_DOWN)
    finally:
        slow_stop_notice.cancel()
    _say_down(run_dir.name, str(target.spec.data_dir), as_json=as_json)


def _meant_leftover(cluster: str | None, removed: list[str]) -> str:
    """Return which of the `removed` clusters, whose supervisors had died, `down` was meant for; otherwise ""."""
    from cluster.common.files.paths import list_runs

    if cluster is not None:
        return cluster if cluster in removed else ""
    # While a cluster runs, a success would say that it has stopped.
    if not removed or any(run.alive for run in list_runs()):
        return ""
    return removed[0]


def _nothing_to_stop(cluster: str | None) -> str:
    """Return the error of `down` for a cluster that has stopped by itself, with the reason; otherwise ""."""
    from cluster.common.files.known import known_clusters, stop_reason
    from cluster.common.files.paths import list_runs
    from cluster.emulator.local import data_dir_named

    # Another cluster runs, so "nothing to stop" would be wrong.
    if cluster is None and any(run.alive for run in list_runs()):
        return ""
    data_dirs = [data_dir_named(cluster)] if cluster else [path for _, path in known_clusters()]
    reasons = [stop_reason(data_dir) for data_dir in data_dirs if data_dir]
    text = "; ".join(reason for reason in reasons if reason)
    return f"nothing to stop: {text}" if text else ""


def _end_without_run_dir(name: str | None) -> Holder | None:
    """Stop a running cluster whose run directory was deleted, and return its supervisor.

    Returns None unless exactly one running cluster matches `name`. A `name` of None matches every cluster.
    """
    from cluster.common.files.known import known_clusters
    from cluster.common.files.paths import holder_of_data
    from cluster.emulator.local import end_cluster_of

    data_dirs = [path for cluster, path in known_clusters() if name in (None, cluster)]
    running = [path for path in data_dirs if holder_of_data(path)]
    return end_cluster_of(running[0], _DOWN) if len(running) == 1 else None


def _say_down(name: str, data_dir: str | None, *, as_json: bool) -> None:
    """Report that a cluster has stopped. `data_dir` is None if its supervisor had died before."""
    if as_json:
        print_json({"schema": "raftdeck.down/1", "name": name, "data_dir": data_dir})
    elif data_dir is None:
        click.echo(f"cluster {name}: its supervisor had died; removed its run directory")
    else:
        click.echo(f"cluster {name}: down")
        click.echo(f"data: {data_dir}")
