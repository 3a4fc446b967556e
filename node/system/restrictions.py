"""Reads the settings with which Linux restricts this process."""

import contextlib
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Restrictions:
    """What the kernel shows below `proc`."""

    proc: Path = Path("/proc")

    def sysctl(self, name: str) -> str:
        """Return the value of a setting such as "user.max_user_namespaces"; "" if this kernel lacks it."""
        return self._text(f"sys/{name.replace('.', '/')}").strip()

    def has_seccomp_filter(self) -> bool:
        """Tell whether a filter decides which system calls are allowed."""
        return "Seccomp:\t2" in self._text("self/status")

    def _text(self, name: str) -> str:
        """Return the text of a file below `proc`; "" if it cannot be read."""
        with contextlib.suppress(OSError):
            return (self.proc / name).read_text("utf-8", "replace")
        return ""
