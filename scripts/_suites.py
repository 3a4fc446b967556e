"""Chooses the suite from the long tests, divides it into shares for CI, and names the campaigns.

The suite has every test function. Of a matrix it has the core's cells and a few others, which rotate with a seed. To repeat a
part of a share, narrow it with `-k`, because a path changes how the tests are divided.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

COSTS = (1, 3, 10, 30, 100, 300, 1000)
"""The seconds that a marker can give: the nearest to a test's time, with three workers on two slow cores."""
ALONE_FACTOR = 3
"""While a test runs alone, the other two workers wait."""
CELLS_S = 6
"""The suite takes as many cells of a matrix as fit into this time."""
SHARES = 8
"""With this many, a run of CI stays within 40 minutes."""
CHANGED_S = 300
"""CI spends this much on the tests of changed packages, beside its share: 100 s with three workers."""
GUARD_S_MAX = 300
"""The campaigns among `GUARDS` leave out longer tests."""

VERSION_DEPENDENT = tuple(
    f"tests/{path}"
    for path in (
        "cluster/bench/test_harness.py",
        "cluster/client",
        "cluster/external/proxy",
        "cluster/emulator/supervisor",
        "cluster/external/switch",
        "cluster/common",
        "cluster/external/workdir",
        "cluster/test_errors.py",
        "cluster/testing/kinds/built_in/test_demo_command.py",
        "cluster/services/common/test_gateway_process.py",
        "cluster/operate/test_doctor.py",
        "cluster/testing/sim/test_adapter_errors.py",
        "cluster/testing/sim/test_adapters.py",
        "cluster/testing/sim/test_parallel.py",
        "cluster/testing/sim/test_random_programs.py",
        "cluster/testing/sim/test_replay.py",
        "dashboard/cli/test_main.py",
        "dashboard/screen/test_app.py",
        "dashboard/test_first_use.py",
        "node/engines",
        "node/system",
        "repo/test_public.py",
        "repo/test_setup.py",
        "wal/common",
        "wal/test_shutdown.py",
    )
)
"""The default tests that another Python repeats: forks, threads, asyncio, imports, adapters and compiled libraries."""

