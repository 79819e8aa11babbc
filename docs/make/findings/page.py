"""Write docs/results/findings.md and its figures from the results. A study that lacks runs is left out, and named."""

import re
import textwrap
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from docs.make.findings import (
    ablations,
    folds,
    inner_momentum,
    main_study,
    neighbours,
    other_models,
    scavenged_learners,
    staleness,
)
from docs.make.findings.async_toy import study as async_toy
from docs.make.findings.async_toy.section import compare_with_published
from docs.make.findings.design import (
    GAP_LEARNERS,
    LENGTHS,
    STEPS,
    STUDIES,
    UNTIL_ALL_TOKENS,
    gap_sides,
)
from docs.make.findings.estimates import TUNING_MARK, percent, table, tuned_values, typical_tuning_error
from docs.make.findings.many_learners import study as many_learners
from docs.make.findings.many_learners.section import compare_optimizers
from docs.make.findings.maps import rules_of_thumb
from docs.make.findings.results import Results
from docs.make.findings.scaling import bytes_section
from docs.make.findings.scaling import study as scaling
from docs.make.findings.scaling.section import MAIN_AXES, describe_scaling
from docs.make.findings.section import Picture, Section
from docs.make.findings.sides import OUTAGE_SEEDS, PARAMS, PARITY, SEEDS, TUNING_SEED
from docs.make.findings.store import RESULTS

DOCS = Path(__file__).parents[2]
CURVES = DOCS.parent / "data" / "method-curves.csv"
LINE = 120
NO_BREAK = "\N{NO-BREAK SPACE}"
SECTIONS: Mapping[Callable[[Results, Picture], Section], str] = {
    main_study.equal_tokens: "main",
    main_study.failures: "main",
    other_models.second_size: "second-size",
    other_models.experts: "experts",
    other_models.images: "images",
    ablations.rules: "rules",
    ablations.codecs: "codecs",
    ablations.codecs_under_failures: "no-feedback",
    ablations.grace: "papers-pace",
    inner_momentum.overwritten_steps: "inner-momentum",
    scavenged_learners.time_saved: "scavenging",
    staleness.held_back: "staleness",
    staleness.far_learners: "far-learners",
    folds.delay_correction: "folds",
    neighbours.methods: "methods",
}
"""Sections in their order, each with the study that it needs."""


def _opening(sections: list[Section]) -> Iterator[str]:
    yield "# Findings"
    yield f"""[The paper](https://arxiv.org/abs/2604.21428) makes its claims for models of 2B to 5B parameters. This
page tests them on a one-layer model of {PARAMS:,} parameters, trained on English text, unless a claim names another
model. Each verdict applies only to its model size and batch size, so it neither proves nor refutes the paper."""
    claims = [
        claim._replace(claim=f"[{claim.claim}](#{section.anchor})") for section in sections for claim in section.claims
    ]
    yield table(["claim", "the paper", "here", "verdict"], claims)
    yield f"""Unless a table says otherwise, losses are validation losses in nats per character or image, so lower is
better, and ± gives a 95 %
confidence interval over seeds. Differences are paired by seed, and are printed in bold if their interval excludes
0, or marked {TUNING_MARK} if they are nevertheless within the [error of tuning](#how-the-studies-are-run).
Two configurations are at **parity** if the whole interval lies within {percent(PARITY)} of the loss. A
claim that something costs nothing holds if the upper end of the interval is below that margin. The verdict
**differs** means that our result is not the one in the paper. The intervals are not corrected for multiple
comparisons, so about one in twenty misses its true value."""


