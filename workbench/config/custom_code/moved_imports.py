"""Imports of a stored text whose targets have moved since the release that stored it.

The tables have what a part can compute with, and the earlier homes of public names. Paths are below ``workbench``.
Only stored texts see them: a text cannot be edited, since its digest names the part.
"""

import ast

PREFIX = "workbench."
MOVED_MODULES = {
    "algorithms.compiled": "algorithms.jit",
    "algorithms.differences": "algorithms.kernels",
    "algorithms.draws": "algorithms.rng",
    "algorithms.own_codecs": "algorithms.custom_codecs",
    "algorithms.own_parts": "algorithms.custom_parts",
    "algorithms.poisons": "algorithms.corruption",
    "algorithms.slots": "algorithms.interfaces",
    "algorithms.trials": "algorithms.dry_run",
    "datasets.pictures": "datasets.images",
    "datasets.preparing": "datasets.prepare",
    "datasets.text": "datasets.corpus",
}
MOVED_NAMES = {
    "algorithms.aggregators.geometric_median.CLOSE": "algorithms.aggregators.geometric_median.TOLERANCE",
    "algorithms.aggregators.geometric_median.TURNS": "algorithms.aggregators.geometric_median.ITERATIONS_MAX",
    "algorithms.aggregators.layerwise.FORWARD": "algorithms.reached_layers.FORWARD",
    "algorithms.aggregators.layerwise.depths_of": "algorithms.reached_layers.backward_depths",
    "algorithms.aggregators.layerwise.layers_reached": "algorithms.reached_layers.count_layers_reached",
    "algorithms.codecs.Coded": "algorithms.codecs.EncodedContribution",
    "algorithms.codecs.code": "algorithms.codecs.encode_contribution",
    "algorithms.corruption.Poison": "algorithms.corruption.Corruption",
    "algorithms.corruption.poisoned": "algorithms.corruption.corrupt_values",
    "algorithms.corruption.spoiled": "algorithms.corruption.corrupt_payload",
    "algorithms.fragments.fragment": "algorithms.fragments.fragment_model",
    "algorithms.fragments.unit_of": "algorithms.fragments.layer_sort_key",
    "algorithms.jit.vector": "algorithms.kernels.vector",
    "algorithms.merging.context_of": "algorithms.merging.make_merge_context",
    "algorithms.merging.rows_to_merge": "algorithms.merging.select_rows_to_merge",
    "algorithms.merging.shares_of": "algorithms.merging.normalize_weights",
    "algorithms.syncer_arithmetic.LARGEST": "algorithms.sound_values.LARGEST",
    "algorithms.syncer_arithmetic.is_sound": "algorithms.sound_values.is_sound",
    "algorithms.syncer_arithmetic.list_unsound_values": "algorithms.sound_values.list_unsound_values",
    "analysis.compare.settings.baseline": "baseline",
    "analysis.comparing.comparison.compare": "compare",
    "analysis.comparing.settings.baseline": "baseline",
    "analysis.export.export": "export",
    "analysis.metrics.validation.efficiency_ratio": "efficiency_ratio",
    "analysis.recomputed.evaluate": "evaluate",
    "analysis.recomputed.geometry": "geometry",
    "analysis.trained.loading.load_weights": "load_weights",
    "analysis.trained.sampling.sample": "sample",
    "cluster.failure_logs.read_failures": "read_failures",
    "cluster.hardware.Cluster": "Cluster",
    "cluster.planning.plan": "plan",
    "cluster.protocol_rounds.simulate_tape": "simulate_tape",
    "cluster.sweeps.simulate": "simulate",
    "datasets.Text": "datasets.Corpus",
    "datasets.corpus.Text": "datasets.corpus.Corpus",
    "engine.launch.RunEnded": "RunEnded",
    "engine.resuming.resume": "resume",
    "models.building.Batch": "models.building.CustomBatch",
    "models.building.Kind": "models.building.ModelKind",
    "models.custom.custom_loss": "models.custom_loss.custom_loss",
    "models.layers.Measures": "models.layers.Metrics",
    "models.transformer.NORM_EPS": "models.layers.NORM_EPS",
    "models.transformer.picture_loss": "models.transformer.image_loss",
    "replay.counterfactual.asking.what_if": "what_if",
    "simulate.training_run.train_virtual": "train_virtual",
    "tape.foreign.importing.import_logs": "import_logs",
}
"""Functions, classes and constants. If their module is in `MOVED_MODULES`, the key has its present path."""


def update_imports(tree: ast.Module) -> ast.Module:
    """Return the tree of a stored text with today's paths in its imports; its variables and lines stay."""
    return ast.fix_missing_locations(_ImportUpdater().visit(tree))


class _ImportUpdater(ast.NodeTransformer):
    def visit_Import(self, node: ast.Import) -> ast.Import:
        for alias in node.names:
            if alias.name.startswith(PREFIX):
                path = alias.name.removeprefix(PREFIX)
                alias.name = PREFIX + MOVED_MODULES.get(path, path)
        return node

    def visit_ImportFrom(self, node: ast.ImportFrom) -> list[ast.ImportFrom]:
        if node.module is None or not node.module.startswith(PREFIX):
            return [node]
        old_module = node.module.removeprefix(PREFIX)
        statements = []
        for alias in node.names:
            module, _, name = (PREFIX + _find_path(old_module, alias.name)).rpartition(".")
            if name != alias.name:
                alias = ast.alias(name, asname=alias.asname or alias.name)
            statements.append(ast.copy_location(ast.ImportFrom(module, [alias], level=0), node))
        return statements


def _find_path(module: str, name: str) -> str:
    """Return today's path of what ``from module import name`` gave, which may be a module."""
    path = f"{MOVED_MODULES.get(module, module)}.{name}"
    return MOVED_MODULES.get(path) or MOVED_NAMES.get(path, path)
