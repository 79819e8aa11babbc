"""`join_trainer`, in an interpreter that has transformers and accelerate."""

import json

import numpy as np
import pytest

from tests.loop_client.fake_run import (
    LOOPS,
    assert_a_joiner_goes_on_as_its_peer,
    require_package,
    started,
    write_script,
)
from tests.reference_libraries import PYTHON
from workbench_loop import wire
from workbench_loop.plan import FIRST_REVISION, CopyPlan
from workbench_loop.sampling import batch_indices

pytestmark = pytest.mark.usefixtures("real_processes")

REGRESSION = """
    import json, sys, datasets, torch
    from transformers import Trainer, TrainingArguments

    class Model(torch.nn.Linear):
        def forward(self, input_ids, attention_mask, labels):
            return {"loss": (self.bias + labels).mean()}

    rows = {"input_ids": [[1, 2, 3]] * 18, "attention_mask": [[1, 1, 0]] * 18, "labels": list(map(float, range(18)))}
    settings = dict(per_device_train_batch_size=2, gradient_accumulation_steps=2, num_train_epochs=1, save_steps=4)
    settings |= dict(optim="sgd", learning_rate=1.0, disable_tqdm=True, **json.loads(sys.argv[2]))
    dataset = datasets.Dataset.from_dict(rows | {"text": ["unused"] * 18})
    trainer = Trainer(Model(1, 1), TrainingArguments(sys.argv[1], **settings), train_dataset=dataset)
    wl.join_trainer(trainer)
    trainer.train()
    trainer.save_model()
    print(trainer.model.bias.item())
"""


@pytest.fixture(scope="module", autouse=True)
def accelerate(real_processes):
    require_package(PYTHON, "accelerate")


def test_a_joiner_goes_on_as_its_peer(tmp_path, forked_python):
    script = (LOOPS / "train_hf.py", "--save", tmp_path / "out")
    with started(*script, python=forked_python) as peer, started(*script, python=forked_python) as joiner:
        assert peer.joined["tied"] == {"lm_head.weight": "model.embed_tokens.weight"}
        assert_a_joiner_goes_on_as_its_peer(peer, joiner)
        loss = peer.ask("evaluate", seed=0).head["loss"]
        peer.ask("finish")
        assert peer.output()[1].splitlines()[-1] == f"validation loss {loss:.4f}"


def test_a_run_of_the_first_revision_chooses_examples_rate_and_end(tmp_path, forked_python):
    folder = tmp_path / "own"
    out = tmp_path / "out"
    script = write_script(tmp_path, REGRESSION)
    with started(
        script, out, "{}", python=forked_python, plan=CopyPlan(FIRST_REVISION), **{wire.FOLDER_VARIABLE: str(folder)}
    ) as copy:
        for n in range(1, 10):  # alone it would end after 5 steps
            reply = copy.step(n, {"bias": np.zeros(1, "f4")}, learner=1, global_step=n % 5, read=["bias"])
            assert reply.head["loss"] == pytest.approx(batch_indices(18, 4, n, 1, 2, seed=0).mean())
            assert reply.head["tokens"] == 8
            assert reply.params["bias"] == pytest.approx([n % 5 / 5 - 1], abs=1e-5)
        copy.ask("finish", {"bias": np.full(1, 7, "f4")})
        assert copy.output()[1].splitlines()[-1] == "7.0"
    assert sorted(path.name for path in folder.iterdir()) == ["checkpoint-4", "checkpoint-8"]
    assert (out / "model.safetensors").exists() and not list(out.glob("checkpoint*"))


def test_a_copy_that_is_finished_before_its_first_step_makes_none(tmp_path, forked_python):
    with started(write_script(tmp_path, REGRESSION), tmp_path / "out", "{}", python=forked_python) as copy:
        copy.ask("finish", {"bias": np.full(1, 7, "f4")})
        code, printed = copy.output()
        assert (code, printed.splitlines()[-1]) == (0, "7.0")


def test_an_argument_that_starts_the_training_again_is_refused(tmp_path, forked_python):
    settings = json.dumps({"auto_find_batch_size": True})
    with started(write_script(tmp_path, REGRESSION), tmp_path / "out", settings, python=forked_python) as copy:
        assert copy.joined["code"] == "trainer_argument"
