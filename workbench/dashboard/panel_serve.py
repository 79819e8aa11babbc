"""Set-up under ``panel serve``, which has no flags of ours: from the environment and from Panel's command line."""

import argparse
import logging
import os
import sys
from collections.abc import Sequence
from functools import cache
from pathlib import Path

import panel as pn
from bokeh.settings import settings

from workbench.dashboard.auth import LOOPBACK, Access, LastServerState, host_name, is_loopback, new_access
from workbench.dashboard.urls import PageAddress

SWITCH_S = 0.0005
"""Time after which a thread that reads a tape must let the pages respond [s]."""


def configure_process(hosts: Sequence[str]) -> None:
    """Make the process-wide settings that ``panel serve`` and ``workbench serve`` share."""
    settings.allowed_ws_origin = [f"{name}:*" for name in hosts]  # a tunnel or proxy has another port
    sys.setswitchinterval(SWITCH_S)
    logging.getLogger("tornado.access").setLevel(logging.CRITICAL)  # addresses contain tokens
    logging.getLogger("bokeh.server.views.ws").setLevel(logging.ERROR)  # it would warn about every closed tab


def run_folders() -> list[Path]:
    return [Path(part) for part in os.environ.get("WORKBENCH_RUNS", "runs").split(os.pathsep) if part]


@cache
def access() -> Access:
    """Return tokens and host names, and print the links.

    Tokens come from WORKBENCH_VIEW_TOKEN and WORKBENCH_CONTROL_TOKEN, else from the last server of the same folders.
    With ``--num-procs`` the server forks after its auth module has called this, so all its processes share them.
    """
    flags = panel_flags(sys.orig_argv)  # Bokeh replaces sys.argv while an app runs
    origins = [*flags.allow_websocket_origin, *settings.allowed_ws_origin()]
    origin_hosts = [host_name(origin) for origin in origins if "*" not in origin]
    hosts = tuple(dict.fromkeys([*LOOPBACK, *origin_hosts]))
    view = os.environ.get("WORKBENCH_VIEW_TOKEN", "")
    control = os.environ.get("WORKBENCH_CONTROL_TOKEN", "")
    if view or control:
        tokens = new_access(view, control, hosts)
    else:
        last = LastServerState(run_folders())
        tokens = new_access(last.view, last.control, hosts)
        last.keep(tokens, last.port)
    configure_process(hosts)
    url = app_url(flags, hosts[-1])
    for label, token in (("with controls:", tokens.control), ("read-only:", tokens.view)):
        print(f"{label:<16}{url}{PageAddress().query(token)}", file=sys.stderr, flush=True)
    return tokens


def panel_flags(argv: Sequence[str]) -> argparse.Namespace:
    """Return the flags of ``panel serve`` that decide the address, and the name of the ``app``."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--port", type=int, default=5006)
    parser.add_argument("--allow-websocket-origin", action="append", default=[])
    for flag in ("--prefix", "--ssl-certfile", "--auth-module", "--setup"):
        parser.add_argument(flag, default="")
    flags, rest = parser.parse_known_args(argv)
    apps = [Path(word).stem for word in rest if word.endswith(".py")]
    flags.app = "dashboard"
    if apps and "dashboard" not in apps:
        flags.app = apps[-1]
    return flags


def app_url(flags: argparse.Namespace, host: str) -> str:
    """Return the address of the app, without a token.

    >>> app_url(panel_flags("panel serve bench.py --auth-module auth.py --port=80 --prefix /lab".split()), "127.0.0.1")
    'http://localhost:80/lab/bench'
    """
    scheme = "https" if flags.ssl_certfile else "http"
    path = "/".join(filter(None, (flags.prefix.strip("/"), flags.app)))
    if is_loopback(host):
        host = "localhost"
    port = flags.port or _find_visited_port()
    return f"{scheme}://{host}:{port}/{path}"


def _find_visited_port() -> str:
    """Return the port that ``--port 0`` chose, which only a request shows."""
    port = str(pn.state.headers.get("Host", "")).rpartition(":")[2]
    if not port.isdecimal():
        return "PORT"
    return port
