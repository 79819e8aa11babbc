"""State of a learner that exits without a syncer: it may be the newest copy of the model that is left."""

import tempfile
from pathlib import Path

from workbench.algorithms.companions import with_eval_offsets
from workbench.algorithms.flat_tensors import add_frozen_tensors, tensors_by_name
from workbench.tape.checkpoints.weights import RunWeights, save_tensors, write_safetensors
from workbench.training.learner_arithmetic import LearnerArithmetic

PARAMS_FILE = "params.safetensors"
OPT_STATE_FILE = "opt_state.safetensors"


def save_orphan(arithmetic: LearnerArithmetic, run_id: str, step: int, parent: Path) -> Path:
    """Write params and opt_state to a new private folder in ``parent``; return the file of the params.

    That file is a model export, so ``--model FILE`` starts a run from it. The leaves of opt_state are numbered in the
    order of `jax.tree.leaves`. A learner has the evaluation params of its inner optimiser, but not of the outer one.
    """
    parent.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=f"L{arithmetic.learner}-step-{step}-", dir=parent))
    tensors = tensors_by_name(arithmetic.fragmentation, arithmetic.params.read_fragments())
    params = add_frozen_tensors(with_eval_offsets(tensors), arithmetic.program.frozen)
    merges = sum(max(version, 0) for version in arithmetic.bases.versions)
    weights = RunWeights(params, arithmetic.config, run_id, merges, f"{arithmetic.params.digest():016x}")
    write_safetensors(weights, folder / PARAMS_FILE)
    leaves = {f"{index:05d}": leaf for index, leaf in enumerate(arithmetic.state.read_opt_state())}
    save_tensors(leaves, folder / OPT_STATE_FILE, {"run_id": run_id, "step": str(step)})
    return folder / PARAMS_FILE
