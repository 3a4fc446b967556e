"""The long suites: what each one tests, and which of them guard a promise and so run in CI."""

GUARDS = {
    "extended": "the slower tests of every part, and the core of guests, lessons and packaging",
    "crashes": "kills of all nodes, power cuts, restarts, damaged and full disks, backups",
    "faults": "every fault on real processes, frozen leaders, changes of members",
    "etcd": "etcd's API under faults, and the comparison with a real etcd",
    "kafka": "Kafka's clients while brokers die",
    "dlog": "the distributed log and its transactions",
    "walk": "an operator's actions in a seeded random order, compared with a model",
    "servers": "the real etcd and the real Kafka as nodes; scripts/servers provides them",
    "pages": "the commands of the README and the pages, without benches and large downloads, and mypy on the examples",
}

OTHERS = {
    "seeds": "simulator seeds and examples of Hypothesis that are new in every run",
    "guests": "other programs as nodes: their hosts, each workload, and each stage of the Raft track once",
    "programs": "real programs under faults: kube-apiserver, Patroni, Quix Streams, aiokafka, the classic mistakes, and power cuts of databases",
    "clients": "Go and Java programs with third-party libraries, which `scripts/servers go java` provides",
    "badger": "the engine badger, also in the tests that CI runs with the other engines; the first build downloads Go modules",
    "server-scenarios": "scenarios and classic mistakes on real servers, and the slower tests of packets and of declared faults",
    "findings": "the published findings, on the servers and tools on PATH and with the libraries of the python3 there; it downloads redb and Badger",
    "verdicts": "five runs each of wrong and right servers, small stand-ins and those of the findings",
    "simulator": "large campaigns, planted bugs, crash points, models of Raft and of the log",
    "scenarios": "every story, scenario and engine; a fault at each step of a transaction or the archiver; wrong guests, 20 seeds of each stage",
    "dashboard": "refusals of commands, recordings, the screen on terminals and in a browser, the exporter",
    "manual": "the commands of every page and every lesson",
    "packaging": "the wheel with each Python and extra, data and READMEs of earlier releases, completion, Ray",
    "scale": "soak tests, large states, many nodes and groups, benches",
    "rust": "programs in Rust, C and C++ on virtual time; the first build downloads crates",
    "kernel": "the model of power cuts against a real ext4 in QEMU",
}

SUITES = GUARDS | OTHERS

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
"""Names that released versions of `--long` accept, with the suites that now hold their tests."""


def resolve(name: str) -> frozenset[str]:
    """Return the suites that `--long NAME` runs; none if the name is unknown."""
    if name == "guards":
        return frozenset(GUARDS)
    return frozenset([name] if name in SUITES else FORMER_NAMES.get(name, ()))
