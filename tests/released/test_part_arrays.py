"""A part that was stored with arrays in format 1 keeps its values."""

import tarfile
from pathlib import Path

import jax

from workbench.config import registry
from workbench.config.custom_code.loading import execute


def test_a_part_with_arrays_in_format_1_keeps_its_values(tmp_path):
    with tarfile.open(Path(__file__).parent / "formats" / "part-arrays-1.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    (source,) = registry.stored(tmp_path).values()
    doubled, halves, key, rows = execute("rule", source)()
    assert (doubled.tolist(), doubled.dtype) == (list(range(0, 600, 2)), "int16")
    assert (halves.tolist(), str(halves.dtype)) == ([0.5] * 300, "bfloat16")
    assert jax.random.key_data(key).tolist() == [0, 7]
    assert (len(rows), rows[89]["ids"].tolist(), rows[89]["pair"]) == (90, [0, 1], (89, b"a"))
