"""Nodes of the Ray cluster that this machine belongs to, and whether they can hold a run's learners.

The command is ``python -m workbench.engine.remote.ray_nodes``. It takes the settings on stdin and answers on stdout, so
that the process which launches a run does not connect itself.

The whole run uses the kind of accelerator that the cluster has, or can scale to, at the start. ``machine.accelerator``
chooses among them.
"""

import json
import math
import os
import socket
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from workbench.algorithms.digest import digest
from workbench.config import DataConfig, RunConfig, from_toml, registry, to_toml
from workbench.config.capabilities import steps_in_process
from workbench.config.data_paths import join_paths, split_paths
from workbench.config.layouts import MESH, MESHES, find_widest_mesh, get_mesh
from workbench.datasets.prepare import source_files
from workbench.engine.processes import child
from workbench.engine.remote.handshake import DATA
from workbench.errors import ConfigError
from workbench.host.cores import size_of
from workbench.protocol.records import label_of, process_of
from workbench.training.devices.environment import fingerprint
from workbench.training.devices.placement import TPU_BOUNDS
from workbench.training.devices.workload import Workload, too_few_devices
from workbench.training.script.devices import device_counts
from workbench.utils.environ import child_environment
from workbench.utils.interpreter import python_command
from workbench.utils.part_imports import WORKING_FOLDER

ANSWER_LIMIT_S = 120.0
REACH_LIMIT_S = 10.0
MUST_MATCH = {
    "code": "install the workbench there from the same source: pip install FOLDER",
    "jaxlib": "type there pip install jaxlib=={}",
    DATA: "a text above 100 MB must lie there too, under the same path; --data PATH says where",
}
"""Facts that all nodes must share, and what to do where one differs."""
TEXT_BYTES_MAX = 100_000_000
"""Largest custom corpus that is copied to the nodes [bytes]."""
CORPUS = "text"
"""Folder for it in the run's folder on a node."""


class RayClusterInfo(NamedTuple):
    """Address of this machine in the cluster, the run's ``machine.accelerator``, and a note on missing places."""

    host: str
    accelerator: str
    waiting: str


def check_nodes(config: RunConfig) -> RayClusterInfo:
    """Ask the cluster whether it can hold a run.

    `ConfigError` if Ray is not installed, there is no cluster, or it is too small for good, or has other versions.
    """
    words = python_command("workbench.engine.remote.ray_nodes")
    asked = json.dumps([to_toml(config), registry.trusted()]).encode()
    try:
        done = subprocess.run(
            words, input=asked, env=child_environment(), capture_output=True, timeout=ANSWER_LIMIT_S, check=False
        )
    except subprocess.TimeoutExpired as error:
        raise ConfigError("the Ray cluster does not answer; type ray status") from error
    last = (done.stderr if done.returncode else done.stdout).decode(errors="replace").strip().rpartition("\n")[2]
    if done.returncode:
        raise ConfigError(last)
    return RayClusterInfo(*json.loads(last))


def load_ray() -> Any:
    try:
        import ray
    except ImportError as error:
        raise ConfigError("Ray is not installed; type pip install ray") from error
    return ray


class _PathWithoutWorkingFolder(list[str]):
    """The folders that Ray puts first on the path of a job's workers. No option of Ray leaves this one out."""

    def extend(self, folders: Iterable[str]) -> None:
        super().extend(folder for folder in folders if folder != os.getcwd())


def init_ray(ray: Any, **options: Any) -> None:
    """Call ``ray.init``. The workers get the working folder on their path only if this process has it on its own."""
    if os.getcwd() not in map(os.path.abspath, sys.path):
        job = ray.job_config.JobConfig()
        job._py_driver_sys_path = _PathWithoutWorkingFolder()
        options["job_config"] = job
    ray.init(log_to_driver=False, runtime_env={"env_vars": {WORKING_FOLDER: os.getcwd()}}, **options)


def connected() -> Any:
    """Return Ray's module, connected to the cluster of this machine; `ConfigError` if that cannot be."""
    ray = load_ray()
    check_address(os.environ.get("RAY_ADDRESS", ""))
    try:
        init_ray(ray, address="auto", logging_level="ERROR")
    except ConnectionError as error:
        raise ConfigError("there is no Ray cluster here; type ray start --head, or set RAY_ADDRESS") from error
    except RuntimeError as error:
        raise ConfigError(" ".join(str(error).split())) from error
    return ray


def check_address(address: str) -> None:
    """Refuse Ray Client, and a ``HOST:PORT`` where nothing answers: Ray would try for minutes."""
    if address in ("", "auto", "local"):
        return
    if address.startswith("ray://"):
        raise ConfigError(
            f"RAY_ADDRESS = {address}: learners cannot reach a syncer behind Ray Client; start the run on a node of "
            "the cluster, or with ray job submit"
        )
    host, _, port = address.rpartition("/")[2].rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), timeout=REACH_LIMIT_S).close()
    except (OSError, ValueError, OverflowError) as error:
        raise ConfigError(
            f"RAY_ADDRESS = {address}: no Ray cluster answers there; set it to the HOST:PORT that ray start printed"
        ) from error


