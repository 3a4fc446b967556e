"""The adapter for native programs, with small programs in C and C++. test_rust.py has those in Rust."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from msgspec import structs

from cluster.testing.sim.guests.adapters.native import building
from cluster.testing.sim.guests.adapters.runtimes import ADAPTERS, ObstacleError
from cluster.testing.sim.guests.choice import adapted
from cluster.testing.sim.guests.own_files import OwnFiles
from cluster.testing.sim.guests.processes import (
    AT_SYNC,
    Process,
    Processes,
    RefusedError,
    command_for,
)
from cluster.testing.sim.guests.world import run_guest
from tests.cluster.testing.sim.adapted import short
from tests.cluster.testing.sim.directories import directory_and_cache  # noqa: F401
from tests.cluster.testing.sim.native import INIT, TICK, compiled, run_alone, under_adapter
from tests.support.tools import need

pytestmark = [pytest.mark.process, pytest.mark.x86_64]
ECHO = "int main() { pthread_t id; pthread_create(&id, 0, serve, 0); pthread_join(id, 0); }"
SAY = r"""#define say(format, ...) (printf("{\"src\":\"n1\",\"dest\":\"c1\",\"body\":{\"type\":\"said\",\"text\":\"" \
  format "\"}}\n", __VA_ARGS__), fflush(stdout))
