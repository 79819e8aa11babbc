"""Under ``panel serve`` no thread is importing when the app returns: Panel would raise if that import failed."""

from threading import Event
from types import SimpleNamespace

import panel as pn
import pytest
from bokeh.document import Document
from panel.io.state import set_curdoc

from workbench.dashboard import site as site_module
from workbench.dashboard.auth import new_access
from workbench.dashboard.folders import RunDirectories


@pytest.fixture
def site(tmp_path, monkeypatch):
    def fail(module):
        raise ImportError(module)

    site = site_module.Site(RunDirectories([tmp_path]), new_access())
    monkeypatch.setattr(site_module, "_site_of", lambda process: site)
    monkeypatch.setattr(site_module, "import_module", fail)
    yield site
    site.close()


def test_a_visitor_starts_the_imports_once_the_page_has_loaded(site):
    document = Document()
    context = SimpleNamespace(request=SimpleNamespace(headers={"Host": "localhost"}))
    document._session_context = lambda: context
    with set_curdoc(document):
        site_module.site_of_environment()
    assert site.preloads == []
    pn.state._on_load(document)
    assert [type(preload.exception()) for preload in site.preloads] == [ImportError, ImportError]


def test_a_page_is_not_imported_during_a_preload(site, monkeypatch):
    is_preloading = Event()
    has_page = Event()
    overlaps = []

    def slow_import(module):
        if module == "page":
            has_page.set()
        elif not is_preloading.is_set():
            is_preloading.set()
            overlaps.append(has_page.wait(0.2))

    monkeypatch.setattr(site_module, "import_module", slow_import)
    site.get_ready()
    is_preloading.wait()
    site_module.import_in_turn("page")
    site.preloads[-1].result()
    assert overlaps == [False]


def test_warming_up_waits_for_the_imports(site):
    site_module.site_of_environment()
    assert [preload.done() for preload in site.preloads] == [True, True]