def alive(ray: Any) -> dict[str, str]:
    """Return the nodes that have a place for a learner: their ids, with their addresses."""
    return {
        node["NodeID"]: node["NodeManagerAddress"]
        for node in ray.nodes()
        if node["Alive"] and node["Resources"].get("CPU")
    }


def capacity(ray: Any) -> dict[str, float] | None:
    """Return the most resources that the cluster's autoscaler may reach, None if it does not say."""
    try:
        return ray._private.state.state.get_max_resources_from_cluster_config()  # there is no public way
    except AttributeError:
        return None


def accelerator_of(config: RunConfig, ray: Any) -> str:
    """Return ``machine.accelerator``; for ``auto`` what the cluster has, or its autoscaler can start."""
    if config.machine.accelerator != "auto":
        return config.machine.accelerator
    offers = (ray.cluster_resources(), capacity(ray) or {})
    return next((name.lower() for offer in offers for name in ("GPU", "TPU") if offer.get(name)), "cpu")


def needs_of(config: RunConfig, ray: Any, learner: int = 0) -> dict[str, int]:
    """Return the resources of a learner: a CPU for each thread, and the accelerators of its mesh."""
    accelerator = accelerator_of(config, ray)
    devices = {} if accelerator == "cpu" else {accelerator.upper(): size_of(get_mesh(config, learner))}
    return {"CPU": config.machine.threads or 1, **devices}


def task_needs(workload: Workload, ray: Any) -> dict[str, int]:
    """Return the resources of a task that computes for all learners; `ConfigError` if no node will ever have them."""
    config = workload.config
    nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
    needs = {"CPU": config.machine.threads or 1}
    kind = "CPU" if workload.was_on_cpu else accelerator_of(config, ray).upper()
    devices = 0
    if kind != "CPU":
        on_node = int(max((node.get(kind, 0) for node in nodes), default=0))
        limits = capacity(ray)
        may_grow = limits is None or limits.get(kind, 0) > ray.cluster_resources().get(kind, 0)
        devices = needs[kind] = _task_devices(workload, kind, on_node)
        if devices > on_node and not may_grow:
            line = f"each task needs {devices} {kind}s on one node, and those of the Ray cluster have {on_node} at most"
            raise ConfigError(line, code="conflict", key="machine.devices")
    elif (count := max(workload.device_counts, default=0)) > 1:
        raise too_few_devices(count, count, "the Ray cluster has none")
    # The estimate may be too high, and a task that asks for more than any node has would wait for ever.
    suitable = (node for node in nodes if all(node.get(name, 0) >= amount for name, amount in needs.items()))
    memory = int(max((node.get("memory", 0) for node in suitable), default=0))
    return needs | ({"memory": min(memory, workload.footprint(devices).host_bytes)} if memory else {})


def _task_devices(workload: Workload, kind: str, on_node: int) -> int:
    """Return the accelerators of a task, if the largest node has so many."""
    config = workload.config
    if steps_in_process(config):
        mesh = size_of(find_widest_mesh(config))
        choices = [count for count in range(mesh, on_node + 1, mesh) if kind == "GPU" or count in TPU_BOUNDS]
        return workload.fewest_devices(choices or [mesh])
    # A new run divides what it sees. It must come to the numbers of this host, whose sweeps use the same results.
    counts = workload.device_counts or [max(1, count) for count in device_counts(config)]
    if kind == "TPU":
        return min((chips for chips in TPU_BOUNDS if chips >= sum(counts)), default=sum(counts))
    if not workload.device_counts and max(counts) > 1:
        return sum(counts)
    return max(*counts, min(sum(counts), on_node))


def options_of(needs: Mapping[str, int]) -> dict[str, Any]:
    """Return resources as arguments of ``ray.remote``."""
    chips = {"TPU": needs["TPU"]} if "TPU" in needs else {}
    memory = {"memory": needs["memory"]} if "memory" in needs else {}
    return {"num_cpus": needs["CPU"], "num_gpus": needs.get("GPU", 0), "resources": chips, **memory}


def travelling_corpus(config: RunConfig) -> dict[str, Path]:
    """Return the corpus files to copy to the nodes, by their paths there; none if the corpus is too large."""
    if config.data.source != "path":
        return {}
    path = Path(config.data.path)
    files = source_files(config.data)
    if sum(file.stat().st_size for file in files.values()) > TEXT_BYTES_MAX:
        return {}
    place = Path(CORPUS) if os.path.isfile(path) else Path(CORPUS, path.name)
    return {str(place / name): file for name, file in files.items()}


def path_of_copy(data: DataConfig, run: Path) -> str:
    """Return the ``data.path`` of the `travelling_corpus` in a run's folder on a node."""
    place = run / CORPUS / Path(data.path).name
    if data.revision < 3:
        return str(place)
    # A file that the user named is named again, since the rules for a folder might leave it out.
    entries = split_paths(data.path)
    copies = [file for file in sorted(place.rglob("*")) if file.is_file()]
    named = [file for file in copies if any(entry.endswith(f"/{file.relative_to(place)}") for entry in entries)]
    return join_paths([place, *named])


