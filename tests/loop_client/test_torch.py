"""The PyTorch adapter, in the interpreter that has PyTorch."""

import json
import math
import re
import subprocess
from copy import replace

import numpy as np
import pytest

from tests.loop_client.fake_run import PLAN, SCRIPTS, assert_a_joiner_goes_on_as_its_peer, environment, started
from tests.reference_libraries import PYTHON, needs_reference

pytestmark = [needs_reference, pytest.mark.usefixtures("real_processes")]

CHECKS = re.findall(r"^def (check_\w+)", (SCRIPTS / "torch_checks.py").read_text(encoding="utf-8"), re.MULTILINE)
FEATURES = SCRIPTS / "torch_features.py"


@pytest.fixture(scope="module")
def tracebacks():
    command = [PYTHON, SCRIPTS / "torch_checks.py", *CHECKS]
    process = subprocess.run(command, env=environment(), stdout=subprocess.PIPE, text=True, check=True)
    return json.loads(process.stdout.splitlines()[-1])


@pytest.mark.parametrize("check", CHECKS)
def test_torch_state(tracebacks, check):
    assert tracebacks[check] is None, tracebacks[check]


@pytest.mark.parametrize("flags", ["--wrap ddp", "--wrap fsdp2"])
def test_a_wrapped_model_is_read_written_and_joined(flags, forked_python):
    plan = replace(PLAN, counters=["layers.1.num_batches_tracked"])
    with (
        started(FEATURES, *flags.split(), python=forked_python, plan=plan) as peer,
        started(FEATURES, *flags.split(), python=forked_python, plan=plan) as joiner,
    ):
        ranks = 2 if "--wrap" in flags else 1
        assert (peer.joined["ranks"], peer.joined["tied"]) == (ranks, {"head.weight": "embed.weight"})
        assert peer.joined["statistics"] == ["layers.1.running_mean", "layers.1.running_var"]
        assert peer.ask("read_local").params["layers.3.bias"].shape == (8,)
        assert_a_joiner_goes_on_as_its_peer(peer, joiner)

        stepped = peer.step(6, global_step=50, rate_scale=0.5).head
        assert stepped["tokens"] == 16 * ranks
        assert stepped["measures"]["learning_rate"] == pytest.approx(0.03 * 0.5 * 0.5)
        assert (stepped["measures"].get("graphs", 1), stepped["measures"].get("ranks_read_the_same", 0)) == (1, 0)

        # Zero embeddings give zero logits, on every rank, also after an evaluation has gathered the old ones.
        assert peer.ask("evaluate", seed=0).head["loss"] != pytest.approx(math.log(31))
        blocks = {"embed.weight[00:20]": np.zeros((20, 8), "f4"), "embed.weight[20:31]": np.zeros((11, 8), "f4")}
        assert peer.ask("evaluate", blocks, seed=0).head["loss"] == pytest.approx(math.log(31))

        peer.ask("finish")
        joiner.channel.close()
        assert (peer.output(), joiner.output()) == ((0, "left the loop\n" * ranks), (0, ""))


def test_pipeline_stages_are_refused_also_when_rank_0_is_the_slower(forked_python):
    with started(FEATURES, "--wrap", "stages", python=forked_python) as script:
        assert (script.joined["kind"], script.joined["code"]) == ("refused", "pipeline_stages")
        assert script.output() == (1, "")