GUARDS = ("extended", "crashes", "faults", "etcd", "kafka", "dlog", "walk", "servers", "pages")
CAMPAIGNS = {
    "extended": "cluster/ dashboard/ node/ planted/ releases/ repo/ wal/",
    "badger": "node/engines/badger",
    "crashes": """cluster/emulator/faults/disk_faults cluster/emulator/faults/kill_all cluster/groups cluster/services/backup/backup_live
        cluster/operate/set_aside cluster/emulator/supervisor/rolling_restart node/wire/compressed node/engines/damage
        node/engines/in_nodes node/transport/incarnations node/runtime/ node/storage/ wal/faults/ wal/plain_full_disk wal/tools/inspect
        wal/tools/repair""",
    "faults": """cluster/services/broken_minority
        cluster/testing/kinds/built_in/shared_cluster cluster/client/via cluster/emulator/faults/ cluster/services/client_faults
        cluster/testing/load/load_history cluster/pairs/ cluster/testing/sim/schedule cluster/emulator/supervisor/members_live
        cluster/emulator/status/health_live dashboard/cli/bad_input node/transport/hostile_frames node/transport/incarnations""",
    "etcd": """cluster/bench/bench_counts cluster/bench/bench_start cluster/testing/kinds/built_in/shared_cluster
        cluster/services/comparison/etcd/etcd_comparison cluster/services/etcd/ cluster/services/common/gateway_process""",
    "kafka": """cluster/testing/kinds/built_in/shared_cluster cluster/services/kafka/ cluster/services/common/gateway_process
        cluster/services/registry""",
    "dlog": """cluster/services/sql/gaps_and_changes cluster/services/sql/live cluster/client/dlog/ cluster/services/flight
        cluster/services/backup/backup_logs cluster/services/backup/backup_unsynced cluster/services/backup/lost_catalog""",
    "walk": "cluster/walk/walk",
    "servers": """cluster/testing/chaos/command/command_runs cluster/services/comparison/kafka/kafka_comparison
        cluster/kinds/server/host/real_bypasses cluster/kinds/server/real_disks
        cluster/kinds/server/real_etcd_nodes cluster/kinds/server/real_kafka_nodes
        cluster/testing/kinds/server/real_stale_reads cluster/testing/kinds/server/scenarios_on_servers""",
    "pages": "repo/pages repo/run_page repo/site repo/typed_examples",
    "seeds": "cluster/testing/sim/new_seeds cluster/external/tracer/model",
    "guests": """cluster/testing/kinds/program/ cluster/testing/sim/adapter_errors cluster/testing/sim/adapters cluster/testing/sim/current_directory
        cluster/testing/sim/wasi dashboard/course/own_raft dashboard/course/snapshot_stage
        dashboard/screen/guest_dashboard cluster/kinds/program/host""",
    "programs": """cluster/services/sql/s3 cluster/testing/crash/ cluster/testing/kinds/built_in/shared_cluster cluster/services/etcd/auth/
        cluster/services/etcd/kubernetes cluster/services/etcd/patroni cluster/services/kafka/programs
        cluster/services/kafka/lost_records cluster/external/tracer/targeted_fault cluster/external/tracer/real_programs repo/mistakes
        cluster/testing/explore/explored_services cluster/testing/service/service_faults""",
    "clients": "cluster/services/clients/same_verdicts cluster/testing/sim/library_stories cluster/testing/sim/wasi repo/run_page",
    "server-scenarios": """cluster/bench/bench_proxy cluster/services/comparison/ cluster/kinds/packets/
        cluster/kinds/server/declared_examples cluster/kinds/server/declared_faults
        cluster/kinds/server/host/real_bypasses cluster/kinds/server/real_disks
        cluster/kinds/server/real_kafka_login cluster/testing/kinds/server/scenarios_on_servers
        cluster/kinds/server/starts cluster/kinds/server/systems_over_etcd cluster/external/switch/obstacles
        repo/mistakes""",
    "findings": "cluster/testing/crash/well_known repo/findings",
    "verdicts": "cluster/testing/kinds/server/clients/real_verdicts planted/correct_programs repo/findings",
    "simulator": """cluster/testing/crash/own_files cluster/testing/chaos/workloads/own_workload_runs cluster/testing/sim/ cluster/external/tracer/mappings
        cluster/external/tracer/model node/raft/explorer node/raft/explorer_with_faults cluster/testing/sim/liveness
        node/raft/soup repo/promises wal/faults/crash_matrix wal/faults/crash_model
        wal/wal_coverage""",
    "scenarios": """cluster/services/sql/live cluster/services/sql/sql_views cluster/services/sql/view_oracle
        cluster/testing/chaos/scenario/scenario cluster/testing/chaos/scenarios_live cluster/client/dlog/transaction_steps
        cluster/emulator/faults/figure_8 cluster/services/comparison/etcd/etcd_comparison
        cluster/services/etcd/conformance cluster/testing/kinds/program/small_nodes cluster/testing/sim/fault_table
        dashboard/course/ node/engines/in_nodes""",
    "dashboard": """cluster/testing/kinds/built_in/demo_command cluster/services/exporter cluster/services/common/listening
        cluster/operate/on_call cluster/emulator/recording/ cluster/emulator/supervisor/supervisor cluster/emulator/supervisor/watched
        dashboard/cli/ dashboard/presenter/goldens dashboard/screen/dialogs dashboard/screen/message_page
        dashboard/screen/painting dashboard/screen/replay_screen dashboard/screen/screen
        dashboard/screen/soak dashboard/screen/tmux dashboard/web/serve node/process/node_process
        wal/tools/tool_places""",
    "manual": """dashboard/course/catalogue dashboard/course/from_zero dashboard/course/lessons
        dashboard/course/what_if dashboard/screen/lab_lessons dashboard/screen/pages_live
        dashboard/screen/write_lessons repo/pages repo/run_page repo/site""",
    "packaging": """cluster/emulator/supervisor/hosts dashboard/cli/completion releases/ repo/first_run repo/gate repo/packaging
        repo/public repo/typed_examples""",
    "scale": """cluster/services/sql/depth cluster/bench/bench_analytics cluster/bench/bench_kafka
        cluster/bench/bench_split cluster/bench/bench_wal cluster/bench/claims
        cluster/bench/failover_command cluster/bench/replication_command cluster/testing/chaos/scenarios_live
        cluster/testing/check/check_isolation cluster/testing/check/check_planted cluster/client/dlog/dlog
        cluster/client/dlog/transactions cluster/eleven cluster/emulator/faults/freeze cluster/emulator/faults/kill_all
        cluster/full_load cluster/services/flight cluster/groups cluster/large_state cluster/emulator/supervisor/idle
        cluster/emulator/supervisor/members_live dashboard/true_figures node/engines/in_nodes
        node/transport/hostile_frames node/storage/small_disk""",
    "all-day": "cluster/all_day",
    "rust": "cluster/testing/sim/native cluster/testing/sim/rust",
    "kernel": "cluster/external/tracer/real_ext4 cluster/external/tracer/throttled_drive",
}
"""The folders and files below tests/ whose long tests each campaign runs at their full size."""

