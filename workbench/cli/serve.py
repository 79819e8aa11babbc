"""Verb ``serve``."""

import argparse
import sys
from pathlib import Path

from workbench.cli.options import Parser
from workbench.cli.output import print_result
from workbench.errors import ConfigError
from workbench.utils.garbage import frozen_imports

PORT_MAX = 65535


def add_serve(parser: Parser) -> None:
    alert = (
        "send an alert when a run stalls, fails or lacks a checkpoint; TARGET is a command, which gets the "
        "text as its last argument, or a webhook (http…), which gets JSON"
    )
    parser.flag("runs RUNS", "runs, folders that contain runs, or saved studies (default: runs)", Path, nargs="*")
    parser.flag("--address ADDRESS", "address to listen on (default: 127.0.0.1)", default="127.0.0.1")
    parser.flag("--port N", "port (default: any free port)", int, 0)
    parser.several("--host NAME", "additional host name under which browsers may reach this machine")
    parser.flag("--alert TARGET", alert, default="")
    parser.flag("--trust", "let the dashboard execute code stored in a run, for a resume, a repeat or a what-if")


def run_serve(arguments: argparse.Namespace) -> int:
    """Serve the dashboard, to watch and control live runs and explore recorded ones.
    RUNS are folders of runs, or single runs; nothing outside them can be opened.
    The command prints two addresses, each with its own access token. The first lets
    you start and stop runs, inject faults and change settings; the second is
    read-only. If you give just one run, both open it. Ctrl-C stops the dashboard,
    and the runs continue.
    """
    _check_flags(arguments)

    with frozen_imports():  # Panel collects all garbage after each visit of a page
        from workbench.dashboard.startup import open_dashboard
        from workbench.tape.run_folder import RUNS

    pages = open_dashboard(
        arguments.runs or [RUNS],
        address=arguments.address,
        port=arguments.port,
        hosts=arguments.host,
        alert=arguments.alert,
        trust=arguments.trust,
    )
    access = pages.site.access
    first_page = pages.site.folders.choose_first_page(arguments.runs)
    control_url = pages.url(access.control, first_page)
    view_url = pages.url(access.view, first_page)
    lines = [
        f"with controls:  {control_url}",
        f"read-only:      {view_url}",
        *pages.elsewhere(access.control, first_page),
        "Ctrl-C stops the dashboard; runs continue.",
    ]
    print_result(arguments.json, {"control": control_url, "view": view_url, "port": pages.port}, lines)
    sys.stdout.flush()
    pages.run()
    return 0


def _check_flags(arguments: argparse.Namespace) -> None:
    from workbench.analysis.run_sets.saved import is_saved
    from workbench.dashboard.auth import is_loopback
    from workbench.tape.run_folder import RUNS

    if not 0 <= arguments.port <= PORT_MAX:
        raise ConfigError(f"--port {arguments.port}; allowed: 1 to {PORT_MAX}, or 0 for any free port")
    for path in arguments.runs:
        is_yet_to_be_made = not path.exists() and path.resolve() == RUNS.resolve()  # any other name may be mistyped
        if not (path.is_dir() or is_yet_to_be_made or (path.is_file() and is_saved(path))):
            raise ConfigError(f"{path} is not a folder; give folders of runs, or none for {RUNS}")
    if any(":" in name or "/" in name or not name for name in arguments.host):
        raise ConfigError(f"--host {' '.join(arguments.host)}; allowed: names or IPv4 addresses, without a port")
    if not is_loopback(arguments.address) and not arguments.host:
        raise ConfigError(
            f"--address {arguments.address} accepts connections from other machines; give the host name that they "
            "will use with --host NAME"
        )
