"""The package's log messages reach stderr once, whatever the application has done with logging."""

import contextlib
import io
import logging
import sys

import pytest

from workbench.utils.logs import NO_PREFIX, install_handler, log_notes

logger = logging.getLogger("workbench.example")


@pytest.fixture
def add_root_handler():
    added = []

    def add(handler):
        added.append(handler)
        logging.root.addHandler(handler)

    yield add
    for handler in added:
        logging.root.removeHandler(handler)
        handler.close()


def test_notes_are_shown_by_default_and_empty_ones_are_not(capsys, caplog):
    install_handler()  # importing the package has done it already
    log_notes(logger, ["100 %s", ""])
    logger.warning("L2 waits", extra=NO_PREFIX)
    logger.debug("hidden")
    assert tuple(capsys.readouterr()) == ("", "workbench: 100 %s\nL2 waits\n")
    assert caplog.messages == ["100 %s", "L2 waits"]


def test_messages_follow_a_replaced_stderr(capsys):
    with contextlib.redirect_stderr(io.StringIO()) as replacement:
        logger.info("inside")
    logger.info("after")
    assert (replacement.getvalue(), capsys.readouterr().err) == ("workbench: inside\n", "workbench: after\n")


def test_a_root_handler_on_stderr_does_not_repeat_a_message(add_root_handler, capsys):
    add_root_handler(logging.StreamHandler(sys.stderr))
    logger.warning("once")
    assert capsys.readouterr().err == "workbench: once\n"


def test_a_log_file_of_the_application_gets_the_messages_of_its_level(add_root_handler, tmp_path):
    handler = logging.FileHandler(tmp_path / "app.log")
    handler.setLevel(logging.WARNING)
    add_root_handler(handler)
    logger.info("note")
    logger.error("failure")
    assert (tmp_path / "app.log").read_text() == "failure\n"
