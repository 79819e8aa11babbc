"""Dependencies and packaging call for all plain installs; a new version or a setting of a linter does not."""

import shutil

import pytest

from tests.distribution import PROJECT, ROOT
from tests.packaging_digest import packaging_digest


@pytest.fixture
def source(tmp_path):
    for name in ("pyproject.toml", "requirements.lock"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "workbench" / "examples").mkdir(parents=True)
    return tmp_path


@pytest.mark.parametrize(
    ("file", "old", "new", "counts"),
    [
        ("pyproject.toml", f'version = "{PROJECT["version"]}"', 'version = "99"', False),
        ("pyproject.toml", "line-length = ", "line-length = 1", False),
        ("pyproject.toml", '"numpy>=', '"numpy>=1', True),
        ("pyproject.toml", '"jupyterlab>=', '"jupyterlab>=1', True),
        ("pyproject.toml", "setuptools.build_meta", "another", True),
        ("pyproject.toml", '"scenarios/*.toml",', "", True),
        ("requirements.lock", "numpy==", "numpy==1", True),
    ],
)
def test_which_edits_change_the_digest(source, file, old, new, counts):
    before = packaging_digest(source)
    text = (source / file).read_text(encoding="utf-8")
    assert old in text
    (source / file).write_text(text.replace(old, new), encoding="utf-8")
    assert (packaging_digest(source) != before) == counts


def test_a_new_link_to_examples_changes_the_digest(source):
    before = packaging_digest(source)
    (source / "workbench" / "examples" / "more").symlink_to("../../more")
    assert packaging_digest(source) != before
