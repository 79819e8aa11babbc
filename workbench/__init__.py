"""Interactive research workbench for Decoupled DiLoCo (arXiv 2604.21428).

Importing it loads no array or plotting library: each name below loads its module at first use.

Examples
--------
>>> import workbench as wb
>>> wb.preset("tiny-4").set(merge="mean").learners
4
"""

import importlib
import time
from typing import TYPE_CHECKING, Any

from workbench.utils.logs import install_handler as _install_log_handler

if TYPE_CHECKING:
    from workbench import testing, views
    from workbench.algorithms.custom_parts import merge_rule
    from workbench.algorithms.logged.collector import log
    from workbench.algorithms.rule_weights import report_weights
    from workbench.analysis.compare.baseline import baseline
    from workbench.analysis.compare.comparison import compare
    from workbench.analysis.evaluation import evaluate, geometry
    from workbench.analysis.metrics.efficiency_ratio import efficiency_ratio
    from workbench.analysis.run_sets.dataset import open_runs
    from workbench.analysis.run_sets.example_maps import example_map
    from workbench.cluster_sim.failure_logs import read_failures
    from workbench.cluster_sim.hardware import Cluster
    from workbench.cluster_sim.planning import plan
    from workbench.cluster_sim.protocol_rounds import simulate_tape
    from workbench.cluster_sim.sweeps import simulate
    from workbench.config import ConfigError, RunConfig
    from workbench.config.load import preset, presets
    from workbench.effects.api import effect
    from workbench.engine.launch import attach, launch
    from workbench.engine.run import Run, RunEnded
    from workbench.errors import NonFiniteLossWarning, PartFailedWarning, RunWarning
    from workbench.exporters.api import export
    from workbench.faults.situations import situation
    from workbench.importers.api import import_logs
    from workbench.inference.loading import load_weights
    from workbench.inference.sampling import sample
    from workbench.inference.tasks.api import evaluate_tasks
    from workbench.models.custom import Model
    from workbench.replay.audit import audit
    from workbench.replay.exact import replay
    from workbench.replay.what_if.api import what_if
    from workbench.resuming import resume
    from workbench.sweeps.paper.inputs import study_inputs
    from workbench.sweeps.sweep import sweep
    from workbench.sweeps.verdicts import verdict
    from workbench.tape import TapeError, open_tape
    from workbench.tape.saved_tables import restore_selection
    from workbench.tape.validity import changed_inputs
    from workbench.virtual.train import train_virtual

_install_log_handler()

__version__ = "0.33.0"
_IMPORTED_NS = time.time_ns()
"""A source file that is newer may differ from the module that this process runs [Unix time, ns]."""

__all__ = [
    "Cluster",
    "ConfigError",
    "Model",
    "NonFiniteLossWarning",
    "PartFailedWarning",
    "Run",
    "RunConfig",
    "RunEnded",
    "RunWarning",
    "TapeError",
    "__version__",
    "attach",
    "audit",
    "baseline",
    "changed_inputs",
    "compare",
    "effect",
    "efficiency_ratio",
    "evaluate",
    "evaluate_tasks",
    "example_map",
    "export",
    "geometry",
    "import_logs",
    "launch",
    "load_weights",
    "log",
    "merge_rule",
    "open_runs",
    "open_tape",
    "plan",
    "preset",
    "presets",
    "read_failures",
    "replay",
    "report_weights",
    "restore_selection",
    "resume",
    "sample",
    "simulate",
    "simulate_tape",
    "situation",
    "study_inputs",
    "sweep",
    "testing",
    "train_virtual",
    "verdict",
    "views",
    "what_if",
]

_HOMES = {
    "Cluster": "workbench.cluster_sim.hardware",
    "ConfigError": "workbench.config",
    "Model": "workbench.models.custom",
    "NonFiniteLossWarning": "workbench.errors",
    "PartFailedWarning": "workbench.errors",
    "Run": "workbench.engine.run",
    "RunConfig": "workbench.config",
    "RunEnded": "workbench.engine.run",
    "RunWarning": "workbench.errors",
    "TapeError": "workbench.tape",
    "attach": "workbench.engine.launch",
    "audit": "workbench.replay.audit",
    "baseline": "workbench.analysis.compare.baseline",
    "changed_inputs": "workbench.tape.validity",
    "compare": "workbench.analysis.compare.comparison",
    "effect": "workbench.effects.api",
    "efficiency_ratio": "workbench.analysis.metrics.efficiency_ratio",
    "evaluate": "workbench.analysis.evaluation",
    "evaluate_tasks": "workbench.inference.tasks.api",
    "example_map": "workbench.analysis.run_sets.example_maps",
    "export": "workbench.exporters.api",
    "geometry": "workbench.analysis.evaluation",
    "import_logs": "workbench.importers.api",
    "launch": "workbench.engine.launch",
    "load_weights": "workbench.inference.loading",
    "log": "workbench.algorithms.logged.collector",
    "merge_rule": "workbench.algorithms.custom_parts",
    "open_runs": "workbench.analysis.run_sets.dataset",
    "open_tape": "workbench.tape",
    "restore_selection": "workbench.tape.saved_tables",
    "plan": "workbench.cluster_sim.planning",
    "preset": "workbench.config",
    "presets": "workbench.config",
    "read_failures": "workbench.cluster_sim.failure_logs",
    "replay": "workbench.replay.exact",
    "report_weights": "workbench.algorithms.rule_weights",
    "resume": "workbench.resuming",
    "sample": "workbench.inference.sampling",
    "simulate": "workbench.cluster_sim.sweeps",
    "simulate_tape": "workbench.cluster_sim.protocol_rounds",
    "situation": "workbench.faults.situations",
    "study_inputs": "workbench.sweeps.paper.inputs",
    "sweep": "workbench.sweeps.sweep",
    "train_virtual": "workbench.virtual.train",
    "verdict": "workbench.sweeps.verdicts",
    "what_if": "workbench.replay.what_if.api",
}
_MODULES = ("testing", "views")
"""Public names that are modules."""


if not TYPE_CHECKING:  # a type checker would accept any name

    def __getattr__(name: str) -> Any:
        if name in _MODULES:
            return importlib.import_module(f"workbench.{name}")
        if name not in _HOMES:
            raise AttributeError(f"module 'workbench' has no attribute {name!r}; it has {', '.join(__all__)}")
        value = _load(name)
        globals()[name] = value
        return value


def _load(name: str) -> Any:
    return getattr(importlib.import_module(_HOMES[name]), name)


def __dir__() -> list[str]:
    """Offer the public names to Tab, without this module's imports and the subpackages that happen to be loaded."""
    return sorted({*__all__, *(name for name in globals() if name.startswith("_"))})
