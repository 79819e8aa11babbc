"""The settings that give each learner its own mesh and batch size."""

import pytest

from workbench.algorithms.dry_run import part_notes
from workbench.cli.main import main
from workbench.config import ConfigError, RunConfig, flatten, from_toml, load, to_toml
from workbench.config.combinations import batch_unit
from workbench.config.layouts import change_meshes, get_layout, with_meshes
from workbench.config.length.conversions import joint_sequences
from workbench.engine.remote.handshake import claims_of, claims_of_header, first_difference

UNEQUAL = RunConfig().set({"inner.meshes": "data=1 data=2 data=2,model=2", "inner.batch_sizes": (3, 6)})
HEADER = {"data_manifest": [], "initial_digest": "0"}


def list_layouts(config):
    return [tuple(get_layout(config, learner)) for learner in range(config.learners)]


def test_learners_that_are_not_listed_have_the_defaults():
    assert list_layouts(UNEQUAL) == [("", 3), ("data=2", 6), ("data=2,model=2", 8), ("", 8)]
    assert joint_sequences(UNEQUAL.set({"inner.gradient_accumulation_steps": 2})) == 2 * (3 + 6 + 8 + 8)


def test_the_lists_are_typed_and_stored():
    typed = load(sets=["inner.meshes=data=1 data=2 data=2,model=2 inner.batch_sizes=3,6"])
    assert list_layouts(typed) == list_layouts(UNEQUAL)
    assert from_toml(to_toml(UNEQUAL)) == UNEQUAL
    assert not {"meshes", "batch_sizes"} & set(to_toml(RunConfig()).split())  # so that equal runs keep their ids


@pytest.mark.parametrize(
    ("changes", "code", "key"),
    [
        ({"inner.meshes": "data=2"}, "conflict", "inner.meshes"),
        ({"inner.meshes": "data=1 model=3"}, "conflict", "inner.meshes"),
        ({"inner.meshes": "1 2 4"}, "unknown_word", "inner.meshes"),
        ({"inner.meshes": "", "inner.mesh": "data=2"}, "conflict", "inner.mesh"),
        ({"inner.mesh": "data=1 data=2"}, "unknown_word", "inner.mesh"),
        ({"inner.batch_sizes": (3, 0)}, "out_of_range", "inner.batch_sizes"),
        ({"global_batch": 32}, "conflict", "inner.batch_sizes"),
        ({"work": "pipeline"}, "conflict", "inner.batch_sizes"),
    ],
)
def test_layouts_that_cannot_work_are_refused(changes, code, key):
    with pytest.raises(ConfigError) as refusal:
        UNEQUAL.set(changes)
    assert (refusal.value.code, refusal.value.key) == (code, key)


def test_an_estimate_for_one_layout_refuses_a_list():
    assert main(["doctor", "--target", "v5e", "--set", "inner.meshes=data=4 data=2"]) == 2


def test_the_trial_of_the_work_policy_accepts_a_default_batch_that_a_listed_mesh_cannot_divide():
    config = RunConfig(learners=2).set(
        {"inner.meshes": "data=1 data=4", "inner.batch_sizes": (2, 4), "inner.batch_size": 2}
    )
    assert batch_unit(flatten(config)) == 2
    assert not part_notes(flatten(config), "real")


def test_data_parallel_has_the_batches_of_all_learners():
    joint = UNEQUAL.set(method="data_parallel")
    assert list_layouts(joint) == [("", 25)]
    assert list_layouts(joint.set(method=UNEQUAL.method)) == list_layouts(UNEQUAL)


def test_one_mesh_for_a_resume_replaces_the_list():
    changed = change_meshes(UNEQUAL.set({"inner.batch_sizes": ()}), {"inner.mesh": "data=4"})
    assert list_layouts(changed) == [("data=4", 8)] * 4


def test_a_syncer_accepts_any_mesh_but_no_other_batches_or_sums():
    def compare(learner_config):
        return first_difference(claims_of_header(UNEQUAL, HEADER), claims_of(learner_config, learner=3))

    with_mesh = with_meshes(UNEQUAL, {3: "data=8"})
    assert not compare(UNEQUAL)
    assert not compare(with_mesh)
    assert compare(with_mesh.set({"inner.grad_reduction": "micro_batch"})).startswith("inner.grad_reduction")
    assert compare(UNEQUAL.set({"inner.batch_sizes": ()})).startswith("inner.batch_sizes")