def facts_here(toml: str, sources: Mapping[str, str]) -> dict[str, str]:
    """Return this machine's fingerprint and a digest of its corpus files, which bitwise results depend on."""
    registry.trust(sources)
    try:
        # Names and sizes only: hashing or tokenizing could take hours. Each learner proves its content when it starts.
        sizes = [(name, file.stat().st_size) for name, file in source_files(from_toml(toml).data).items()]
        corpus_claim = f"{digest(repr(sizes).encode()):016x}"
    except ConfigError as error:
        corpus_claim = str(error)
    return {**fingerprint(device=False), DATA: corpus_claim}


def refuse_others(remote: Mapping[str, str], here: Mapping[str, str], node: str) -> None:
    """Raise `ConfigError` if a node differs from the run in what all must share."""
    for name, remedy in MUST_MATCH.items():
        if name in here and remote.get(name) != here[name]:
            raise ConfigError(
                f"node {node} of the Ray cluster differs: {name} {remote.get(name) or 'missing'} there, {here[name]} "
                f"here; {remedy.format(here[name])}"
            )


def check_places(ray: Any, config: RunConfig) -> str:
    """Return a note if learners will wait for places; `ConfigError` if the cluster can never hold them all.

    Waiting learners are pending actors: the demand on which an autoscaler acts.
    """
    free = ray.available_resources()
    present = ray.cluster_resources()
    most = capacity(ray)
    needs_by_learner = {learner: needs_of(config, ray, learner) for learner in range(config.learners)}
    first_needs = needs_by_learner[0]
    notes = []
    refusals = []
    if most is None or all(most.get(name, 0) <= present.get(name, 0) for name in first_needs):
        for learner, reason in _find_oversized(ray, config, needs_by_learner).items():  # no autoscaler adds a node
            refusals.append(f"{label_of(process_of(learner))} cannot start: it {reason}")
            del needs_by_learner[learner]
    for name, each in first_needs.items():
        total = sum(needs[name] for needs in needs_by_learner.values())
        need = f"learners = {config.learners} need {total} {name}s of the Ray cluster"
        limit = math.inf if most is None else max(most.get(name, 0), present.get(name, 0))
        if limit < total:
            instead = "see ray status"
            if limit >= each and not config.inner.meshes:
                instead = f"type --set learners={int(limit // each)}"
            raise ConfigError(f"{need}, which has at most {limit:g}; {instead}", code="conflict", key="learners")
        if free.get(name, 0) < total:
            notes.append(f"{need}, and {free.get(name, 0):g} are free")
    if not notes:
        return "; ".join(refusals)
    return f"{'; '.join([*refusals, *notes])}: the others wait for a place, as ray status shows"


def _find_oversized(ray: Any, config: RunConfig, needs_by_learner: Mapping[int, Mapping[str, int]]) -> dict[int, str]:
    """Return the learners that fit on no single node, with the reasons; `ConfigError` if the rest make no quorum."""
    nodes = [node["Resources"] for node in ray.nodes() if node["Alive"]]
    reasons = {}
    for learner, needs in needs_by_learner.items():
        fitting_nodes = [node for node in nodes if all(node.get(name, 0) >= each for name, each in needs.items())]
        if nodes and not fitting_nodes:
            wanted = " and ".join(f"{each} {name}s" for name, each in needs.items())
            reasons[learner] = f"needs {wanted} on one node, and no node of the Ray cluster has that"
    if config.learners - len(reasons) < config.quorum:
        key = MESHES if config.inner.meshes else MESH
        line = f"a learner {next(iter(reasons.values()))}; take a smaller {key} or machine.threads"
        raise ConfigError(line, code="conflict", key=key)
    return reasons


def main() -> int:
    """Answer for the settings on stdin: `RayClusterInfo` as JSON, or why the run cannot start."""

    def there(toml: str, sources: Mapping[str, str]) -> dict[str, str]:  # nested, so that Ray pickles it by value
        try:
            from workbench.engine.remote.ray_nodes import facts_here
        except ImportError:
            return {}
        return facts_here(toml, sources)

    toml, sources = json.load(sys.stdin)
    try:
        ray = connected()
        here = facts_here(toml, sources)
        config = from_toml(toml)
        if travelling_corpus(config):
            del here[DATA]
        waiting = check_places(ray, config)
        on = ray.util.scheduling_strategies.NodeAffinitySchedulingStrategy
        nodes = alive(ray)
        asked = {
            node: ray.remote(num_cpus=0, scheduling_strategy=on(node, soft=False))(there).remote(toml, sources)
            for node in nodes
        }
        for node, answer in asked.items():
            refuse_others(ray.get(answer), here, nodes[node])
        print(json.dumps(RayClusterInfo(ray.util.get_node_ip_address(), accelerator_of(config, ray), waiting)))
    except ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    return 0


if __name__ == "__main__":
    child.run_and_leave(main)
