import asyncio
import gc
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from tornado.httputil import HTTPHeaders, HTTPServerRequest, RequestStartLine
from tornado.iostream import StreamClosedError
from tornado.websocket import WebSocketClosedError

from tests.dashboard.coroutines import run_coroutine
from tests.dashboard.serving import Served, served
from tests.engine.real_runs import until
from workbench.config import ConfigError
from workbench.dashboard.auth import Access, AuthProvider, LastServerState, host_name, is_loopback, new_access
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.server import without_leavers
from workbench.dashboard.urls import PageAddress, address_in, address_of, token_of, unread
from workbench.tape.run_folder import FileLock, RunFolder

VIEW = "v" * 20
CONTROL = "c" * 20
ROOT = Path(__file__).parents[2]
ACCESS = Access(VIEW, CONTROL)


@pytest.mark.parametrize(
    ("token", "host", "role"),
    [
        (CONTROL, "localhost:5006", "control"),
        (VIEW, "127.0.0.1:5006", "view"),
        (VIEW, "LOCALHOST", "view"),
        ("", "localhost", None),
        (CONTROL[:-1], "localhost", None),
        (CONTROL + "x", "localhost", None),
        ("ü" * 20, "localhost", None),
        ("c" * 10_000, "localhost", None),
        (CONTROL, "evil.example:5006", None),
        (CONTROL, "", None),
        (CONTROL, "localhost.evil.example", None),
    ],
)
def test_a_role_needs_its_token_and_a_name_of_this_server(token: str, host: str, role: str | None) -> None:
    assert ACCESS.role(token, host) == role


def test_the_address_of_a_controlling_tab_controls_only_together_with_its_cookie() -> None:
    name, value = ACCESS.cookie
    address = ACCESS.address_token
    roles = [ACCESS.role(token, "localhost", {name: value}) for token in (address, VIEW, "", value)]
    assert roles == ["control", "view", None, None]
    for cookies in ({}, {name: address}, {name: "ü"}):
        assert ACCESS.role(address, "localhost", cookies) == "view"
    assert ACCESS.role(address, "other.example", {name: value}) is None
    for renewed in (new_access(view=VIEW), new_access(control=CONTROL)):
        assert renewed.role(address, "localhost", {name: value}) is None
        assert renewed.cookie[0] != name


@pytest.mark.parametrize(
    ("token", "cookie", "user"),
    [
        (CONTROL, "", "control"),
        (ACCESS.address_token, "=".join(ACCESS.cookie), "control"),
        (ACCESS.address_token, "", "view"),
        (ACCESS.address_token, 'broken; ="; expires=1', "view"),
        (VIEW, "=".join(ACCESS.cookie), "view"),
        ("", "=".join(ACCESS.cookie), None),
    ],
)
def test_the_user_to_whom_panel_binds_a_session_is_the_role_of_its_page(token, cookie, user) -> None:
    start_line = RequestStartLine("GET", f"/ws?token={token}", "HTTP/1.1")
    request = HTTPServerRequest(start_line=start_line, headers=HTTPHeaders(Host="localhost", Cookie=cookie))
    assert AuthProvider(ACCESS).get_user(SimpleNamespace(request=request)) == user


def test_drawn_tokens_differ_and_given_ones_are_checked() -> None:
    access = new_access()
    other = new_access()
    assert len({access.view, access.control, other.view, other.control}) == 4
    with pytest.raises(ConfigError, match=r"view token.*3 characters"):
        new_access(view="abc")
    with pytest.raises(ConfigError, match="two different ones"):
        new_access(VIEW, VIEW)


def test_a_server_of_the_same_folders_has_the_same_address_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    LastServerState([tmp_path]).keep(ACCESS, 5006)
    assert LastServerState([tmp_path / "other"]).port == 0
    again = LastServerState([tmp_path])
    assert (again.view, again.control, again.port) == (ACCESS.view, ACCESS.control, 5006)
    assert (tmp_path / "workbench" / "served.json").stat().st_mode & 0o077 == 0


def test_host_names_are_normalized_and_loopback_is_recognized() -> None:
    assert [host_name(h) for h in ("A.b:80", "[::1]:80", "::1", "a")] == ["a.b", "::1", "::1", "a"]
    assert [is_loopback(a) for a in ("localhost", "127.0.0.9", "::1", "0.0.0.0", "10.0.0.1", "x")] == [
        True,
        True,
        True,
        False,
        False,
        False,
    ]


def test_an_address_says_where_and_never_what_to_do() -> None:
    asked = PageAddress("replay", "runs/a b&c", 41)
    assert address_in(asked.query("t&k")) == asked
    assert token_of({"token": [b"one", b"two"]}) == "two"
    assert address_in("?page=admin&event=-5&run=x") == PageAddress("start", "x", -1)
    assert address_in("?page=live&event=99999999999999&kill=2") == PageAddress("live", "", -1)


def test_an_address_of_a_comparison_names_all_its_runs_in_order() -> None:
    many = PageAddress("compare", "g", others=tuple("abcdef"))
    assert address_in(many.query("t")) == many
    address = address_in("?page=compare&run=b&run=&run=a&others=c")
    assert (address.run, address.others) == ("b", ("a", "c"))
    assert address_in("?page=compare&others=a&others=b").others == ("b",)
    assert address_in("?page=replay&run=b&run=a").run == "a"
    twice = {"page": ["compare"], "run": ["b", "a"]}
    assert unread(twice, address_of(twice)) == (), "all that it says was understood"


def run_in(folder: Path) -> Path:
    folder.mkdir(parents=True)
    (folder / "config.toml").write_text("learners = 2\n", encoding="utf-8")
    return folder


