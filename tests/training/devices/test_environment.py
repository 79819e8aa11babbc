"""Fingerprint, advice on the environment, compile cache."""

import os
import stat
import subprocess
import sys
from pathlib import Path

import jax
import jaxlib
import pytest

from workbench.config import ConfigError
from workbench.training.devices.environment import differing_entries, fingerprint
from workbench.training.program import enable_compile_cache

REPOSITORY = Path(__file__).parents[3]


def test_fingerprint_names_what_bits_depend_on(monkeypatch: pytest.MonkeyPatch) -> None:
    jax.devices()  # reads the environment once, before it is changed here
    monkeypatch.setenv("XLA_FLAGS", "--xla_cpu_enable_fast_math=false")
    monkeypatch.setenv("OPENBLAS_CORETYPE", "Haswell")
    monkeypatch.setenv("PJRT_NPROC", "1")
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 4, 5}, raising=False)
    facts = fingerprint()
    assert facts["jaxlib"] == jaxlib.__version__
    assert (facts["xla_flags"], facts["openblas_coretype"], facts["nproc"]) == (
        "--xla_cpu_enable_fast_math=false",
        "Haswell",
        "1",
    )
    assert facts["visible_cores"] == "3"
    assert facts["flush_to_zero"] == "false"
    assert facts["device_kind"] and facts["cpu_features"] and "+" in facts["code"]
    assert fingerprint() == facts


@pytest.mark.usefixtures("real_processes")
def test_fingerprints_differ_by_x64() -> None:
    with jax.enable_x64(True):
        there = fingerprint()
    assert differing_entries(there, fingerprint()) == ["jax_enable_x64"]


def test_fingerprint_without_device_does_not_load_jax() -> None:
    code = (
        "import importlib.util as u, sys; s = u.spec_from_file_location('e', sys.argv[1]); "
        "m = u.module_from_spec(s); s.loader.exec_module(m); f = m.fingerprint(device=False); "
        "assert 'jax' not in sys.modules and f['device_kind'] == '' and f['jaxlib']"
    )
    path = REPOSITORY / "workbench/training/devices/environment.py"
    subprocess.run([sys.executable, "-c", code, str(path)], check=True, timeout=60)


CACHED = """
import sys
from pathlib import Path
import jax
from workbench.training.program import enable_compile_cache
enable_compile_cache(Path(sys.argv[1]))
jax.jit(lambda x: x * 3 + 1)(2.0).block_until_ready()
"""


@pytest.mark.usefixtures("real_processes")
def test_compiled_programs_are_kept_in_a_private_folder(tmp_path: Path) -> None:
    folder = tmp_path / "deep" / "cache"
    environment = os.environ | {"PYTHONPATH": str(REPOSITORY)}
    subprocess.run([sys.executable, "-c", CACHED, str(folder)], check=True, env=environment, timeout=120)
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    assert any(folder.iterdir())


def test_compile_cache_on_a_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(ConfigError, match="expected a folder"):
        enable_compile_cache(tmp_path / "file")
