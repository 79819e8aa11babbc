from importlib.metadata import version

from tests.fake_accelerators import write_metadata
from workbench.host.libraries import library_versions


def test_a_library_that_is_installed_meanwhile_is_noticed(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    before = library_versions()
    assert before["optax"] == version("optax")
    write_metadata(tmp_path, "optax", "99.0")
    assert library_versions() == before | {"optax": "99.0"}