def test_only_runs_below_the_given_folders_are_found_and_opened(tmp_path: Path) -> None:
    inside = run_in(tmp_path / "runs" / "sub" / "a")
    outside = run_in(tmp_path / "secret")
    (tmp_path / "runs" / "link").symlink_to(outside)
    folders = RunDirectories([tmp_path / "runs"])
    assert folders.names() == ["runs/sub/a"]
    assert folders.path("runs/sub/a") == inside.resolve()
    assert folders.name(inside) == "runs/sub/a"
    for name in ("runs/../secret", "runs/link", "secret", str(outside), "runs", "", "runs/sub", "runs/a\0b", "x" * 600):
        with pytest.raises(ConfigError, match=re.escape(f"no run {name[:80]!r}")):
            folders.path(name)
    with pytest.raises(ConfigError, match=f"^{re.escape(str(outside))} .*below"):
        folders.name(outside)


def test_a_single_run_may_be_given_and_new_ones_go_elsewhere(tmp_path: Path) -> None:
    run = run_in(tmp_path / "one")
    (tmp_path / "more").mkdir()
    assert RunDirectories([run]).names() == ["one"]
    assert RunDirectories([run]).new_runs is None
    assert RunDirectories([run, tmp_path / "more"]).new_runs == (tmp_path / "more").resolve()


def test_the_links_of_a_server_open_the_run_that_alone_was_given(tmp_path: Path) -> None:
    run = run_in(tmp_path / "runs" / "one")
    other = run_in(tmp_path / "runs" / "other")

    def first_page(*given):
        return RunDirectories(given).choose_first_page(given)

    assert first_page(run) == PageAddress("replay", "one")
    with FileLock(RunFolder(run).supervisor_lock, "the run"):
        assert first_page(run) == PageAddress("live", "one")
    assert first_page() == first_page(run.parent) == first_page(run, other) == PageAddress()


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory, real_processes: None) -> Iterator[Served]:
    with served(tmp_path_factory.mktemp("runs")) as server:
        yield server


UPGRADE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
}


def code(url: str, **headers: str) -> int:
    """Status of an answer, with whatever headers."""
    parts = urlsplit(url)
    connection = HTTPConnection(parts.netloc, timeout=60)
    try:
        connection.request("GET", f"{parts.path}?{parts.query}", headers=headers)
        return connection.getresponse().status
    finally:
        connection.close()


@pytest.mark.usefixtures("real_processes")
def test_the_dashboard_behind_its_auth_module_answers_as_the_server_does(tmp_path: Path) -> None:
    processes = 2
    command = [
        sys.executable,
        "-m",
        "panel",
        "serve",
        "apps/dashboard.py",
        "--auth-module",
        "apps/auth.py",
        "--address",
        "127.0.0.1",
        "--port",
        "0",
        "--num-procs",
        str(processes),
    ]
    tokens = {"WORKBENCH_RUNS": str(tmp_path), "WORKBENCH_VIEW_TOKEN": VIEW, "WORKBENCH_CONTROL_TOKEN": CONTROL}
    with (tmp_path / "log").open("w+", encoding="utf-8") as log:
        server = subprocess.Popen(
            command, env={**os.environ, **tokens}, cwd=ROOT, stdout=log, stderr=log, start_new_session=True
        )
        try:
            until(lambda: "running at" in (tmp_path / "log").read_text(encoding="utf-8"), "it listens")
            port = re.findall(r"127.0.0.1:(\d+)", (tmp_path / "log").read_text(encoding="utf-8"))[0]
            base = f"http://localhost:{port}/dashboard"
            assert [code(f"{base}?token={VIEW}") for _ in range(2 * processes)] == [200] * 2 * processes
            for url in (base, f"{base}?token={'x' * 20}", f"{base}/metadata", f"{base}/autoload.js"):
                assert code(url) == 403, url
            assert code(f"{base}?token={VIEW}", Host="evil.example") == 403
            assert code(f"{base}/ws", Origin=f"http://localhost:{port}", **UPGRADE) == 403
            assert VIEW not in (tmp_path / "log").read_text(encoding="utf-8").partition("running at")[2]
        finally:
            os.killpg(server.pid, signal.SIGTERM)  # the processes that it has forked too
            server.wait(60)


def test_requests_without_a_token_or_with_another_host_are_refused(site: Served) -> None:
    good = site.url(site.view)
    base = f"http://localhost:{site.port}"
    assert code(good) == 200
    for url in (base + "/", base + "/autoload.js", site.url("x" * 32), f"{base}/ws"):
        assert code(url) == 403, url
    assert code(good, Host="evil.example") == 403
    assert code(f"{base}/ws?token={site.control}", Origin="http://evil.example", **UPGRADE) == 403
    assert code(f"{base}/ws", Origin=base, **UPGRADE) == 403


def test_client_disconnects_are_not_logged_but_errors_are(caplog: pytest.LogCaptureFixture) -> None:
    async def fail(error: Exception) -> None:
        raise error

    async def all_of_them() -> None:
        asyncio.get_running_loop().set_exception_handler(without_leavers)
        for error in (WebSocketClosedError(), StreamClosedError(), ValueError("a fault")):
            task = asyncio.create_task(fail(error))
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            del task
            gc.collect()

    gc.collect()  # failed tasks of earlier tests are logged when they are collected
    caplog.clear()
    run_coroutine(all_of_them())
    errors = [record.exc_info[1] for record in caplog.records if record.exc_info]
    assert [str(error) for error in errors] == ["a fault"]
