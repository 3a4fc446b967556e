"""How a test runs, judges and reports a real server."""

from dataclasses import replace
from typing import ClassVar, Final, override

from cluster.common.text.masking import masked
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.clients.program import client_of
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.judge.by_kind import Judge
from cluster.testing.chaos.plan.by_kind import Setup
from cluster.testing.chaos.profiles import Profile
from cluster.testing.chaos.report.by_kind import Reporter
from cluster.testing.check.finding import Finding
from cluster.testing.check.history import History
from cluster.testing.kinds.server.clients import judges
from cluster.testing.kinds.server.clients.inspector import ClientInspector
from cluster.testing.kinds.server.inspector import ServerInspector
from cluster.testing.kinds.server.planner import ClientPlanner, ServerPlanner, fit
from cluster.testing.kinds.server.settings import options_for


class _Setup(Setup):
    settings: ClassVar = {"etcd_port": 0, "kafka_port": 0}
    measures_processes = False  # they are the hosts
    fit = staticmethod(fit)

    @override
    def options(self, program: NodeProgram, /) -> list[str]:
        client, server = client_of(program), program.server
        return [*(client.flags if client else ()), *(options_for(server) if server else ())]

    @override
    def arguments(self, program: NodeProgram, /) -> list[str]:
        words = self.options(program)
        end = words.index("--") if "--" in words else len(words)
        words[:end] = [x for x in words[:end] if x.startswith(("--client-option=", "--property="))]
        return masked(words)

    @override
    def client_libraries(self, program: NodeProgram, /) -> dict[str, str] | None:
        return client.libraries() if (client := client_of(program)) else None


class _Judge(Judge):
    @override
    def judge_nodes(self, _run: Evidence, _: History, findings: list[Finding], /) -> list[Finding]:
        return findings  # the inspector knows whose terms count


class _ClientJudge(Judge):
    judge_history = staticmethod(judges.judge_history)
    judge_nodes = staticmethod(judges.judge_nodes)
    excuse = staticmethod(judges.excused)


class _Reporter(Reporter):
    names_system = True


class _ClientReporter(_Reporter):
    counts_requests = True


PROFILE: Final = Profile(
    planner=ServerPlanner(),
    setup=_Setup(),
    inspector=ServerInspector,
    judge=_Judge(),
    reporter=_Reporter(),
)
OF_CLIENT: Final = replace(
    PROFILE,
    planner=ClientPlanner(),
    inspector=ClientInspector,
    judge=_ClientJudge(),
    reporter=_ClientReporter(),
)
