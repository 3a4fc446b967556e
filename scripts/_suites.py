"""Divides the long tests into shares for CI, and knows the names that `--long` accepts.

The number of commits chooses the share of a CI run; in a shallow clone, the hash does. To repeat a part of a share,
narrow it with `-k`, because a path changes how the tests are divided.

Known bugs of particular Python versions:

- In Debian 12's 3.11.2, asyncio ignores `pause_reading` inside `connection_made`, and a possessive group in a regular
  expression keeps the text of a repetition that failed halfway.
- In 3.14.8, a Ctrl-C at the start of any `with lock:` can leave the lock held, so the long test that interrupts each
  call of an append hangs there.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

Test = TypeVar("Test")

COSTS = (1, 3, 10, 30, 100, 300, 1000)
"""The seconds that a marker can give: the nearest to a test's time, with three workers on two slow cores."""
CHEAP_S_MAX = 10
SHARED_S_MAX = 300
"""A longer test does not fit into CI. Only `--all` runs it."""
ALONE_FACTOR = 3
"""While a test runs alone, the other two workers wait."""
SHARES = 200
CHEAP_SHARES = 50
"""It divides `SHARES`. A cheap test has its turn in one of this many consecutive shares."""

VERSION_DEPENDENT = tuple(f"tests/{path}" for path in (
    "cluster/bench/test_harness.py", "cluster/client", "cluster/proxy", "cluster/supervisor", "cluster/switch",
    "cluster/system", "cluster/test_errors.py", "cluster/kinds/built_in/test_demo_command.py", "cluster/gateways/test_ports.py",
    "cluster/operate/test_doctor.py", "cluster/sim/test_adapter_errors.py", "cluster/sim/test_adapters.py",
    "cluster/sim/test_parallel.py", "cluster/sim/test_random_programs.py", "cluster/sim/test_replay.py",
    "dashboard/cli/test_main.py", "dashboard/screen/test_app.py", "dashboard/test_first_use.py", "node/engines", "node/system",
    "releases/test_compat.py", "repo/test_public.py", "repo/test_setup.py", "wal/common", "wal/test_shutdown.py",
))  # fmt: skip
"""The default tests that another Python repeats: forks, threads, asyncio, imports, adapters and compiled libraries."""

