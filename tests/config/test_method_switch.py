"""A baseline derived from a tuned asynchronous method keeps nothing of that method."""

import pytest

from workbench.config import preset


@pytest.mark.parametrize("baseline", ["diloco", "decoupled", "local_sgd", "fedbuff"])
@pytest.mark.parametrize(
    ("method", "tuned", "kept"),
    [
        ("heloco", {"outer_learning_rate": 0.2}, {"outer_learning_rate": 0.2}),
        ("heloco", {"correct": "heloco(c_ok=0.3)"}, {}),
        ("fedasync", {"max_staleness": 8}, {"max_staleness": 8}),
        ("fedbuff", {"quorum": 4}, {}),
        ("sparseloco", {"codec": "chunk_topk(k=8)"}, {}),
        ("demo", {"codec": "dct_topk(k=8)"}, {}),
        ("demo", {"topology": "star"}, {}),
        ("fda", {"outer_learning_rate": 0.2}, {"outer_learning_rate": 0.2}),
        ("salf", {"weights": "tokens2_per_step"}, {}),
        ("async_local_sgd", {"outer": "delayed_nesterov(every=2)"}, {}),
    ],
)
def test_a_baseline_of_a_tuned_method_is_the_plain_baseline(method, tuned, kept, baseline):
    base = preset("tiny-4").set(eval_every=60)
    assert base.set(method=method, **tuned).set(method=baseline) == base.set(kept).set(method=baseline)
