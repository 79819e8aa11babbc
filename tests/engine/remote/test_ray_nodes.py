"""Checks before learners start on a Ray cluster, and what travels there; no cluster is needed here."""

import hashlib
import socket
import sys
from pathlib import Path
from threading import Timer
from types import SimpleNamespace

import pytest

from workbench.config import ConfigError, RunConfig, registry, to_toml
from workbench.engine.learner.driver import load_part_source
from workbench.engine.remote import ray_nodes
from workbench.engine.remote.ray_nodes import (
    check_address,
    check_places,
    facts_here,
    load_ray,
    needs_of,
    options_of,
    refuse_others,
    travelling_corpus,
)
from workbench.utils.files import write_private


def cluster(most: dict[str, float] | None = None, nodes: int = 1, **resources: float) -> SimpleNamespace:
    """A stand-in for the module: all resources are free, and an autoscaler may reach ``most``."""
    state = SimpleNamespace(state=SimpleNamespace(get_max_resources_from_cluster_config=lambda: most))
    present = {"cluster_resources": lambda: resources, "available_resources": lambda: resources}
    node = {"Alive": True, "Resources": {name: amount / nodes for name, amount in resources.items()}}
    return SimpleNamespace(**present, nodes=lambda: [node] * nodes, _private=SimpleNamespace(state=state))


def test_ray_that_is_not_installed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "ray", None)
    with pytest.raises(ConfigError, match=r"pip install ray"):
        load_ray()


def test_an_address_without_a_cluster() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        check_address(address)
    for wrong in (address, "nonsense", "127.0.0.1:99999"):
        with pytest.raises(ConfigError, match=f"RAY_ADDRESS = {wrong}: no Ray cluster"):
            check_address(wrong)


def test_ray_client_is_refused() -> None:
    with pytest.raises(ConfigError, match="Ray Client"):
        check_address("ray://127.0.0.1:10001")


def test_learners_wait_for_places_unless_there_can_never_be_enough() -> None:
    config = RunConfig(learners=4).set({"machine.threads": 2})
    assert check_places(cluster(CPU=8.0), config) == ""
    assert "8 CPUs" in check_places(cluster(CPU=5.0), config)
    assert "4 GPUs" in check_places(cluster({"CPU": 64, "GPU": 8}, CPU=8.0), config)
    with pytest.raises(ConfigError, match="learners=2"):
        check_places(cluster({"CPU": 5}, CPU=5.0), config)
    with pytest.raises(ConfigError, match="learners=3"):
        check_places(cluster({"CPU": 8, "GPU": 3}, CPU=8.0, GPU=3.0), config)


def test_a_learner_must_fit_into_one_node() -> None:
    config = RunConfig(learners=2).set({"inner.mesh": "data=8"})
    assert check_places(cluster(nodes=2, CPU=16.0, GPU=16.0), config) == ""
    assert check_places(cluster({"CPU": 64, "GPU": 64}, nodes=4, CPU=16.0, GPU=16.0), config) == ""
    for most in (None, {"CPU": 16, "GPU": 16}):
        with pytest.raises(ConfigError) as refused:
            check_places(cluster(most, nodes=4, CPU=16.0, GPU=16.0), config)
        assert refused.value.key == "inner.mesh"


@pytest.mark.parametrize(
    ("ray", "accelerator", "gpus", "resources"),
    [
        (cluster(CPU=8.0), "auto", 0, {}),
        (cluster(GPU=4.0), "auto", 2, {}),
        (cluster(TPU=4.0), "auto", 0, {"TPU": 2}),
        (cluster({"GPU": 8}, CPU=2.0), "auto", 2, {}),
        (cluster(CPU=8.0), "gpu", 2, {}),
        (cluster(GPU=4.0), "cpu", 0, {}),
    ],
)
def test_accelerators_are_requested(ray: SimpleNamespace, accelerator: str, gpus: int, resources: dict) -> None:
    config = RunConfig().set({"inner.mesh": "data=2", "machine.accelerator": accelerator})
    assert options_of(needs_of(config, ray)) == {"num_cpus": 1, "num_gpus": gpus, "resources": resources}


@pytest.mark.parametrize("name, remedy", [("jaxlib", "pip install jaxlib=="), ("code", "pip install"), ("", "--data")])
def test_a_node_that_differs(name: str, remedy: str) -> None:
    here = facts_here(to_toml(RunConfig()), {})
    refuse_others(dict(here), here, "10.0.0.7")
    there = {**here, name or "data manifest": "other"}
    with pytest.raises(ConfigError, match=rf"10\.0\.0\.7 .* other there, .*{remedy}"):
        refuse_others(there, here, "10.0.0.7")


def test_a_text_travels_unless_it_is_large(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "poems" / "old").mkdir(parents=True)
    first = tmp_path / "poems" / "one.txt"
    two = tmp_path / "poems" / "old" / "two.txt"
    first.write_text("a" * 100)
    two.write_text("b" * 100)

    def travels(path: Path) -> dict[str, Path]:
        return travelling_corpus(RunConfig().set({"data.source": "path", "data.path": str(path)}))

    assert travels(first.parent) == {"text/poems/one.txt": first, "text/poems/old/two.txt": two}
    assert travels(first) == {"text/one.txt": first}
    assert travelling_corpus(RunConfig()) == {}
    monkeypatch.setattr(ray_nodes, "TEXT_BYTES_MAX", 150)
    assert travels(first.parent) == {}


def test_the_text_of_a_new_codec_may_come_after_its_name(tmp_path: Path) -> None:
    source = "def late():\n    return None\n"
    digest = hashlib.sha256(source.rstrip().encode()).hexdigest()[:16]
    (tmp_path / "parts").mkdir()
    # Whole or not at all, as a node writes it: an empty file would be refused for its digest.
    Timer(0.1, write_private, [tmp_path / "parts" / f"late-{digest}.py", source.encode()]).start()
    load_part_source(f"late@{digest}", tmp_path)
    assert registry.has_sources(f"late@{digest}")


def test_each_learner_asks_for_its_own_mesh_and_one_that_fits_no_node_is_left_out() -> None:
    config = RunConfig(learners=3).set({"inner.meshes": "data=1 data=2 data=4"})
    large_nodes = cluster(nodes=2, CPU=8.0, GPU=8.0)
    assert [needs_of(config, large_nodes, learner)["GPU"] for learner in range(3)] == [1, 2, 4]
    assert check_places(large_nodes, config) == ""

    small_nodes = cluster(nodes=2, CPU=8.0, GPU=4.0)
    assert check_places(small_nodes, config).startswith("L2 ")
    with pytest.raises(ConfigError) as refusal:
        check_places(small_nodes, config.set(quorum=3))
    assert refusal.value.key == "inner.meshes"
