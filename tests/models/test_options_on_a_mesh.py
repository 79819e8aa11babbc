"""The decoder's options train from scratch to the same losses, however the step is computed."""

import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

# A process of its own, since the number of CPU devices is fixed at their first use.
SCRIPT = """
import json, sys
import workbench as wb

model = {"layers": 2, "width": 16, "heads": 2, "kv_heads": 2, "mlp": 32, "context": 16, "head_dim": 6,
         "qkv_bias": True, "qk_norm": True, "rope_scaling": "llama3", "rope_original_context": 16}
config = wb.RunConfig().set(model=model, learners=2, fragments=2, sync_interval=4, rounds=4, eval_every=0, batch_size=2)
variants = {
    "sharded": {"inner.mesh": "data=2,model=2", "model.scan": "always", "model.remat": True},
    "plain": {},
    "bf16": {"model.dtype": "bf16", "model.scan": "always"},
}
losses = {}
for name, settings in variants.items():
    run = wb.train_virtual(config.set({"data.source": "workbench_manual", **settings}), f"{sys.argv[1]}/{name}")
    losses[name] = run.tape["steps"]["loss"].values.tolist()
print(json.dumps({"losses": losses, "bit_exact": wb.replay(f"{sys.argv[1]}/sharded").bit_exact}))
"""


@pytest.mark.usefixtures("real_processes")
def test_a_mesh_scan_remat_and_bf16_give_the_losses_of_the_plain_step(tmp_path):
    process = subprocess.run([sys.executable, "-c", SCRIPT, str(tmp_path)], capture_output=True, text=True)
    assert process.returncode == 0, process.stderr[-2000:]
    report = json.loads(process.stdout.splitlines()[-1])
    losses = report["losses"]
    assert report["bit_exact"] and len(losses["plain"]) >= 16
    assert losses["sharded"] == pytest.approx(losses["plain"], rel=1e-5)
    assert losses["bf16"] == pytest.approx(losses["plain"], rel=1e-2)
