"""`raftdeck demo`: starts a cluster, writes real data, causes faults, and reads everything back."""

import importlib.util
import shlex
import time
from dataclasses import replace
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

import click
from click.core import ParameterSource

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common import progress
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import ascii_option, json_option, large_option, light_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.screens import has_terminal, live_controller, look_of, run_app

if TYPE_CHECKING:
    from cluster.emulator.local import LocalCluster
    from cluster.emulator.spec import ClusterSpec
    from cluster.testing.kinds.built_in.demo.summary import DemoSummary
    from cluster.testing.load.demo import DemoPlan
    from dashboard.screen.live_tour import LiveTour

SIGNALLED: Final = 128
"""An exit code above this means that a signal ended the demo."""

SECONDS_SLOW: Final = 120.0
SECONDS_MIN: Final = 5.0
POLL_S: Final = 0.05


class DemoData:
    """Removes a demo's data at the end of a `with` block.

    The data stays with `--keep`, after a verdict other than pass, and after an error. Ctrl-C is not an error.
    """

    def __init__(self, spec: ClusterSpec, *, keep: bool) -> None:
        self.stays = True
        """Whether the data is kept when the block ends."""
        self._directory = spec.data_dir
        self._keep = keep

    def decide(self, *, needed: bool) -> None:
        """Record whether the data is needed to investigate a problem. Until this is called, the data stays."""
        self.stays = self._keep or needed

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        """Remove the data, or say where it stays. The cluster has already stopped."""
        if isinstance(error, KeyboardInterrupt):
            self.decide(needed=False)
        if not self._directory.exists():
            return
        if not self.stays:
            try:
                from cluster.operate.stored import remove_data

                freed_mb = remove_data(self._directory).freed_bytes / 1e6
                note(f"removed the demo's data, {freed_mb:,.1f} MB; --keep keeps it")
                return
            except CommandError as refused:
                note(f"the demo's data could not be removed: {refused}")
        self._name_report()
        where = shlex.quote(str(self._directory))
        note(f"the data stays until you remove it with: raftdeck rm {where}")

    def _name_report(self) -> None:
        """Print the path of the demo's report, if it has written one."""
        from cluster.common.files.paths import DEMO_RUN_DIR
        from cluster.testing.chaos.evidence.record import REPORT

        if (report := self._directory / DEMO_RUN_DIR / REPORT).exists():
            note(f"report: {report}")


class EventLog:
    """The live event log, on stderr."""

    def __init__(self) -> None:
        """Start the clock of the log."""
        self._started = time.monotonic()

    def say(self, text: str) -> None:
        """Print one line of the log."""
        note(f"{time.monotonic() - self._started:6.2f}  {text}")


@verb(
    "demo",
    example="raftdeck demo\nraftdeck demo --headless --seconds 20 --json\n"
    "raftdeck demo --input /var/log/syslog -n 3",
)
@click.option(
    "-n", "--nodes", type=click.IntRange(1, 15), default=5, metavar="N", help="How many nodes. [5]"
)
@click.option(
    "--seconds",
    type=click.FloatRange(SECONDS_MIN, 3600),
    metavar="S",
    default=30.0,
    help="Seconds of writing and faults, 5 or more. [30; with --slow 120]",
)
@click.option(
    "--input",
    "source",
    type=click.Path(path_type=Path),
    help="A directory (each file a key) or a text file (each line a key)."
    " [files of the running Python]",
)
@click.option(
    "--data",
    type=click.Path(path_type=Path, file_okay=False),
    help="Data directory, new or empty. [a temporary one]",
)
@click.option(
    "--keep", is_flag=True, help="Keep the data, so that `raftdeck replay` and `up` can use it."
)
@click.option(
    "--slow", is_flag=True, help="Run at the pace of `up --slow`, with one put at a time."
)
@click.option("--headless", is_flag=True, help="Print the events as lines; open no dashboard.")
@json_option
@ascii_option
@light_option
@large_option
def demo(**options: Any) -> int:
    """Write data to a cluster while its nodes are killed, frozen and restarted; then check the data.

    The nodes are real processes and get real signals. Acknowledged data must never be lost. So
    raftdeck reads everything back at the end, from the leader and from every node, and compares it.
    """
    as_json = options["as_json"]
    keep = options["keep"]
    slow = options["slow"]
    uses_dashboard = not (options["headless"] or as_json) and has_terminal()
    seconds = options["seconds"]
    seconds_source = click.get_current_context().get_parameter_source("seconds")
    if slow and seconds_source is ParameterSource.DEFAULT:
        seconds = SECONDS_SLOW
    source = options["source"]
    if source is None and uses_dashboard and not slow:
        source = _many_lines()
    spec, plan = _prepare(options["nodes"], seconds, source, options["data"], slow=slow)
    with DemoData(spec, keep=keep) as data:
        if uses_dashboard:
            look = {name: options[name] for name in ("ascii_only", "light", "large")}
            code = _run_on_dashboard(spec, plan, seconds, keep=keep, **look)
            # Keep the data after a failure, but not after a signal such as Ctrl-C.
            data.decide(needed=0 < code < SIGNALLED)
            return code
        summary = _run_headless(spec, plan, seconds)
        data.decide(needed=summary.verdict != "pass")
        if as_json:
            print_json(summary.document() | {"run_dir": str(spec.data_dir) if data.stays else None})
        else:
            for line in summary.lines():
                click.echo(line)
    return int(summary.verdict.exit_code)


