"""Inside `raftdeck run`, kills one leader after another while a program works.

Usage: kill_leaders.py SELECTOR,SELECTOR COMMAND...

The program prints a line after each round of work, and ends when its input does. A killed node stays down until the
program has made progress without it, so the speed of the machine does not decide what is tested.
"""

import subprocess
import sys
import threading
from contextlib import suppress

ROUNDS_PER_STEP = 3


class Program:
    def __init__(self, command):
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._rounds = 0
        threading.Thread(target=self._count, daemon=True).start()

    def _count(self):
        for _ in self._process.stdout:
            self._rounds += 1

    def await_progress(self):
        target = self._rounds + ROUNDS_PER_STEP
        while self._rounds < target:
            with suppress(subprocess.TimeoutExpired):
                sys.exit(f"the program ended early, with {self._process.wait(0.1)}")
        print(f"{self._rounds} rounds are done", flush=True)

    def finish(self):
        self._process.stdin.close()
        return self._process.wait()


def raftdeck(*arguments):
    subprocess.run([f"{sys.prefix}/bin/raftdeck", *arguments], check=True)


def main(selectors, *command):
    program = Program(command)
    program.await_progress()
    for selector in selectors.split(","):
        raftdeck("node", "kill", selector)
        program.await_progress()
        raftdeck("node", "start", "down")
        raftdeck("status", "--wait", "healthy=all", "--timeout", "120")
        program.await_progress()
    return program.finish()


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