GUARDS = ("extended", "crashes", "faults", "etcd", "kafka", "dlog", "walk", "servers", "pages")
SUITES = {
    "extended": "cluster/ dashboard/ node/ releases/ repo/ wal/",
    "badger": "node/engines/badger",
    "crashes": """cluster/faults/disk_faults cluster/faults/kill_all cluster/groups cluster/operate/backup_live
        cluster/operate/set_aside cluster/supervisor/rolling_restart node/compressed node/engines/damage
        node/engines/in_nodes node/lives node/storage/ wal/faults/ wal/plain_full_disk wal/tools/inspect
        wal/tools/repair""",
    "faults": """cluster/kinds/built_in/shared_cluster cluster/client/via cluster/faults/ cluster/gateways/client_faults
        cluster/load/load_history cluster/pairs/ cluster/sim/schedule cluster/supervisor/members_live
        cluster/view/health_live dashboard/cli/bad_input node/lanes/hostile_frames node/lives""",
    "etcd": """cluster/bench/bench_counts cluster/bench/bench_start cluster/kinds/built_in/shared_cluster
        cluster/gateways/comparison/etcd/etcd_comparison cluster/gateways/etcd/ cluster/gateways/ports""",
    "kafka": """cluster/kinds/built_in/shared_cluster cluster/gateways/kafka/ cluster/gateways/ports
        cluster/gateways/registry""",
    "dlog": """cluster/analytics/gaps_and_changes cluster/analytics/live cluster/dlog/ cluster/gateways/flight
        cluster/operate/backup_logs cluster/operate/backup_unsynced cluster/operate/lost_catalog""",
    "walk": "cluster/walk/walk",
    "servers": """cluster/chaos/command/command_runs cluster/gateways/comparison/kafka/kafka_comparison
        cluster/kinds/server/host/real_bypasses cluster/kinds/server/real_disks
        cluster/kinds/server/real_etcd_nodes cluster/kinds/server/real_kafka_nodes
        cluster/kinds/server/real_stale_reads cluster/kinds/server/scenarios_on_servers releases/compat""",
    "pages": "repo/pages repo/run_page repo/site repo/typed_examples",
    "seeds": "cluster/sim/new_seeds node/disk/model",
    "guests": """cluster/kinds/program/ cluster/sim/adapter_errors cluster/sim/adapters cluster/sim/current_directory
        cluster/sim/wasi dashboard/course/own_raft dashboard/course/snapshot_stage
        dashboard/screen/guest_dashboard node/guest/host""",
    "programs": """cluster/analytics/s3 cluster/crash/ cluster/kinds/built_in/shared_cluster cluster/gateways/etcd/auth/
        cluster/gateways/etcd/kubernetes cluster/gateways/etcd/patroni cluster/gateways/kafka/programs
        cluster/gateways/kafka/realistic_records node/disk/accident node/disk/real_programs repo/mistakes""",
    "clients": "cluster/gateways/clients/same_verdicts cluster/sim/library_stories cluster/sim/wasi repo/run_page",
    "server-scenarios": """cluster/bench/bench_proxy cluster/gateways/comparison/ cluster/kinds/packets/
        cluster/kinds/server/declared_examples cluster/kinds/server/declared_faults
        cluster/kinds/server/host/real_bypasses cluster/kinds/server/real_disks
        cluster/kinds/server/real_kafka_login cluster/kinds/server/scenarios_on_servers
        cluster/kinds/server/starts cluster/kinds/server/systems_over_etcd cluster/switch/obstacles
        repo/mistakes""",
    "findings": "cluster/crash/well_known repo/findings",
    "verdicts": "cluster/kinds/server/clients/real_verdicts repo/findings",
    "simulator": """cluster/crash/own_files cluster/chaos/workloads/own_workload_runs cluster/sim/ node/disk/mappings
        node/disk/model node/raft/explorer node/raft/explorer_with_faults cluster/sim/liveness
        node/raft/soup wal/faults/crash_matrix wal/faults/crash_model
        wal/wal_coverage""",
    "scenarios": """cluster/analytics/live cluster/analytics/sql_views cluster/analytics/view_oracle
        cluster/chaos/scenario/scenario cluster/chaos/scenarios_live cluster/dlog/transaction_steps
        cluster/faults/figure_8 cluster/gateways/comparison/etcd/etcd_comparison
        cluster/gateways/etcd/conformance cluster/kinds/program/small_nodes cluster/sim/fault_table
        dashboard/course/ node/engines/in_nodes""",
    "dashboard": """cluster/kinds/built_in/demo_command cluster/gateways/exporter cluster/gateways/services
        cluster/operate/on_call cluster/recording/ cluster/supervisor/supervisor cluster/supervisor/watched
        dashboard/cli/ dashboard/presenter/goldens dashboard/screen/dialogs dashboard/screen/message_page
        dashboard/screen/painting dashboard/screen/replay_screen dashboard/screen/screen
        dashboard/screen/soak dashboard/screen/tmux dashboard/web/serve node/node_process
        wal/tools/tool_places""",
    "manual": """dashboard/course/catalogue dashboard/course/from_zero dashboard/course/lessons
        dashboard/course/what_if dashboard/screen/lab_lessons dashboard/screen/pages_live
        dashboard/screen/write_lessons repo/pages repo/run_page repo/site""",
    "packaging": """cluster/supervisor/hosts dashboard/cli/completion releases/ repo/first_run repo/gate repo/packaging
        repo/public repo/typed_examples""",
    "scale": """cluster/analytics/depth cluster/bench/bench_analytics cluster/bench/bench_kafka
        cluster/bench/bench_split cluster/bench/bench_wal cluster/bench/claims
        cluster/bench/failover_command cluster/bench/replication_command cluster/chaos/scenarios_live
        cluster/check/check_isolation cluster/check/check_planted cluster/dlog/dlog
        cluster/dlog/transactions cluster/eleven cluster/faults/freeze cluster/faults/kill_all
        cluster/full_load cluster/gateways/flight cluster/groups cluster/large_state cluster/supervisor/idle
        cluster/supervisor/members_live dashboard/true_figures node/engines/in_nodes
        node/lanes/hostile_frames node/storage/small_disk""",
    "rust": "cluster/sim/native cluster/sim/rust",
    "kernel": "node/disk/real_ext4 node/disk/throttled_drive",
}
"""Released names of suites, with the folders and files below tests/ that hold their tests. Add no name."""
FORMER_NAMES = {
    "analytics": ("dlog", "scenarios"),
    "bench-wal": ("scale",),
    "benches": ("scale",),
    "chaos": ("faults", "scenarios"),
    "claims": ("scale",),
    "crash-points": ("simulator",),
    "docs": ("manual",),
    "eleven": ("scale",),
    "engine-scenarios": ("scenarios",),
    "engines": ("crashes", "scale"),
    "explore": ("simulator",),
    "freeze": ("faults", "scale"),
    "full-load": ("scale",),
    "groups": ("scale",),
    "hostile": ("scale",),
    "idle": ("scale",),
    "large-state": ("scale",),
    "lessons": ("manual",),
    "members": ("scale",),
    "metrics": ("dashboard",),
    "peers": ("scale",),
    "planted": ("simulator",),
    "ray": ("packaging",),
    "refusals": ("faults", "dashboard"),
    "restart": ("crashes", "scale"),
    "sim": ("simulator",),
    "soak": ("scale",),
    "thorough": ("crashes", "faults", "dashboard", "simulator", "scale", "packaging"),
    "transactions": ("dlog", "scenarios", "scale"),
    "wal-coverage": ("simulator",),
    "wal-crash": ("crashes", "simulator"),
    "wal-scan": ("scale",),
    "web": ("dashboard",),
}

