"""Sections that repeat the main study on other models: a larger one, a mixture of experts, a vision transformer."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from docs.make.findings.design import (
    EXPERTS,
    IMAGES,
    LARGE_BATCH,
    LARGER_BATCH,
    LARGER_MODEL,
    LARGER_STEPS,
    LEARNERS,
    LENGTHS,
    PAPERS_SYNC,
    STEPS,
    healthy,
    larger,
    with_experts,
    with_images,
)
from docs.make.findings.estimates import Estimate, gap, loss, percent, table, token_share, tuned_values, values_of
from docs.make.findings.results import Results
from docs.make.findings.section import Claim, Picture, Section, if_lower, if_no_cost
from docs.make.findings.sides import PARAMS, SEQ_LEN, Side

LARGER_SETTINGS = {
    **LARGER_MODEL,
    **PAPERS_SYNC,
    "inner.batch_size": LARGER_BATCH // SEQ_LEN // LEARNERS,
    "inner.beta1": 0.9,
    "total_steps": LARGER_STEPS,
}
"""Settings that turn ``paper/failures`` into the study of the second size."""
COMPARISON_HEAD = ["Decoupled DiLoCo", "difference", "verdict", "learning rates and momentum of each"]

Model = Callable[[int], Side]
"""Function from the number of learners to a side; with 1 it gives the data-parallel baseline."""


def param_count(results: Results, side: Side) -> int:
    return int(results.of(side)[0].get("params", PARAMS))


def _as_typed(settings: Mapping[str, Any]) -> str:
    return " ".join(f"{key}={value}" for key, value in settings.items())


def _comparison(results: Results, model: Model) -> list[str]:
    """Return the baseline's loss and the cells under `COMPARISON_HEAD`."""
    baseline = model(1)
    decoupled = model(LEARNERS)
    difference = gap(results, decoupled, baseline)
    return [
        f"{loss(results, baseline)}",
        f"{loss(results, decoupled)}",
        f"{difference}, or {100 * difference.relative.mean:+.1f} %",
        difference.verdict,
        f"{tuned_values(results, baseline)}; {tuned_values(results, decoupled)}",
    ]


def second_size(results: Results, picture: Picture) -> Section:
    baseline = larger(1)
    decoupled = larger(LEARNERS)
    params = param_count(results, decoupled)
    difference = gap(results, decoupled, baseline)

    def row(model: Model) -> list[str]:
        side = model(LEARNERS)
        goodputs = ", ".join(percent(token_share(results, model(learners))) for learners in (1, LEARNERS))
        sizes = [f"{param_count(results, side):,}", f"{side.steps} x {side.batch:,}"]
        return [*sizes, goodputs, *_comparison(results, model)]

    head = ["parameters", "steps x tokens", "goodput of each", "elastic data parallel", *COMPARISON_HEAD]
    paragraphs = [
        f"""This study repeats the comparison at equal time with {params / PARAMS:.0f} times the parameters in
{LARGER_MODEL["model.layers"]} layers, at the paper's H = P = {PAPERS_SYNC["sync_interval"]}. We fixed its
{len(decoupled.seeds)} seeds and a rule for its batch size before it trained: a run keeps the tokens of the small
model's run, and the tokens between two syncs of a fragment. Doubling H therefore halves the batch size and doubles
the steps. Its `inner.beta1` is the default, 0.9, and its outer momentum was not tuned.""",
        table(head, [row(larger)]),
        f"""The larger model has no lead, but the two studies differ in more than size.
It has the time for only
{decoupled.tokens / params:.0f} tokens per parameter, where the small one has {STEPS * LARGE_BATCH / PARAMS:.0f}, and
the [gap to data parallel](#does-the-gap-to-data-parallel-close) is widest early in training. To repeat the study, run
`workbench sweep paper/failures --set "{_as_typed(LARGER_SETTINGS)}"`.""",
    ]
    claim = Claim(
        f"Under failures it also gets further with {params:,} parameters and H = {PAPERS_SYNC['sync_interval']}",
        "goodput 88 % against 58 %, at equal quality",
        f"loss {difference} with {LARGER_BATCH:,} tokens a step",
        if_lower(difference),
    )
    return Section("Is there a lead with a larger model?", paragraphs, (claim,))


def _parity_table(results: Results, models: Mapping[str, Model]) -> str:
    rows = (
        [name, f"{param_count(results, model(1)):,}", *_comparison(results, model)] for name, model in models.items()
    )
    return table(["model", "parameters", "data parallel", *COMPARISON_HEAD], rows)


def experts(results: Results, picture: Picture) -> Section:
    steps = LENGTHS[-1]
    difference = gap(results, with_experts(LEARNERS), with_experts(1))
    paragraphs = [
        f"""Here a router sends each token to {EXPERTS["model.moe_top_k"]} of {EXPERTS["model.experts"]} experts, and
those that it chooses are together as large as the dense model's MLP.
The {LEARNERS} learners make {steps:,} steps without failures, as in the
longest runs of the dense model. Both methods keep the hyperparameters that were tuned for the dense
model, so either of them might gain from tuning. The experts of a layer are stacked in one tensor, and RDA takes one
norm over all of them.""",
        _parity_table(results, {"dense": partial(healthy, steps=steps), "mixture of experts": with_experts}),
        f"""To repeat the study, run `workbench sweep paper/parity --no-tune --set "{_as_typed(EXPERTS)}"`.""",
    ]
    claim = Claim(
        "A mixture of experts matches data parallel",
        "text score 67.9 against 68.4",
        f"loss {difference}, with the dense model's hyperparameters",
        if_no_cost(difference),
    )
    return Section("Does a mixture of experts reach parity?", paragraphs, (claim,))


def images(results: Results, picture: Picture) -> Section:
    baseline = with_images(1)
    decoupled = with_images(LEARNERS)
    difference = gap(results, decoupled, baseline)
    baseline_accuracy, accuracy = (values_of(results, side, "accuracy") for side in (baseline, decoupled))
    points = Estimate.of(accuracy - baseline_accuracy)
    paragraphs = [
        f"""A vision transformer with the sizes of the small text model classifies the clothes of Fashion-MNIST (Xiao,
Rasul and Vollgraf, arXiv 1708.07747), with {SEQ_LEN} patches in an image.
The {LEARNERS} learners make {STEPS} steps without failures, on a global batch
of {LARGE_BATCH // SEQ_LEN} images. The validation set is
{results.common["eval_batches"] * results.common["eval_batch"]:,} of the test images, and its loss is in nats per
image.""",
        _parity_table(results, {"text": healthy, "images": with_images}),
        f"""The validation accuracy is {Estimate.of(baseline_accuracy):.1f} % for data parallel and
{Estimate.of(accuracy):.1f} % for Decoupled DiLoCo, a difference of {points:+.1f} points. At this length the text model
is not at parity either. The paper's vision score comes from a multimodal language model, so a classifier is only a
distant test of its claim.""",
        f"""`python -m docs.make.findings.fashion_mnist` writes the images of Debian's package `dataset-fashion-mnist`
to `{IMAGES["data.path"]}`, which any study reads with `--model vit --data {IMAGES["data.path"]}`.""",
    ]
    claim = Claim(
        "On images it matches data parallel",
        "vision score 0.6 lower at 26B tokens, 1.5 higher at 1.3T",
        f"loss {difference} and accuracy {points:+.1f} points, after {STEPS} steps",
        if_no_cost(difference),
    )
    return Section("Does a vision transformer reach parity?", paragraphs, (claim,))
