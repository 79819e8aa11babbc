"""Frozen tensors that were stored in format 2 keep their values. The frozen runs have format 1."""

import tarfile
from pathlib import Path

from workbench.training.checkpoints.frozen_file import load_frozen


def test_frozen_tensors_in_format_2_keep_their_values(tmp_path):
    with tarfile.open(Path(__file__).parent / "formats" / "frozen-2.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    frozen = load_frozen(tmp_path)
    assert [str(tensor.dtype) for tensor in frozen.values()] == ["float32", "int8", "bfloat16"]
    assert (frozen["bias"].tolist(), frozen["codes"].tolist()) == ([1, 2], [-3])
    assert frozen["trunk"].shape == (64, 64)
    assert frozen["trunk"].ravel().tolist() == [index % 7 for index in range(4096)]
