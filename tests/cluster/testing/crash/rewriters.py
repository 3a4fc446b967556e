"""Well-known programs that rewrite a file, and three ways to disturb them without raftdeck.

Each file fills its last page, and each program lets it grow. So even a rewrite in place needs space.
"""

import mmap
import os
import re
import shlex
import shutil
import subprocess
from collections import Counter
from typing import NamedTuple

SIZE = 2 * mmap.PAGESIZE


class Rewriter(NamedTuple):
    command: str
    name: str
    text: str
    """PAD stands for as many letters as fill the file."""
    others: tuple[tuple[str, str], ...] = ()
    caches: tuple[str, ...] = ()
    """What it writes outside its working directory."""

    @property
    def words(self):
        return shlex.split(self.command)

    def set_up(self, directory):
        text = self.text.replace("PAD", "x" * (SIZE - len(self.text) + 3))
        for name, content in ((self.name, text), *self.others):
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_text(content)


PYTHON = "import os, sys\n# PAD\nx=[os,sys]\n"
TEXT = "old\nPAD\n"
CRATE = '[package]\nname = "{}"\nversion = "1.0.0"\nedition = "2024"\n'
GO = ("/**/go/telemetry",)
REWRITERS = {
    "ruff format": Rewriter("ruff format --no-cache a.py", "a.py", PYTHON),
    "black": Rewriter("black -q a.py", "a.py", PYTHON, caches=("/**/*cache/black",)),
    "isort": Rewriter("isort -q a.py", "a.py", PYTHON),
    "gofmt -w": Rewriter("gofmt -w a.go", "a.go", "package a\n\n// PAD\nvar x=1\n", caches=GO),
    "rustfmt": Rewriter("rustfmt a.rs", "a.rs", "// PAD\nfn main(){}\n"),
    "prettier --write": Rewriter("prettier --write a.js", "a.js", "// PAD\nlet x=1\n"),
    "clang-format -i": Rewriter("clang-format -i a.c", "a.c", "// PAD\nint x=1;\n"),
    "sed -i": Rewriter("sed -i s/old/newer/ f", "f", TEXT),
    "perl -i": Rewriter("perl -i -pe s/old/newer/ f", "f", TEXT),
    "vim": Rewriter(  # by default, it makes no backup below /tmp
        "vim -u NONE -i NONE -N -es -c 'set backupskip=' -c 1s/old/newer/ -c wq f", "f", TEXT
    ),
    "ed": Rewriter("ed -s f", "f", TEXT),
    "sort -o": Rewriter("sort -o f f g", "f", TEXT, (("g", "new\n"),)),
    "gzip": Rewriter("gzip -n f", "f", TEXT),
    "git config": Rewriter("git config -f f a.c 2", "f", "# PAD\n[a]\n\tb = 1\n"),
    "npm pkg set": Rewriter("npm pkg set a=1", "package.json", '{\n  "description": "PAD"\n}\n'),
    "cargo add": Rewriter(
        "cargo add --offline --path b", "Cargo.toml", "# PAD\n" + CRATE.format("a"),
        (("src/lib.rs", ""), ("b/Cargo.toml", CRATE.format("b")), ("b/src/lib.rs", "")),
        caches=("/**/.global-cache",),
    ),
    "go mod edit": Rewriter("go mod edit -go=1.21", "go.mod", "// PAD\nmodule a\n", caches=GO),
    "uv version": Rewriter(
        "uv version --offline --no-cache --frozen 1.0.10", "pyproject.toml",
        '# PAD\n[project]\nname = "a"\nversion = "1.0.9"\n',
    ),
}  # fmt: skip
STDIN = b"1s/old/newer/\nw\nq\n"
"""The commands for ed. No other program reads them."""
CALLS = "openat,write,writev,pwrite64,ftruncate,fsync,fdatasync,?rename,renameat,renameat2,?unlink,unlinkat"
VARIABLES = {
    "LC_ALL": "C.UTF-8",
    "GOTOOLCHAIN": "local",
    "npm_config_update_notifier": "false",
    "npm_config_offline": "true",
    "npm_config_logs_max": "0",
}