"""
WAITS = {
    "usleep": "usleep(30000)",
    "poll": "poll(0, 0, 30)",
    "select": "select(0, 0, 0, 0, &(struct timeval){0, 30000})",
    "epoll": "epoll_wait(epoll_create1(0), &(struct epoll_event){0}, 1, 30)",
    "condition": "pthread_mutex_lock(&lock); pthread_cond_timedwait(&never, &lock, &end)",
    "semaphore": "sem_t none; sem_init(&none, 0, 0); sem_timedwait(&none, &end)",
    "signal": "sigtimedwait(&(sigset_t){0}, 0, &span)",
    "timerfd": "int fd = timerfd_create(CLOCK_MONOTONIC, 0); long count;"
    " timerfd_settime(fd, 0, &(struct itimerspec){.it_value = span}, 0); read(fd, &count, 8)",
    "socketpair": "int ends[2]; socketpair(AF_UNIX, SOCK_STREAM, 0, ends);"
    " thrd_t id; thrd_create(&id, close_later, ends + 1); recv(ends[0], ends, 1, 0)",
    "thread": "pthread_t id; pthread_create(&id, 0, (void *)usleep, (void *)30000); pthread_join(id, 0)",
}
LOOPS = {
    "clock": "while (now_ms() < began + 30);",
    "yield": "pthread_t id; pthread_create(&id, 0, ring, 0); while (!has_rung) sched_yield()",
    "poll": "pthread_t id; pthread_create(&id, 0, ring, 0); while (!has_rung) poll(0, 0, 0)",
}
WAITER = """#include <threads.h>
pthread_mutex_t lock; pthread_cond_t never; volatile int has_rung;
void *ring(void *unused) { usleep(30000); has_rung = 1; return unused; }
int close_later(void *fd) { usleep(30000); return close(*(int *)fd); }
void measure(void (*wait)(struct timespec, struct timespec, double)) {
  struct timespec span = {0, 30000000}, end;
  double began = now_ms();
  clock_gettime(CLOCK_REALTIME, &end);
  end.tv_nsec += span.tv_nsec;
  wait(span, end, began);
  say("%f", now_ms() - began);
}"""
CHANCE = """
void *name(void *number) { for (int i = 0; i < 4; i++) { say("%ld", (long)number); sched_yield(); } return 0; }
int main() {
  long drawn, read; cpu_set_t processors; pthread_t ids[3]; struct timeval now;
  getrandom(&drawn, 8, 0); fread(&read, 8, 1, fopen("/dev/urandom", "r")); gettimeofday(&now, 0);
  sched_getaffinity(0, sizeof processors, &processors);
  say("%d %ld %p %p %p", CPU_COUNT(&processors), sysconf(_SC_NPROCESSORS_ONLN), &drawn, malloc(9), malloc(1 << 20));
  say("%ld", drawn); say("%ld", read); say("%d", getpid()); say("%ld", now.tv_usec);
  for (long i = 0; i < 3; i++) pthread_create(ids + i, 0, name, (void *)i);
  pause();
}"""
CPP = """
#include <condition_variable>
#include <future>
#include <iostream>
#include <queue>
#include <random>
#include <thread>
using namespace std;
int main() {
  mutex lock; condition_variable changed; queue<string> lines;
  thread worker([&] { for (unique_lock<mutex> held(lock);; lines.pop()) {
    while (lines.empty()) changed.wait_for(held, chrono::milliseconds(300));
    async(launch::async, [] { this_thread::sleep_for(chrono::milliseconds(random_device()() % 20)); }).get();
    answer(lines.front().c_str());
  }});
  for (string line; getline(cin, line); changed.notify_one()) { lock_guard<mutex> held(lock); lines.push(line); }
}"""
OPTS_IN = r"""int main() { for (char line[4096]; fgets(line, sizeof line, stdin); fflush(stdout)) {
  answer(line); usleep(DELAY); puts("{\"src\":\"n1\",\"dest\":\"raftdeck\",\"body\":{\"type\":\"done\"}}"); }}"""
STRICT = r"""int main() { for (char line[4096]; fgets(line, sizeof line, stdin); answer(line))
  if (strstr(line, "\"now\"") || strstr(line, "\"seed\"")) return 1; }"""


def run_main(body):
    with Processes(under_adapter(compiled(f"int main() {{ {body}; }}"))) as processes:
        return run_guest(short("echo", 1), processes)


def said(program, seed=1):
    return [body["text"] for body in run_alone(under_adapter(program), seed)[0]]


def assert_repeats(command):
    with Processes(command) as processes:
        runs = [run_guest(replace(short("echo"), seed=n), processes) for n in (1, 2, 1)]
    assert [(run.failure, run.unknown) for run in runs] == [(None, "")] * 3
    assert runs[0].digest == runs[2].digest != runs[1].digest
    assert processes.started == 2


@pytest.mark.long(3)
def test_a_c_program_gets_the_adapter_and_repeats_its_run_after_a_reset():
    lines = []
    assert_repeats(adapted(command_for([compiled(ECHO)], 60), lines.append))
    assert lines == ["the program runs on virtual time through the adapter for Rust, C and C++"]


@pytest.mark.long(3)
def test_a_cpp_program_with_threads_conditions_and_streams_repeats_its_run():
    assert_repeats(under_adapter(compiled(CPP, compiler="c++")))


@pytest.mark.long(10)
def test_a_process_begins_a_new_life_under_another_name():
    source = "int main() { char line[4096]; for (int inits = 0; fgets(line, sizeof line, stdin); answer(line))"
    source += ' assert((inits += !!strstr(line, "node_ids")) == 1); }'
    with Processes(under_adapter(compiled(source))) as processes:
        assert [run_guest(short("echo", n), processes).failure for n in (1, 2)] == [None, None]


def times_of(waits):
    head = "(struct timespec span, struct timespec end, double began)"
    functions = "".join(f"void wait_{name}{head} {{ {code}; }}\n" for name, code in waits.items())
    calls = "".join(f"has_rung = 0; measure(wait_{name});" for name in waits)
    program = compiled(f"{SAY}{WAITER}{functions}int main() {{ {calls} pause(); }}", "-w")
    return dict(zip(waits, map(float, said(program)), strict=True))


@pytest.mark.long(1)
def test_every_kind_of_wait_takes_exactly_its_time():
    assert times_of(WAITS) == pytest.approx(dict.fromkeys(WAITS, 30.005), abs=0.005)


@pytest.mark.long(1)
def test_a_polling_loop_lets_time_pass_and_is_at_most_8_ms_late():
    assert times_of(LOOPS) == pytest.approx(dict.fromkeys(LOOPS, 34.5), abs=4.5)


@pytest.mark.long(1)
def test_a_loop_that_polls_under_a_lock_does_not_starve_the_threads_that_wait_for_it(tmp_path):
    source = """pthread_mutex_t lock; pthread_t id;