def _method(results: Results) -> Iterator[str]:
    common = results.common
    model = " ".join(f"{key}={value}" for key, value in common.items() if key.startswith("model."))
    yield "## How the studies are run"
    yield """**To repeat a study**, on the small model or on your own, run it
[by name](../analyse/sweeps.md#the-papers-studies), as in `workbench sweep paper/failures`. With `--no-tune` it has the
hyperparameters and seeds of this page."""
    yield """[findings.json](findings.json) holds the numbers of each run, from CPUs of the x86-64 family. The tapes are
not in the repository. `make science` writes this page from that file, and first trains through `wb.sweep` whatever the
file lacks. `python -m docs.make.findings --check "staleness 1"` trains one stored run again with its tape, and compares
the digits, while `--retrain` replaces the stored runs of a study and keeps its hyperparameters. On another machine the
last digits of a loss can differ, and more of them behind a lossy codec.
To repeat a section from scratch and write its page beside a new results file, run
`python -m docs.make.findings main --results runs/again/findings.json`. With `--on ray` it trains on a
[Ray cluster](../analyse/sweeps.md#on-several-machines)."""
    waiting = [name for name, sides in STUDIES.items() if not results.has(sides)]
    if async_toy.Curves(results.path).missing:
        waiting.append(async_toy.NAME)
    if scaling.ScalingResults(results.path, results.on).missing:
        waiting.append(scaling.NAME)
    if many_learners.ManyLearnersResults(results.path, results.on).missing:
        waiting.append(many_learners.NAME)
    if waiting:
        yield f"These studies are designed, and not trained to the end: {', '.join(f'`{name}`' for name in waiting)}."
    if outdated := [f"`{name}`" for name, sides in STUDIES.items() if any(map(results.changed, sides))]:
        yield f"Outdated runs of these studies stay in the file, and are left out here: {', '.join(outdated)}."
    yield f"""- **Training.** Gradients are real, and time is virtual. Decoupled DiLoCo is
  [`decoupled_paper`](../reference/methods.md) with H = {common["sync_interval"]} and P = {common["fragments"]},
  which are not tuned. AdamW warms up for a tenth of the steps, and decays by a cosine to a tenth of its peak. The
  model is `{model}`.
- **Corpus.** The GNU Collaborative International Dictionary of English, from Debian's package `dict-gcide`, in 32
  symbols. No run sees a token of the validation set, and each is evaluated on
  {common["eval_batches"] * common["eval_batch"] * common["model.seq_len"]:,} tokens of it.
- **Tuning.** Each configuration's learning rates were tuned on two seeds of their own, unless its section says
  otherwise. That search moved to the best neighbour on a grid, whose values are a factor of 2 apart, or 1.41 for the
  outer learning rate. [`tune=True`](../reference/comparisons.md#tuning) searches more finely, and chooses other values.
  The studies of equal tokens, merge rules, codecs, staleness and far learners used seed {TUNING_SEED} alone, where a
  move had to gain 0.002 in place of 0.1 %. The outer momentum was tuned too against data
  parallel on the small text model, and for merge rules and held-back work; other variants inherit it.
- **The error of tuning** is estimated [from the trials](../analyse/sweeps.md#a-fair-comparison) for two maps, the
  trends, the inner optimisers, the bytes, the failures at equal time and the neighbouring methods. The other studies
  kept no trials, and get the trends' median, {typical_tuning_error():.3f} for each tuned key.
- **Seeds.** Unless a section says otherwise, verdicts use seeds {SEEDS[0]} to {SEEDS[-1]},
  and the comparison at equal time under chip failures uses
  seeds up to {OUTAGE_SEEDS[-1]}. None of these seeds was used for tuning, and the margin of parity was fixed before
  they ran. The trends and the bytes have seeds 3001 to 3008, and the inner optimisers 4001 to 4003. Their designs,
  and that of the comparison under failures, were committed before they ran.
- **The small model's batch size was selected.** We searched for a small model and a batch size with which the
  paper's main result appears. It may not appear at another batch size."""


def _tuned_values(results: Results) -> Iterator[str]:
    if not results.has(STUDIES["main"]):
        return
    cell = partial(tuned_values, results)
    rows = [[f"{steps:,} steps", *map(cell, gap_sides(steps))] for steps in LENGTHS]
    rows.append([f"failures, the tokens of {STEPS} steps", "", "", cell(UNTIL_ALL_TOKENS)])
    yield "With the large batch, the main study has this inner learning rate, outer learning rate and outer momentum:"
    yield table(["", "data parallel", *(f"M = {learners}" for learners in GAP_LEARNERS)], rows)


def _wrapped(paragraph: str) -> str:
    """Return a paragraph of prose or a list in lines of equal length; a heading, table or picture as it is."""
    if paragraph.startswith(("#", "|", "!")):
        return paragraph
    options: dict[str, Any] = {"width": LINE, "break_long_words": False, "break_on_hyphens": False}
    indent = "  " if paragraph.startswith("- ") else ""
    items = (" ".join(item.split()) for item in re.split(r"\n(?=- )", paragraph))
    unbroken = (re.sub(r" (?=[%±])|(?<=±) ", NO_BREAK, item) for item in items)
    lines = (textwrap.fill(item, subsequent_indent=indent, **options) for item in unbroken)
    return "\n".join(lines).replace(NO_BREAK, " ")


def write_page(results: Results, page: Path, pictures: Path) -> None:
    """Write the page, and its figures into a folder beside the page's."""

    def picture(name: str, svg: str, alt: str) -> str:
        pictures.mkdir(parents=True, exist_ok=True)
        (pictures / f"{name}.svg").write_text(svg, encoding="utf-8")
        return f"![{alt}]({'' if pictures == page.parent else f'../{pictures.name}/'}{name}.svg)"

    sections = [section(results, picture) for section, study in SECTIONS.items() if results.has(STUDIES[study])]
    sweeps = scaling.ScalingResults(results.path, results.on)
    if bytes_section.AXIS not in sweeps.missing:
        sections.insert(0, bytes_section.describe_bytes(sweeps.read(bytes_section.AXIS), picture))
    optimizers = many_learners.ManyLearnersResults(results.path, results.on)
    if not optimizers.missing:
        sections.insert(0, compare_optimizers(optimizers, picture))
    if set(sweeps.missing).isdisjoint(MAIN_AXES):
        sections.insert(0, describe_scaling(sweeps, picture, links_optimizers=not optimizers.missing))
    if results.path == RESULTS:  # a study that is repeated elsewhere has not trained the maps
        sections.insert(0, rules_of_thumb())
    curves = async_toy.Curves(results.path)
    if not curves.missing:
        sections.append(compare_with_published(curves))
    body = [text for section in sections for text in (f"## {section.title}", *section.paragraphs)]
    paragraphs = [*_opening(sections), *body, *_method(results), *_tuned_values(results)]
    page.write_text("\n\n".join(map(_wrapped, paragraphs)) + "\n", encoding="utf-8")


def publish(results: Results) -> None:
    """Write the manual's page, its figures, and the curves of the methods notebook."""
    write_page(results, DOCS / "results" / "findings.md", DOCS / "pictures")
    if results.has(STUDIES["methods"]):
        neighbours.curves_of(results).to_csv(CURVES, index=False)