def files_of(directory):
    paths = filter(os.path.isfile, directory.rglob("*"))
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


class Reality:
    """Runs a program without raftdeck's watcher. Each method tells whether some run damaged the file."""

    def __init__(self, rewriter, place):
        self.rewriter, self.directory, self.log = rewriter, place / "real", place / "strace.log"
        self.strace = ["strace", "-fyqq", "-o", str(self.log), "-e", f"trace={CALLS}"]
        self.old = self._fresh()[rewriter.name]
        code, self.new = self._run([])
        assert code == 0
        assert self.new.get(rewriter.name) != self.old

    def _fresh(self):
        shutil.rmtree(self.directory, ignore_errors=True)
        self.rewriter.set_up(self.directory)
        return files_of(self.directory)

    def _run(self, prefix):
        self._fresh()
        done = subprocess.run(
            [*prefix, *self.rewriter.words],
            cwd=self.directory, input=STDIN, capture_output=True, timeout=120, check=False,
        )  # fmt: skip
        return done.returncode, files_of(self.directory)

    def _is_damaged(self, prefix):
        (code, found), name = self._run(prefix), self.rewriter.name
        is_new = found.get(name) == self.new.get(name) and (name in found or found == self.new)
        return not is_new and (code == 0 or found.get(name) != self.old)

    def on_a_full_disk(self):
        """Use a tmpfs with 0 to 9 free pages, and one without a free inode."""
        script = """set -e; pages=$1 inodes=$2; shift 2; here=$PWD; mkdir -p ../small
            mount -t tmpfs none ../small; cp -R . ../small; cd ../small
            size=$(($(df -B1 --output=used . | tail -1) + pages * $(getconf PAGESIZE)))
            mount -o remount,size=$size,nr_inodes=$(($(df --output=iused . | tail -1) + inodes)) .
            code=0; "$@" || code=$?
            find "$here" -mindepth 1 -delete; cp -R . "$here"; exit $code"""
        mounted = ["unshare", "-rm", "sh", "-c", script, "sh"]
        assert self._run([*mounted, "99", "99"]) == (0, self.new)
        limits = [*((str(pages), "99") for pages in range(10)), ("99", "0")]
        return any(self._is_damaged([*mounted, *limit]) for limit in limits)

    def _calls(self, strace):
        """Return each call that changes the directory, its count in its thread, and how many threads get so far."""
        self._run(strace)
        inside, counts, calls = re.escape(str(self.directory)), Counter(), []
        opens = rf'AT_FDCWD\S*, "({inside}/)?[^/"][^"]*", \S*O_(CREAT|TRUNC)'
        for thread, call, rest in re.findall(r"^(\d+) +(\w+)\((.*)", self.log.read_text(), re.M):
            counts[thread, call] += 1
            if re.match(opens if call == "openat" else rf'\S*{inside}|"[^/]', rest):
                calls.append((call, counts[thread, call]))
        return [
            (call, count, sum(one == call and n >= count for (_, one), n in counts.items()))
            for call, count in calls
        ]

    def under_strace(self, fault):
        """Let strace inject a fault at each change. In `fault`, {} is the count of the call.

        strace counts in each thread. Where that would strike an unrelated call too, only the file's calls count.
        """
        name = self.rewriter.name
        narrow = [*self.strace, "-P", str(self.directory / name), "-P", name]
        steps = [(narrow, call, count) for call, count, _ in self._calls(narrow)]
        steps += [(self.strace, *one[:2]) for one in self._calls(self.strace) if one[2] == 1]
        return any(
            self._is_damaged([*strace, "-e", f"inject={call}:{fault.format(count)}"])
            for strace, call, count in steps
        )

    def syncs(self):
        """Tell whether the program syncs anything in the directory."""
        return any(call in ("fsync", "fdatasync") for call, _, _ in self._calls(self.strace))
