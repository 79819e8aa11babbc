"""Errors of a view's callbacks are shown in the view, as text, on a server and in a kernel."""

import asyncio
import sys
from html import unescape

import panel as pn
import pytest

from tests.dashboard.coroutines import run_coroutine
from tests.tapes import DEMO
from workbench.dashboard.components.callbacks import KernelHost
from workbench.dashboard.failures import FailureNotice, startup_failure
from workbench.tape import open_tape


def fail(message="<img src=x>"):
    raise ValueError(message)


async def fail_later():
    fail("later")


def test_the_latest_error_is_shown_as_text_and_a_repeated_one_is_logged_once(caplog):
    layout = pn.Column("content")
    notice = FailureNotice()
    notice.attach(layout)
    for _ in range(3):
        notice.guarded(fail)()
    assert len(caplog.records) == 1
    assert "<img" not in layout[-1].object and "ValueError: <img src=x>" in unescape(layout[-1].object)
    run_coroutine(notice.guarded(fail_later)())
    assert len(layout) == 2 and "ValueError: later" in layout[-1].object


def test_a_callback_that_fails_in_a_kernel_is_shown_in_its_cell():
    layout = pn.Column("content")
    host = KernelHost()
    host.failures.attach(layout)

    async def run_cell():
        host.soon(fail_later)
        host.connect(layout)
        await asyncio.gather(*host._tasks)

    run_coroutine(run_cell())
    assert "ValueError: later" in layout[-1].object and "workbench doctor" in layout[-1].object


def test_a_key_that_fails_in_the_explorer_is_shown_in_its_cell(monkeypatch):
    explorer = open_tape(DEMO).wb.explore()
    explorer._frame._host._waiting.clear()  # no figures are needed
    monkeypatch.setattr(explorer._frame, "_forward", lambda message: fail("no code"))

    async def press():
        explorer._view.browser._handle_msg({"do": "go", "event": "5"})

    run_coroutine(press())
    assert "ValueError: no code" in explorer._frame.layout[-1].object


def test_a_cell_whose_import_fails_points_to_doctor(monkeypatch):
    monkeypatch.setitem(sys.modules, "workbench.dashboard.notebook", None)
    with pytest.raises(ImportError, match="workbench doctor"):
        open_tape(DEMO).wb.explore()


def test_a_visitor_without_a_checked_token_sees_no_message():
    page = startup_failure(ImportError("cannot import name 'x' (/home/me/secret)", name="zarr")).object
    assert "ImportError" in page and "zarr" in page and "secret" not in page
