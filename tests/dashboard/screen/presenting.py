"""A lesson in presenter mode, on a real terminal."""

from contextlib import closing

from tests.support.commands import RAFTDECK
from tests.support.terminal import Terminal


def presented(name, data, size):
    return closing(
        Terminal([*RAFTDECK, "lesson", name, "--present", "--data", str(data)], size=size)
    )


def slides(terminal):
    """Yield the screen whenever the lesson waits for the presenter."""
    while True:
        row, hint = terminal.await_text(r"(.*(n: next|the end)) *\n", 400).groups()
        for _ in range(10):
            terminal.pump(0.1)
        if row not in terminal.text:  # it was half painted, and had the previous hint
            continue
        yield terminal.text
        if hint == "the end":
            break
        terminal.press("n")
        terminal.pump(1)
    terminal.press("qy")
    assert terminal.ends() == 0, terminal.said
