"""The cached index of shipped tasks equals lm-eval's own, also after their files have changed."""

from unittest import mock

from lm_eval.tasks._index import TaskIndex

from workbench.inference.tasks import shipped


def read_as_new_process():
    shipped._load_index.cache_clear()
    return {name: shipped.read_shipped_entry(name) for name in shipped.list_shipped_names()}


def test_the_index_is_built_again_only_after_a_change(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    folder = tmp_path / "tasks"
    (folder / "__pycache__").mkdir(parents=True)
    monkeypatch.setattr(shipped, "SHIPPED", folder)
    (folder / "_template").write_text("tag: old\nprocess_docs: !function utils.clean")
    (folder / "first.yaml").write_text("task: first\ninclude: _template")
    (folder / "group.yaml").write_text("group: all\ntask: [first]")
    expected = TaskIndex.build([folder])
    assert set(expected) == {"first", "old", "all"}
    assert read_as_new_process() == expected

    (folder / "__pycache__" / "utils.pyc").touch()
    with mock.patch.object(TaskIndex, "build", side_effect=AssertionError):
        assert read_as_new_process() == expected

    (folder / "_template").write_text("tag: new")
    assert set(read_as_new_process()) == {"first", "new", "all"}
    (folder / "second.yaml").write_text("task: second\ninclude: _template")
    assert read_as_new_process()["new"].tags == {"first", "second"}
    (folder / "first.yaml").rename(folder / "renamed.yaml")
    (folder / "group.yaml").unlink()
    assert read_as_new_process() == TaskIndex.build([folder])
