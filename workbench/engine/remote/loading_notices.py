"""Signs of life from a standalone learner that still reads its corpus and compiles its step."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from workbench.engine.remote.handshake import ANSWER_LIMIT_S, SyncerHandshake, ask
from workbench.engine.transport.frames import RunInfoRequest

NOTICE_EVERY_S = 1.0


@contextmanager
def announce_loading(handshake: SyncerHandshake) -> Iterator[None]:
    """Keep telling the syncer that this learner is on its way, so that the first round waits for it.

    The notice is the handshake's question without any claims, which a syncer of any release answers.
    """
    notice = RunInfoRequest(learner=handshake.learner, claims={})
    has_loaded = threading.Event()

    def repeat_notice() -> None:
        while not has_loaded.wait(NOTICE_EVERY_S):
            ask(handshake.address, handshake.keys, notice, ANSWER_LIMIT_S, readings=0)

    thread = threading.Thread(target=repeat_notice, name="loading-notices", daemon=True)
    thread.start()
    try:
        yield
    finally:
        has_loaded.set()
        thread.join()
