"""A simulation may end after its tab was closed."""

from contextlib import closing
from pathlib import Path

from bokeh.document import Document
from panel.io.state import set_curdoc

from tests.dashboard.coroutines import run_coroutine
from workbench.dashboard.auth import new_access
from workbench.dashboard.components.callbacks import ServerHost
from workbench.dashboard.folders import RunDirectories
from workbench.dashboard.session import Session
from workbench.dashboard.simulator.choice import choice_in
from workbench.dashboard.simulator.page import _SimulatorView
from workbench.dashboard.site import Site
from workbench.dashboard.urls import PageAddress


def test_an_answer_is_not_sent_to_a_destroyed_document(tmp_path: Path) -> None:
    """A destroyed document raises an error when it is given a callback."""
    document = Document()
    choice, _ = choice_in("chips=65536;slice_chips=4096")
    with closing(Site(RunDirectories([tmp_path]), new_access())) as site:
        session = Session(site, "view", "", PageAddress("simulator"), host=ServerHost(document))
        with set_curdoc(document):
            view = _SimulatorView(session, choice)
        view.ask(rests=False)
        document.callbacks.destroy()

        run_coroutine(view._work())

        assert not view._sketching and view._shown is None
