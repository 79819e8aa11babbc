"""Pythons that compress JAX's compile cache in different ways do not share a folder."""

import sys
from types import SimpleNamespace

from jax._src import compilation_cache

from workbench.host.cores import compiled


def test_pythons_with_and_without_zstd_have_different_folders(monkeypatch):
    monkeypatch.setitem(sys.modules, "compression", SimpleNamespace(zstd=object()))
    with_zstd = compiled()
    monkeypatch.setitem(sys.modules, "compression", None)
    assert (with_zstd.name, compiled().name) == ("compiled-zstd", "compiled")


def test_the_folder_follows_the_compressor_that_jax_chose():
    assert (compiled().name == "compiled-zstd") == (compilation_cache.zstd is not None)
