"""The web server of `raftdeck serve`: textual-serve with a guard in front (docs/how-to/dashboard.md).

textual-serve gives us the terminal for the browser, and carries bytes between a websocket and a process. It
checks nobody, so `_guard` checks every request. The token is the first part of every path, and is not a
cookie: a browser would send a cookie to every other port of this machine too.
"""

import asyncio
import contextlib
import os
import secrets
import shlex
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, override

from aiohttp import WSCloseCode, web
from aiohttp.typedefs import Handler
from textual_serve.app_service import AppService
from textual_serve.server import Server

from cluster.common.files.endpoints import LOOPBACK
from cluster.emulator.supervisor.children.environment import module_environment
from cluster.external.proxy.guard import Guard
from wal.common.installation import PREFIX

HEADERS: Final = {
    "Content-Security-Policy": "default-src 'self'; style-src 'self' 'unsafe-inline';"
    " img-src data:; frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
"""The page loads nothing from elsewhere, no other page can frame it, and no link passes the token on."""
COLUMNS_MAX: Final = 500
ROWS_MAX: Final = 200
"""A 4K screen with small letters. The size comes from the visitor, and each cell costs memory."""
MESSAGE_BYTES_MAX: Final = 64 << 10
"""A message from the browser holds a key, a size, or a piece of pasted text (`page.js`)."""
STOP_S: Final = 3.0
"""How long the process of a closed tab may take to end. Then the server kills it."""


class _Tab(AppService):
    """The process behind one tab."""

    @override
    def _build_environment(self, width: int = 80, height: int = 24) -> dict[str, str]:
        """Return the environment of the tab's process, in which it can import raftdeck."""
        environment = super()._build_environment(width, height)
        environment["PYTHONPATH"] = module_environment().get("PYTHONPATH", "")
        # NO_COLOR describes the server's terminal, not the browser.
        environment.pop("NO_COLOR", None)
        return environment | {"TEXTUAL_FPS": "20"}  # not 60: the picture changes ten times a second

    @override
    async def set_terminal_size(self, width: int, height: int) -> None:
        """Resize the tab's terminal, within the limits."""
        await super().set_terminal_size(*_clamped_size(width, height))

    @override
    async def on_data(self, payload: bytes) -> None:
        """Forward the output of the process to the browser."""
        with contextlib.suppress(ConnectionError):  # the tab has closed, and `stop` follows
            await super().on_data(payload)

    @override
    async def stop(self) -> None:
        """Ask the process to end, and kill it if it has not ended after `STOP_S`."""
        if self._process is None:
            return
        with contextlib.suppress(TimeoutError):  # the process hangs
            await asyncio.wait_for(super().stop(), STOP_S)
        with contextlib.suppress(ProcessLookupError):  # the process has already ended
            self._process.kill()
        await self._process.communicate()


def _clamped_size(width: int | str, height: int | str) -> tuple[int, int]:
    """Limit a terminal size that the browser has sent. Raises ValueError if it is not a number."""
    columns = max(1, min(int(width), COLUMNS_MAX))
    rows = max(1, min(int(height), ROWS_MAX))
    return columns, rows


class DeckServer(Server):
    """Serves the dashboard of one cluster to those who may use its ports and know the token."""

    def __init__(
        self, run_dir: Path, modes: Sequence[str], tabs_max: int, user_guard: Guard
    ) -> None:
        """Create one secret token for each of `modes`. Each mode may have `tabs_max` open tabs.

        A mode says what a tab may do, and is an argument of `dashboard.cli.connect.serve_tab`.
        `user_guard` decides which local users may connect.
        """
        program = [sys.executable, "-P", "-m", f"{PREFIX}dashboard.cli.connect.serve_tab"]
        # textual-serve runs this in a shell. `exec` replaces the shell, so that a kill reaches the tab's process.
        super().__init__("exec " + shlex.join([*program, str(run_dir), str(os.getpid())]))
        self._mode_by_token = {secrets.token_urlsafe(24): mode for mode in modes}
        self._tabs_max = tabs_max
        self._user_guard = user_guard
        self._mode_by_socket: dict[web.WebSocketResponse, str] = {}

    async def run(self, listener: socket.socket, announce: Callable[[str, str], None]) -> None:
        """Serve until SIGINT, SIGTERM or SIGHUP, and then close all tabs. `announce` gets each mode and its address."""
        app = web.Application(middlewares=[self._guard])
        for token in self._mode_by_token:
            app.router.add_get(f"/{token}/", self._page)
            app.router.add_get(f"/{token}/page.js", self._page)
            app.router.add_get(f"/{token}", self._redirect_to_page)
            app.router.add_get(f"/{token}/ws", self.handle_websocket)
            app.router.add_static(f"/{token}/static", self.statics_path)
        app.on_shutdown.append(self.on_shutdown)
        ended = asyncio.Event()
        for signal_number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(signal_number, ended.set)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=2 * STOP_S)
        await runner.setup()
        try:
            await web.SockSite(runner, listener).start()
            host, port = listener.getsockname()
            for token, mode in self._mode_by_token.items():
                announce(mode, f"http://{host}:{port}/{token}/")
            await ended.wait()
        finally:
            await runner.cleanup()

    @override
    async def on_shutdown(self, app: web.Application) -> None:
        """Close all tabs."""
        await asyncio.gather(*(websocket.close() for websocket in self._mode_by_socket))

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Refuse a request unless its local user, Host header, Origin header and token are all accepted."""
        peer_address = request.get_extra_info("peername")
        if not peer_address:
            raise web.HTTPForbidden(text="the connection is closed\n")
        if refusal := self._user_guard.refusal(peer_address, request.get_extra_info("sockname")):
            raise web.HTTPForbidden(text=f"{refusal}\n")
        host = request.headers.get("Host", "")
        if not LOOPBACK.fullmatch(host):  # a foreign name that points here: DNS rebinding
            raise web.HTTPForbidden(text="wrong Host: use 127.0.0.1 or localhost\n")
        # A browser sends Origin with every websocket, but not when the user opens a page.
        origin = request.headers.get("Origin")
        needs_origin = "Upgrade" in request.headers
        if (needs_origin or origin is not None) and origin != f"http://{host}":
            raise web.HTTPForbidden(text="wrong Origin: only raftdeck's own page may connect\n")
        first_segment = request.raw_path.removeprefix("/").partition("/")[0]
        token = first_segment.encode(errors="replace")
        if not any(secrets.compare_digest(token, known.encode()) for known in self._mode_by_token):
            raise web.HTTPForbidden(
                text="wrong token: open the address that raftdeck serve printed\n"
            )
        return await handler(request)

    async def _page(self, request: web.Request) -> web.FileResponse:
        """Serve page.html, or page.js if the path names it."""
        name = request.url.name or "page.html"
        return web.FileResponse(Path(__file__).with_name(name), headers=HEADERS)

    async def _redirect_to_page(self, request: web.Request) -> web.Response:
        """Add the final slash, which the page's relative links need."""
        raise web.HTTPFound(f"{request.path}/")

    @override
    async def handle_websocket(self, request: web.Request) -> web.WebSocketResponse:
        """Run a dashboard process for as long as the browser tab is open, or refuse the tab if too many are open."""
        websocket = web.WebSocketResponse(heartbeat=15, max_msg_size=MESSAGE_BYTES_MAX)
        await websocket.prepare(request)
        token = request.url.parts[1]  # the path is /TOKEN/ws
        mode = self._mode_by_token[token]
        open_tabs = list(self._mode_by_socket.values()).count(mode)
        if open_tabs >= self._tabs_max:
            text = f"Too many tabs are open (--tabs {self._tabs_max}). Close one, and reload this page."
            await websocket.send_bytes(text.encode())
            await websocket.close(code=WSCloseCode.TRY_AGAIN_LATER)
            return websocket
        tab = _Tab(
            f"{self.command} {mode}",
            write_bytes=websocket.send_bytes,
            write_str=websocket.send_str,
            close=websocket.close,  # type: ignore[arg-type]  # nobody uses its result
            download_manager=self.download_manager,
        )
        self._mode_by_socket[websocket] = mode
        try:
            width = request.query.get("width", 80)
            height = request.query.get("height", 24)
            await tab.start(*_clamped_size(width, height))
            await self._process_messages(websocket, tab)
        except ArithmeticError, AssertionError, LookupError, TypeError, ValueError:
            # The size or a message was malformed. Our own page sends no such thing.
            await websocket.close(code=WSCloseCode.UNSUPPORTED_DATA)
        finally:
            await tab.stop()
            del self._mode_by_socket[websocket]
        return websocket
