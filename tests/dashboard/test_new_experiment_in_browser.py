"""From an empty folder to "one merge rule is better" without a terminal, behind the path of a proxy as JupyterHub's."""

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tornado.httpclient import AsyncHTTPClient, HTTPRequest
from tornado.httpserver import HTTPServer
from tornado.ioloop import IOLoop
from tornado.testing import bind_unused_port
from tornado.web import Application
from tornado.websocket import WebSocketHandler, websocket_connect

from tests.dashboard.axe import assert_accessible
from tests.dashboard.serving import Served
from tests.dashboard.tabs import GUARD_MS, Tab, activate
from tests.engine.real_runs import tiny, until
from workbench.config import to_toml
from workbench.dashboard.urls import address_in
from workbench.tape import open_tape
from workbench.views.training import METRICS

PREFIX = "/user/me/proxy"
LIMIT_MS = 400_000
PATIENT = {"connect_timeout": GUARD_MS / 1e3, "request_timeout": GUARD_MS / 1e3}
"""Tornado's client gives up after 20 s, which the first page of a busy machine can take."""


class Passing(WebSocketHandler):
    """Passes everything below a path on to the server, without that path."""

    def initialize(self, port: int) -> None:
        self.port = port

    def address(self, scheme: str) -> str:
        assert self.request.uri is not None
        return f"{scheme}://localhost:{self.port}{self.request.uri.removeprefix(PREFIX)}"

    def check_origin(self, origin: str) -> bool:
        return True

    def select_subprotocol(self, subprotocols: list[str]) -> str | None:
        return subprotocols[0] if subprotocols else None

    async def get(self, *args: Any, **kwargs: Any) -> None:
        if self.request.headers.get("Upgrade", "").lower() == "websocket":
            await super().get(*args, **kwargs)
            return
        headers = {"Host": self.request.host, "Cookie": self.request.headers.get("Cookie", "")}
        response = await AsyncHTTPClient().fetch(self.address("http"), headers=headers, raise_error=False, **PATIENT)
        self.set_status(response.code)
        self.set_header("Content-Type", response.headers.get("Content-Type", "text/plain"))
        for cookie in response.headers.get_list("Set-Cookie"):
            self.add_header("Set-Cookie", cookie)
        self.finish(response.body)

    async def open(self, *args: str, **kwargs: str) -> None:
        kept = {
            name: self.request.headers[name] for name in ("Origin", "Host", "Cookie") if name in self.request.headers
        }
        protocols = self.request.headers.get("Sec-WebSocket-Protocol", "").replace(" ", "").split(",")
        asked = HTTPRequest(self.address("ws"), headers=kept, **PATIENT)
        self.inner = await websocket_connect(
            asked, subprotocols=protocols, on_message_callback=self.back, max_message_size=1 << 28
        )

    def back(self, message: str | bytes | None) -> None:
        if message is None:
            self.close()
        elif self.ws_connection is not None:
            self.write_message(message, binary=isinstance(message, bytes))

    async def on_message(self, message: str | bytes) -> None:
        while not hasattr(self, "inner"):
            await asyncio.sleep(0.01)
        await self.inner.write_message(message, binary=isinstance(message, bytes))


@pytest.fixture
def proxied(pages: Served) -> Iterator[str]:
    """Address of the server's pages behind a path."""
    ready = threading.Event()
    port_and_loop = list[Any]()

    def serve() -> None:
        asyncio.set_event_loop(asyncio.new_event_loop())
        sock, port = bind_unused_port()
        server = HTTPServer(Application([(f"{PREFIX}/.*", Passing, {"port": pages.port})]))
        server.add_socket(sock)
        port_and_loop.extend((port, IOLoop.current()))
        ready.set()
        IOLoop.current().start()

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    ready.wait()
    yield f"http://localhost:{port_and_loop[0]}{PREFIX}/"
    port_and_loop[1].add_callback(port_and_loop[1].stop)
    thread.join()


