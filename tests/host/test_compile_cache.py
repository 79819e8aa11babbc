"""The user's cache of compiled programs: its folder, and who uses it."""

import json
import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

from workbench.host.compile_cache import TRIM_STAMP, compiled, keep_compiled, trim_cache

VARIABLE = "JAX_COMPILATION_CACHE_DIR"
NOTEBOOK = """
import collections, json, sys
import jax
import workbench as wb

events = collections.Counter()
jax.monitoring.register_event_listener(lambda event, **_: events.update([event.rpartition("/")[2]]))
jax.numpy.zeros(1)  # JAX has compiled without a cache before the run
events.clear()
model = dict(layers=1, width=16, heads=2, kv_heads=1, mlp=32, context=16)
data = dict(source="path", path="text.txt")
settings = dict(learners=2, rounds=2, sync_interval=4, fragments=2, eval_batches=1)
wb.train_virtual(**settings, model=model, data=data, out=sys.argv[1])
print(json.dumps(events))
events.clear()
jax.config.update("jax_persistent_cache_min_compile_time_secs", 0)
jax.numpy.zeros(7) + 1
assert not events["cache_misses"] + events["cache_hits"], "the caller's own programs have used our cache"
"""


@pytest.mark.slow
@pytest.mark.usefixtures("real_processes")
def test_a_second_python_process_compiles_nothing(tmp_path):
    (tmp_path / "text.txt").write_text("one two three four five six seven " * 900)
    environment = {name: value for name, value in os.environ.items() if "CACHE" not in name}
    environment["XDG_CACHE_HOME"] = str(tmp_path / "cache")

    def events_of(run):
        command = [sys.executable, "-c", NOTEBOOK, run]
        return json.loads(
            subprocess.run(command, cwd=tmp_path, env=environment, check=True, stdout=subprocess.PIPE).stdout
        )

    first = events_of("first")
    second = events_of("second")
    assert first["cache_misses"] == first["compile_requests_use_cache"] >= 3  # step, opt_state and validation loss
    assert second["cache_hits"] == second["compile_requests_use_cache"] == first["cache_misses"]


@pytest.fixture
def jax_options(monkeypatch, tmp_path):
    """Options of a stand-in for an imported JAX, in an environment without a cache."""
    config = SimpleNamespace(jax_compilation_cache_dir=None)
    config.update = vars(config).__setitem__
    monkeypatch.setitem(sys.modules, "jax", SimpleNamespace(config=config))
    monkeypatch.setattr(os, "environ", {"XDG_CACHE_HOME": str(tmp_path / "cache")})
    return config


def test_this_process_and_its_children_get_the_same_folder(jax_options):
    keep_compiled()
    assert jax_options.jax_compilation_cache_dir == os.environ[VARIABLE] == str(compiled())


def test_a_folder_that_the_user_gave_to_jax_stays(jax_options):
    jax_options.jax_compilation_cache_dir = "own"
    keep_compiled()
    assert (jax_options.jax_compilation_cache_dir, os.environ.get(VARIABLE)) == ("own", None)


def test_without_a_private_folder_nothing_is_cached(jax_options, tmp_path):
    (tmp_path / "cache").write_text("no folder")
    keep_compiled()
    assert (jax_options.jax_compilation_cache_dir, os.environ.get(VARIABLE)) == (None, None)


def test_the_least_recently_used_entries_go_beyond_the_limit(tmp_path):
    times_s = {"unused-cache": (1, 2), "read_again-cache": (9, 1), "new-cache": (5, 5), "notes.txt": (1, 1)}
    for name, read_and_written in times_s.items():
        (tmp_path / name).write_bytes(bytes(100))
        os.utime(tmp_path / name, read_and_written)
    trim_cache(tmp_path, limit_bytes=200)
    assert set(os.listdir(tmp_path)) == {"read_again-cache", "new-cache", "notes.txt", TRIM_STAMP}

    trim_cache(tmp_path, limit_bytes=100)  # another process has just looked
    assert (tmp_path / "new-cache").exists()
    os.utime(tmp_path / TRIM_STAMP, (1, 1))
    trim_cache(tmp_path, limit_bytes=100)
    assert set(os.listdir(tmp_path)) == {"read_again-cache", "notes.txt", TRIM_STAMP}
