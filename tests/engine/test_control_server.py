"""The supervisor's loop sends all that is queued on its links, and its clients never wait beyond their limit."""

import selectors
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from tests.engine.real_runs import GUARD_S, tiny
from workbench.config import ConfigError, to_toml
from workbench.engine import control
from workbench.engine.supervisor import process
from workbench.engine.transport.control_link import ProcessLink, pair
from workbench.tape.run_folder import FileLock, create_run_folder

LARGE = "x" * 2_000_000


@pytest.fixture
def supervisor(tmp_path, monkeypatch):
    """A supervisor that has started no process, and whose loop the test turns."""
    monkeypatch.setattr(signal, "signal", lambda number, handler: None)
    monkeypatch.setattr(signal, "set_wakeup_fd", lambda fd: None)
    folder = create_run_folder(tmp_path / "run", to_toml(tiny()))
    with FileLock(folder.supervisor_lock, "the run"):
        supervisor = process.SupervisorProcess(folder.path, owned=False)
        yield supervisor
        for resource in (supervisor.control, supervisor.selector, supervisor.woken, supervisor._waker):
            resource.close()
        supervisor.runtime.remove()


def result_while_turning(supervisor, call, *arguments):
    with ThreadPoolExecutor(1) as pool:
        result = pool.submit(call, *arguments)
        result.add_done_callback(lambda _: supervisor._waker.send(b"\0"))
        while not result.done():
            supervisor._turn()
    return result.result()


def test_an_answer_that_is_larger_than_the_socket_buffer_arrives(supervisor):
    supervisor.driver.preparation.model_note = LARGE
    answer = result_while_turning(supervisor, control.ask, supervisor.folder.path, {"verb": "status"}, GUARD_S)
    assert len(answer["status"]["model_note"]) == len(LARGE)


def test_a_large_order_reaches_a_learner_without_waiting_for_the_next_turns(supervisor, monkeypatch):
    monkeypatch.setattr(process, "TURN_S", GUARD_S)
    learner = supervisor.driver.machine.learners[0]
    learner.link, child_end = pair()
    supervisor.watch(learner.link, learner)
    with closing(learner.link), closing(ProcessLink(child_end)) as child:
        learner.send({"acting": LARGE})
        order = result_while_turning(supervisor, child.receive, GUARD_S)
        assert len(order["acting"]) == len(LARGE)
        supervisor._flush()
        assert supervisor.selector.get_key(learner.link.sock).events == selectors.EVENT_READ, "or the loop would spin"


def test_a_client_gives_up_on_a_supervisor_that_accepts_no_more_connections(supervisor):
    with ExitStack() as sockets:
        is_full = False
        while not is_full:
            sock = sockets.enter_context(socket.socket(socket.AF_UNIX))
            sock.setblocking(False)
            is_full = sock.connect_ex(supervisor.control.listener.getsockname()) != 0
        with pytest.raises(ConfigError) as refusal:
            control.ask(supervisor.folder.path, {"verb": "status"}, timeout_s=0.05)
    assert isinstance(refusal.value.__cause__, OSError)