@pytest.mark.timeout(500)
def test_two_merge_rules_are_compared_on_a_custom_corpus(
    pages: Served, browser: Any, root: Path, proxied: str, pictures: Path | None, tmp_path: Path
) -> None:
    (root / "begin").mkdir()
    (root / "begin" / "config.toml").write_text(to_toml(tiny(2, 3, eval_every=1)), encoding="utf-8")
    tab = Tab(browser)
    port = int(proxied.split(":")[2].split("/")[0])
    page = tab.page
    page.goto(f"{proxied}?token={pages.control}")
    add_a_note(tab, root)

    page.goto(f"{proxied}?token={pages.control}&page=new&run={root.name}/begin")
    page.get_by_label("quorum", exact=True).fill("99999")
    page.locator("#field-quorum-note", has_text="allowed: 1 to 4096").wait_for()
    page.get_by_label("quorum", exact=True).evaluate("field => { field.value = '1'; }")  # typed, not yet sent
    upload_a_corpus(page, tmp_path)
    page.locator(".lane .time").nth(1).click()
    page.get_by_label("sweep parameter").select_option("merge")
    page.get_by_label("values", exact=True).first.fill("rda, mean")
    page.get_by_label("seeds", exact=True).fill("2")
    page.get_by_role("button", name="start 4 runs", disabled=False).wait_for()
    drawn_kill = page.get_by_role("button", name="remove: kind = kill, learner = 1")
    drawn_kill.click()
    drawn_kill.wait_for(state="detached")
    page.get_by_text("all settings").click()
    check_that_the_form_follows_the_model(page)
    page.get_by_role("searchbox").fill("weight decay")
    page.get_by_role("group", name="Inner optimizer").get_by_label("weight_decay").wait_for()
    assert page.get_by_role("group", name="Hardware").is_hidden()
    page.get_by_label("name", exact=True).fill("rules")
    page.get_by_text("4 runs of 3 merges").wait_for()
    page.locator(".brand").click()  # out of the field: a key turns the theme
    assert_accessible(tab, "new", pictures)
    page.get_by_role("button", name="start 4 runs").click()
    page.locator("[data-figure=runs]", has_text="4 of 4").wait_for(timeout=LIMIT_MS)
    page.locator(".answer", has_text="rda").wait_for()
    page.locator(".caveat").first.wait_for()
    assert page.locator("table.result").evaluate("table => table.getBoundingClientRect().bottom") < 900
    tab.drawn("Loss by setting")
    page.get_by_role("img", name="figure: Paired difference").wait_for()
    tab.picture(pictures, "study")
    cell = page.locator("table.sweep tr", has_text="rda").get_by_role("link").last
    until(lambda: "merge-rda_seed-1" in address_in(cell.get_attribute("href")).run, "the table follows the heading")
    tape = open_tape(root.parent / address_in(cell.get_attribute("href")).run)
    assert Path(tape.encoding["source"]).parent.name == "rules" and "merge-rda_seed-1" in str(tape.name)
    assert float(cell.inner_text()) == pytest.approx(float(tape["evals"]["loss"][-1]), abs=1e-4)
    check_the_study_on_the_start_page(tab, f"{proxied}?token={pages.control}")
    add_seeds(page, root)
    tab.close(port)


def check_that_the_form_follows_the_model(page: Any) -> None:
    kind = page.get_by_label("model.kind", exact=True)
    experts = page.get_by_label("model.experts", exact=True)
    assert experts.is_hidden()
    kind.select_option("moe")
    experts.fill("4")
    kind.select_option("decoder")
    page.get_by_label("model.capacity", exact=True).wait_for(state="hidden")
    assert experts.is_visible() and experts.input_value() == "4"
    experts.fill("8")
    page.get_by_role("searchbox").fill("patch")
    page.get_by_label("model.patch", exact=True).wait_for()
    assert experts.is_hidden()


def add_a_note(tab: Tab, root: Path) -> None:
    page = tab.page
    tab.tick(f"{root.name}/begin")
    page.get_by_role("button", name="name and note").click()
    tab.field("name", "begin")
    page.get_by_label("note", exact=True).fill("to begin with #tiny")
    page.keyboard.press("Enter")
    page.get_by_role("button", name="#tiny").click()
    tab.field("filter the runs", "#tiny")
    assert (root / "begin" / "note.txt").read_text() == "to begin with #tiny"


def add_seeds(page: Any, root: Path) -> None:
    activate(page.get_by_role("button", name="Add 2 seeds"))
    page.locator("[data-figure=runs]", has_text="8 of 8").wait_for(timeout=LIMIT_MS)
    page.get_by_role("button", name="Add 4 seeds").wait_for()
    assert len(list(root.glob("rules/*/result.json"))) == 8


def upload_a_corpus(page: Any, folder: Path) -> None:
    (folder / "noise.bin").write_bytes(bytes(range(256)) * 99)
    (folder / "mine.txt").write_text("What one learner sees, the others do not see yet.\n" * 500)
    page.locator("input[type=file]").set_input_files(folder / "noise.bin")
    page.get_by_text("noise.bin is not accepted").wait_for()
    page.locator("input[type=file]").set_input_files(folder / "mine.txt")
    page.get_by_text("mine.txt: ").wait_for()


def check_the_study_on_the_start_page(tab: Tab, address: str) -> None:
    page = tab.page
    page.goto(address)
    row = page.locator("table.studies tr", has_text="4 of 4 runs")
    row.filter(has_text="rda").filter(has_text="too short").wait_for()
    page.get_by_role("link", name="/begin").wait_for()  # the table of runs is drawn
    assert page.get_by_role("link", name="merge-rda_seed-1").count() == 0
    row.get_by_role("link").click()
    activate(page.get_by_role("tab", name="training curves"))
    for title, _ in METRICS.values():
        tab.drawn(title)