void *watch(void *_) { for (;; pthread_mutex_unlock(&lock)) pthread_mutex_lock(&lock), now_ms(); }
int main() {
  double began = now_ms();
  pthread_create(&id, 0, watch, 0); usleep(1000); pthread_mutex_lock(&lock);
  say("%f", now_ms() - began); pause();
}"""
    with closing(Process(under_adapter(compiled(SAY + source, "-w")), tmp_path)) as process:
        steps = [process.step(INIT % 1), *(process.step(TICK % ms) for ms in range(1, 10))]
    assert sum(len(messages) for messages, _ in steps) == 1


@pytest.mark.long(1)
def test_the_virtual_ids_and_clocks_hold_in_rarer_calls():
    source = r"""#include <sys/resource.h>
#include <sys/timeb.h>
#include <sys/times.h>
void ignore(int _) {}
int main() {
  char path[64]; struct timeb from, to; struct tms used; struct rlimit limit; struct sched_param rank;
  sprintf(path, "/proc/%d/status", getpid()); assert(fopen(path, "r"));
  assert(!setpriority(PRIO_PROCESS, gettid(), 19) && getpriority(PRIO_PROCESS, getpid()) == 19);
  assert(!prlimit(getpid(), RLIMIT_NOFILE, 0, &limit) && !sched_getparam(gettid(), &rank));
  assert(!alarm(0));
  sigset_t one = {0}; sigaddset(&one, SIGUSR1); sigprocmask(SIG_BLOCK, &one, 0);
  signal(SIGUSR1, ignore); raise(SIGUSR1); sigsuspend(&(sigset_t){0});
  long ticks = times(&used); ftime(&from); sleep(3); ftime(&to);
  say("%ld %ld", times(&used) - ticks, to.time - from.time); pause();
}"""
    assert said(compiled(SAY + source, "-w")) == ["300 3"]


@pytest.mark.long(1)
def test_the_seed_alone_decides_random_numbers_addresses_and_the_order_of_threads(monkeypatch):
    program = compiled(SAY + CHANCE, "-w")
    first, other = said(program), said(program, 2)
    assert first[0] == other[0]
    assert first[0].startswith("4 4 ")
    assert all(a != b for a, b in zip(first[1:5], other[1:5], strict=True))
    assert first[5:] != other[5:]
    monkeypatch.setenv("PADDING", "x" * 50_000)
    processors = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {min(processors)})
    try:
        assert said(program) == first
    finally:
        os.sched_setaffinity(0, processors)


@pytest.mark.long(1)
def test_an_unfinished_line_waits_for_its_end_in_a_later_step():
    half = r'printf("{\"src\":\"n1\",\"dest\":\"c1\","); fflush(stdout); sleep(5);'
    rest = r'dprintf(dup(1), "\"body\":{\"type\":\"late\"}}\n"); pause();'
    program = compiled(f"int main() {{ {half} {rest} }}")
    assert run_alone(under_adapter(program)) == ([{"type": "late"}], 5000)


@pytest.mark.long(3, core=True)
@pytest.mark.tracing
def test_a_message_leaves_before_a_sync_and_a_life_can_end_there(tmp_path):
    sync = 'chdir(getenv("RAFTDECK_NODE_DIR")); int fd = creat("log", 0600); write(fd, "x", 1); fsync(fd)'
    program = compiled(f'{SAY}int main() {{ say("%d", 1); {sync}; say("%d", 2); pause(); }}')
    with closing(OwnFiles(tmp_path / "node")) as files:
        files.watch(2, stops_at_syncs=True)
        with closing(Process(under_adapter(program), files.path, watcher=files.watcher)) as process:
            for _ in range(2):
                messages, done = process.step(INIT % 1)
                assert (len(messages), done) == (1, AT_SYNC)
                process.interrupt()
                assert not process.is_busy


@pytest.mark.long(3)
def test_a_program_that_does_not_fork_for_a_debugger_runs_the_same(monkeypatch):
    program = compiled(SAY + CHANCE, "-w")
    forked = said(program)
    monkeypatch.setenv("RAFTDECK_DEBUGGED", "1")
    assert said(program) == forked


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("body", "words"),
    [
        ('puts("no log"); return 4', "code 4; its last output on stdout: 'no log'"),
        ("*(volatile int *)0 = 0", "signal 11"),
        ("assert(!1)", "signal 6"),
    ],
    ids=["exit", "fault", "assertion"],
)
def test_a_crash_is_the_programs_own(body, words):
    assert words in run_main(body).failure.text


@pytest.mark.long(1)
def test_an_error_inside_the_adapter_is_unknown():
    run = run_main("for (int fd = 3; fd < 300; fd++) close(fd); pause()")
    assert run.failure is None
    assert "cannot read from the simulator" in run.unknown


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("socket(AF_INET, SOCK_STREAM, 0)", "uses a socket"),
        ('system("true")', "another process"),
        ("fork()", "another process"),
        ("alarm(1)", "signal as a timer"),
        ("pthread_cancel(pthread_self())", "cancels a thread"),
        ("pthread_t id; pthread_create(&id, 0, serve, 0); pthread_kill(id, SIGUSR1)", "signal to another thread"),
        ('pthread_setname_np(pthread_self(), "spinner"); for (;;)', 'thread "spinner" has computed for 2 s'),
        ('for (;;) flock(open("program", O_RDONLY), LOCK_EX)', "waits in the kernel"),
        ('for (;;) fputs("idle\\n", stderr)', "--release\n`raftdeck"),
        ("sigset_t all; sigfillset(&all); sigprocmask(SIG_BLOCK, &all, 0); kill(getpid(), SIGUSR1)", "signal to another thread"),
        ("sigqueue(getpid(), SIGUSR1, (union sigval){0})", "signal"),
        ("fcntl(0, F_SETOWN, getpid())", "SIGIO"),
    ],
    ids=["socket", "system", "fork", "alarm", "cancel", "signal", "spin", "flock",
         "logging", "blocked", "queued", "sigio"],
)  # fmt: skip
def test_what_the_adapter_cannot_control_is_refused(body, words):
    with pytest.raises(RefusedError, match=words):
        run_main(body)


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("flag", "words"),
    [
        ("-static", "is a static binary"),
        ("-Wl,--dynamic-linker=/lib/ld-musl-x86_64.so.1", "another C library"),
        ("-fsanitize=address", "sanitizer"),
    ],
)
def test_a_binary_that_cannot_load_the_adapter_is_refused(flag, words):
    with pytest.raises(ObstacleError, match=words):
        under_adapter(compiled(ECHO, flag)).wrapped()


@pytest.mark.parametrize(
    ("name", "content", "words"),
    [
        ("cargo", b"\x7fELF", "run cargo build"),
        ("node.bin", b"\x7fELF\xff Go buildinf:", "GOOS=wasip1"),
        ("node.bin", b"\x7fELF", "not a program for x86-64"),
        ("node.bin", b"\xcf\xfa\xed\xfe", "not a program for x86-64"),
    ],
)
def test_other_binaries_are_told_what_to_do(name, content, words):
    Path(name).write_bytes(content)
    assert words in ADAPTERS["Rust, C and C++"].obstacle((str(Path(name).absolute()),))


@pytest.mark.parametrize("name", ["sh", "java", "python3.13", "ruby3.1"])
def test_the_interpreter_of_another_language_gets_no_native_adapter(name):
    Path(name).write_bytes(b"\x7fELF")
    assert ADAPTERS["Rust, C and C++"].wrap((name, "script")) is None


@pytest.mark.long(1)
@pytest.mark.parametrize(
    "flags",
    [
        ["-DDELAY=0"],
        ["-DDELAY=1000000"],
        ["-DDELAY=1000000", "-static"],
        ["-DDELAY=3000000", "-static"],
    ],
)
def test_a_binary_that_opts_in_gets_no_adapter(flags):
    command = command_for([compiled(OPTS_IN, *flags)], 60)
    assert adapted(command, print) is command


@pytest.mark.long(1)
def test_a_program_that_rejects_unknown_fields_is_adapted_or_refused_but_not_blamed():
    assert_repeats(adapted(command_for([compiled(STRICT)], 60), print))
    with pytest.raises(ObstacleError, match="static"):
        adapted(command_for([compiled(STRICT, "-static")], 60), print)


@pytest.mark.long(3)
def test_a_static_program_that_crashes_anyway_keeps_its_own_mistake():
    command = command_for([compiled("int main() { return 1; }", "-static")], 60)
    assert adapted(command, print) is command


@pytest.mark.long(3)
def test_a_static_program_is_refused_before_an_adapter_is_announced():
    lines, command = [], command_for([compiled(ECHO, "-static")])
    with pytest.raises(ObstacleError, match="static"):
        adapted(structs.replace(command, init_timeout_s=2), lines.append)
    assert not any("through the adapter" in line for line in lines)


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("source", "flags"),
    [
        (ECHO, ["-static"]),
        ("int main() { pthread_t id; pthread_create(&id, 0, serve, 0); usleep(1); for (;;); }", []),
    ],
    ids=["static", "spin"],
)
@pytest.mark.timeout(300)
def test_a_refusal_does_not_wait_for_a_program_that_reads_on(source, flags):
    """With such a limit, a wait for `done` would outlast the test."""
    command = command_for([compiled(source, *flags)], 10_000)
    with pytest.raises((ObstacleError, RefusedError)):
        run_alone(adapted(command, print))


@pytest.mark.long(1)
def test_a_missing_compiler_or_cache_is_named(monkeypatch, tmp_path):
    command = under_adapter(compiled(ECHO))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "program"))
    with pytest.raises(ObstacleError, match="set XDG_CACHE_HOME"):
        command.wrapped()
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ObstacleError, match="no cc on PATH"):
        command.wrapped()


@pytest.mark.long(3)
def test_parallel_builds_leave_one_adapter_that_works_from_a_path_with_spaces(
    monkeypatch, tmp_path
):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "my cache: 1"))
    with ThreadPoolExecutor() as pool:
        for build in [pool.submit(building.build) for _ in range(3)]:
            build.result()
    assert sorted(os.listdir(Path(building.launcher()[0]).parent)) == ["adapter.so", "launch"]
    assert_repeats(under_adapter(compiled(ECHO)))


@pytest.mark.long(1)
def test_the_source_compiles_without_warnings():
    flags = "-std=gnu23", "-Wall", "-Wextra", "-Werror", "-fsyntax-only"
    subprocess.run([need("cc"), *flags, *building.SOURCE.glob("*.c")], check=True)


@pytest.mark.parametrize(
    ("content", "arguments", "adapter"),
    [
        (b"", (), "Rust, C and C++"),
        (b"", ("--config", "peers.json"), "Rust, C and C++"),
        (b"", ("raft.mjs",), "Node.js"),
        (b"libnode.so", ("raft",), "Node.js"),
        (b"napi_create_array", ("raft",), "Node.js"),
    ],
)
def test_a_binary_named_node_is_nodejs_only_by_its_content_or_script(content, arguments, adapter):
    Path("node").write_bytes(b"\x7fELF" + content)
    assert [name for name, x in ADAPTERS.items() if x.wrap(("node", *arguments))] == [adapter]