def _prepare(
    nodes: int, seconds: float, source: Path | None, data: Path | None, *, slow: bool
) -> tuple[ClusterSpec, DemoPlan]:
    """Return the spec of the cluster to start, and the plan of what to write. Raises `CommandError`.

    `source` is `--input`; without it, the demo writes built-in data. `data` is the directory of `--data`.
    """
    from cluster.common.files.paths import default_data_dir
    from cluster.emulator.load.workload import WorkloadError, read_input, standard_library
    from cluster.emulator.spec import ClusterSpec
    from cluster.testing.load.demo import plan_rounds, plan_slowly

    name = time.strftime("demo-%m%d-%H%M%S")
    data_dir = (data or default_data_dir(name)).absolute()
    if data is not None and data_dir.is_dir() and any(data_dir.iterdir()):
        raise CommandError(
            Exit.USAGE, f"{data_dir}: not empty; the demo writes to a new or empty directory"
        )
    try:
        user_input = None if source is None else read_input(source)
        if slow:
            plan = plan_slowly(user_input, seconds)
        else:
            plan = plan_rounds(user_input or standard_library(), seconds)
    except WorkloadError as error:
        raise CommandError(Exit.USAGE, str(error)) from None
    return ClusterSpec(name=name, data_dir=data_dir, nodes=nodes, slow=slow), plan


def _run_headless(spec: ClusterSpec, plan: DemoPlan, seconds: float) -> DemoSummary:
    """Start a cluster, and run the demo with an event log on stderr. Raises `CommandError`."""
    from cluster.emulator.local import LocalCluster

    log = EventLog()
    workload = plan.workload
    size = f"{workload.items:,} items, {workload.value_bytes / 1e6:,.1f} MB"
    log.say(f"input: {workload.name}, {size}, {plan.words}")
    log.say(f"data: {spec.data_dir}")
    started = time.monotonic()
    try:
        with progress.showing("starting the nodes"), LocalCluster.launch(spec) as cluster:
            frame = cluster.wait_ready()
            ready_s = time.monotonic() - started
            log.say(f"{spec.nodes} nodes are up after {ready_s:.2f} s, n{frame.leader()} leads")
            return _write_and_verify(cluster, plan, seconds, log)
    except KeyboardInterrupt:
        log.say("interrupted; the cluster is down")
        raise


def _write_and_verify(
    cluster: LocalCluster, plan: DemoPlan, seconds: float, log: EventLog
) -> DemoSummary:
    """Write the data while faults are injected, then heal the cluster and read everything back."""
    from cluster.testing.kinds.built_in.demo.conduct import Demo

    run = Demo(cluster, plan, log.say)
    writer = run.writer
    try:
        # `play` injects the faults, and yields so that this loop can show the progress.
        for _ in run.play(seconds):
            if writer.done:  # reading the input has failed, which `finish` reports
                break
            done = writer.acked
            total = writer.plan.items
            progress.step(f"{done:,} of {total:,} acked", done / max(1, total))
            time.sleep(POLL_S)
        progress.step("reading everything back")
        return run.finish()
    finally:
        run.close()


# ---- on a terminal: the tour on the dashboard -----------------------------------------------


def _many_lines() -> Path | None:
    """Return a file of many short lines that comes with Python. Small values show batching best."""
    module = importlib.util.find_spec("pydoc_data.topics")
    return Path(module.origin) if module is not None and module.origin else None


def _run_on_dashboard(
    spec: ClusterSpec,
    plan: DemoPlan,
    seconds: float,
    *,
    keep: bool,
    ascii_only: bool,
    light: bool,
    large: bool,
) -> int:
    """Start a cluster, and show the demo on the dashboard until the user leaves. Return the exit code."""
    from cluster.emulator.local import LocalCluster
    from cluster.testing.kinds.built_in.demo.waves import LOG_POLICY
    from dashboard.screen.live_tour import LiveTour

    note(f"starting {spec.nodes} nodes; data: {spec.data_dir}")
    # LOG_POLICY has small log segments, so that the tour's extra load uses less disk space.
    with LocalCluster.launch(replace(spec, wal=LOG_POLICY)) as cluster:
        cluster.wait_ready()
        tour = LiveTour(cluster.run_dir, plan, seconds)
        data_notice = f"the data stays in {spec.data_dir}" if keep else "their data is removed"
        question = f"its {spec.nodes} nodes will stop; {data_notice}"
        look = look_of(ascii_only=ascii_only, light=light, data_dir=spec.data_dir)
        try:
            tour.start()
            with live_controller(
                cluster.run_dir, tour=tour, leave_question=question, large=large
            ) as controller:
                if spec.slow and not large:
                    controller.turn_to("ring")  # open the page of that name
                code = run_app(controller, look)
        finally:
            tour.stop()
    return code or _print_result(tour)  # a nonzero code of the dashboard takes precedence


def _print_result(tour: LiveTour) -> int:
    """Print the demo's result after the dashboard has closed, and return the exit code."""
    summary = tour.report
    if tour.error is not None:
        raise tour.error
    if summary is None:
        note(f"stopped early: {tour.acked:,} puts acknowledged, not read back")
        return int(Exit.HELD)  # 0: leaving early is not a failure
    for line in summary.lines():
        click.echo(line)
    return int(summary.verdict.exit_code)
