"""Right and wrong ways to replace the file `f`: python savers.py NAME. It needs only the standard library."""

import contextlib
import os
import sys
import threading

NEW = b"new line\n" * 2000


def write_all(file, content):
    while content:
        content = content[os.write(file, content) :]


def write_once(file, content):
    os.write(file, content)


def sync_twice(file):
    try:
        os.fsync(file)
    except OSError:
        os.fsync(file)


def replace(name="f", write=write_all, sync=os.fsync):
    temporary = f"{name}.{os.getpid()}.tmp"
    file = os.open(temporary, os.O_CREAT | os.O_WRONLY | os.O_EXCL)
    try:
        write(file, NEW)
        sync(file)
        os.rename(temporary, name)
    except OSError:
        with contextlib.suppress(OSError):
            os.unlink(temporary)
        raise
    finally:
        os.close(file)
    with contextlib.suppress(OSError):  # as SQLite does
        os.fsync(os.open(".", os.O_RDONLY))


def retrying(tries=3):
    for _ in range(tries - 1):
        with contextlib.suppress(OSError):
            return replace()
    return replace()


def rewriting():
    def sync(file):
        try:
            os.fsync(file)
        except OSError:
            os.lseek(file, 0, os.SEEK_SET)
            write_all(file, NEW)
            os.fsync(file)

    replace(sync=sync)


def keep_cache(name="cache"):
    with contextlib.suppress(OSError), open(name, "wb") as file:
        file.write(os.urandom(5000))


def caching():
    keep_cache()
    replace()
    keep_cache("log")


def threaded():
    count = 1 + os.urandom(1)[0] % 3
    for number in range(count):
        threading.Thread(target=keep_cache, args=[f"cache{number}"]).start()
    replace()


def reserving():
    def write(file, content):
        os.posix_fallocate(file, 0, len(content))
        assert os.write(file, content) == len(content)

    replace(write=write)


def unnamed():
    file = os.open(".", os.O_TMPFILE | os.O_WRONLY)
    write_all(file, NEW)
    os.fsync(file)
    os.link(f"/proc/self/fd/{file}", "t", src_dir_fd=file)
    os.rename("t", "f")


def in_place():
    with open("f", "wb") as file:
        file.write(NEW)


def removing_first():
    os.unlink("f")
    replace()


def short_sighted():
    replace(write=write_once)


def counting_in_vain():
    def write(file, content):  # as Node.js does
        count = os.write(file, content)
        with contextlib.suppress(OSError):
            write_all(file, content[count:])

    replace(write=write)


def syncing_twice():
    replace(sync=sync_twice)


def silent():
    with contextlib.suppress(OSError):
        replace()


def stubborn():
    retrying(1 << 60)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