LISTING = f"""\
all: every long test; narrow it with a path or -k
core: those that every run of CI has
share:N: one of the {SHARES} shares of the others
default: the tests that are not long; commas join names, as in default,core
These names of suites select folders and files, at their full size: guards, {", ".join(SUITES)}"""


def share(number: int, tests: Mapping[Test, tuple[int, bool]]) -> list[Test]:
    """Return the tests of a share, given the seconds of each test and whether it runs alone.

    Neighbours stay together, because they share clusters, builds and tools.
    """
    cheap: dict[Test, int] = {}
    costly: dict[Test, int] = {}
    for test, (seconds, is_alone) in tests.items():
        weight = seconds * ALONE_FACTOR if is_alone else seconds
        if weight <= SHARED_S_MAX:
            (cheap if weight <= CHEAP_S_MAX else costly)[test] = weight
    return _slice(cheap, number, CHEAP_SHARES) + _slice(costly, number, SHARES)


def _slice(weights: Mapping[Test, int], number: int, count: int) -> list[Test]:
    total, before, chosen = sum(weights.values()), 0, []
    for test, weight in weights.items():
        if before * count // total == (number - 1) % count:
            chosen.append(test)
        before += weight
    return chosen


def problem_with(name: str) -> str:
    """Return why `--long` refuses a name; empty if it accepts it."""
    if name in ("all", "core", "default", *(f"share:{x + 1}" for x in range(SHARES))) or resolve(
        name
    ):
        return ""
    return f"no long suite {name!r}; choose all, core, or share:1 to share:{SHARES}"


def resolve(name: str) -> frozenset[str]:
    """Return the suites that a released name stands for; none for any other name."""
    if name == "guards":
        return frozenset(GUARDS)
    return frozenset([name] if name in SUITES else FORMER_NAMES.get(name, ()))


def holds(name: str, test: str, seconds: int) -> bool:
    """Tell whether a released name selects a long test, given pytest's id of it."""
    place = test.partition(".py")[0].removeprefix("tests/").replace("/test_", "/")
    return any(
        place.startswith(path) if path.endswith("/") else place == path
        for suite in resolve(name)
        if suite not in GUARDS or seconds <= SHARED_S_MAX
        for path in SUITES[suite].split()
    )