LISTING = f"""\
all: every long test; narrow it with a path or -k
core: those that every run of CI has
suite, suite:SEED: the core, and a few cells of every other long test
share:N: one of the {SHARES} shares of the suite without the core; the cells rotate after every {SHARES} numbers
changed: the cheapest long tests of the packages that the last commits have changed
default: the tests that are not long; commas join names, as in default,core
These campaigns run whole matrices at their full size (docs/contributing/testing.md): guards, {", ".join(CAMPAIGNS)}"""


class Cell(NamedTuple):
    """One test with its parameters. `seconds` is 0 unless it is long."""

    id: str
    seconds: int
    is_alone: bool = False
    is_core: bool = False

    @property
    def weight(self) -> int:
        """The seconds for which it occupies workers."""
        return self.seconds * ALONE_FACTOR if self.is_alone else self.seconds


def rotating(cells: Iterable[Cell], seed: int) -> list[Cell]:
    """Return the long tests of the suite that are not in the core."""
    return [cell for _, chosen in _rows(cells, seed) for cell in chosen]


def share(cells: Iterable[Cell], number: int) -> list[Cell]:
    """Return a share of `rotating`. Neighbours stay together, because they use the same clusters, builds and tools."""
    seed, wanted = divmod(number - 1, SHARES)
    rows = _rows(cells, seed)
    total, before, found = sum(weight for weight, _ in rows), 0, []
    for weight, chosen in rows:
        if before * SHARES // total == wanted:
            found += chosen
        before += weight
    return found


def _rows(cells: Iterable[Cell], seed: int) -> list[tuple[int, list[Cell]]]:
    """Return the rotating cells of each function, and their weight on average over all seeds."""
    functions = defaultdict(list)
    for cell in cells:
        functions[cell.id.partition("[")[0]].append(cell)
    rows = []
    for matrix in functions.values():
        if others := [cell for cell in matrix if cell.seconds and not cell.is_core]:
            weight = sum(cell.weight for cell in others) // len(others)
            needed = int(others == matrix)  # otherwise the function runs anyway
            if count := min(len(others), max(needed, CELLS_S // weight)):
                places = sorted((seed * count + x) % len(others) for x in range(count))
                rows.append((count * weight, [others[place] for place in places]))
    return rows


def of_changes(cells: Sequence[Cell], paths: Iterable[str]) -> list[Cell]:
    """Return the cheapest `rotating` tests for changed files, within `CHANGED_S`. Changed tests come first."""
    files = set(paths)
    folders = {"tests/" + path.rpartition("/")[0] for path in files}

    def file_of(cell: Cell) -> str:
        return cell.id.partition("::")[0]

    near = [
        cell
        for cell in rotating(cells, 0)
        if file_of(cell) in files or file_of(cell).rpartition("/")[0] in folders
    ]
    found, left = [], CHANGED_S
    for cell in sorted(near, key=lambda cell: (file_of(cell) not in files, cell.weight)):
        if cell.weight <= left:
            found.append(cell)
            left -= cell.weight
    return found


def problem_with(name: str) -> str:
    """Return why `--long` refuses a name; empty if it accepts it."""
    if re.fullmatch(r"all|core|default|changed|suite(:\d+)?|share:[1-9]\d*", name) or resolve(name):
        return ""
    return f"no long suite {name!r}; choose all, core, suite, share:N from 1 on, or one of `--long list`"


def resolve(name: str) -> frozenset[str]:
    """Return the campaigns that a name stands for; none for any other name."""
    if name == "guards":
        return frozenset(GUARDS)
    return frozenset([name] if name in CAMPAIGNS else ())


def holds(name: str, test: str, seconds: int) -> bool:
    """Tell whether a campaign selects a long test, given pytest's id of it."""
    place = test.partition(".py")[0].removeprefix("tests/").replace("/test_", "/")
    return any(
        place.startswith(path) if path.endswith("/") else place == path
        for campaign in resolve(name)
        if campaign not in GUARDS or seconds <= GUARD_S_MAX
        for path in CAMPAIGNS[campaign].split()
    )
