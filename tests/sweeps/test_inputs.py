"""The identity of a cached run of a sweep, beside its settings."""

from workbench.config import load
from workbench.sweeps.inputs import identities_of


def test_a_folder_that_is_named_like_the_value_of_a_setting_is_no_input(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    config = load("lab-4")
    before = identities_of([config])
    (tmp_path / config.data.text_field).mkdir()
    (tmp_path / config.data.text_field / "notes.txt").write_text("unrelated")
    assert identities_of([config]) == before
