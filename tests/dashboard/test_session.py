from types import SimpleNamespace

from bokeh.document import Document
from bokeh.models import ImportedStyleSheet
from panel.io.state import set_curdoc

from workbench.dashboard.session import show


def test_a_session_whose_html_is_never_rendered_takes_its_style_sheets_from_the_server(monkeypatch):
    monkeypatch.setattr("panel.extension", lambda **settings: None)
    monkeypatch.setattr(Document, "session_context", SimpleNamespace(request=SimpleNamespace(arguments={})))
    document = Document()
    with set_curdoc(document):
        page = show(site=None)
    monkeypatch.undo()
    urls = [sheet.url for sheet in page.get_root(document).select({"type": ImportedStyleSheet})]
    assert {url.partition("/")[0] for url in urls} == {"static"}
