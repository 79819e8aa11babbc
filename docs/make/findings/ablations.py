"""Sections on the paper's ablations: merge rules, codecs and the grace window."""

from collections.abc import Callable

from docs.make.findings.design import (
    CODECS,
    LEARNERS,
    RULE_LEARNERS,
    STEPS,
    STUDIES,
    WAITING,
    at_papers_pace,
    bf16_tuned_as,
    with_codecs,
    with_mixed_speeds,
    with_rule,
    without_feedback,
)
from docs.make.findings.estimates import gap, loss, mean_of, megabytes, percent, table, tuned_values
from docs.make.findings.results import Results
from docs.make.findings.section import DIFFERS, INCONCLUSIVE, Claim, Picture, Section, if_lower, if_no_cost
from docs.make.findings.sides import INNER, STEP_S, Side

PAPERS_COSTS = {"int4": 0.0009, "two_bit": 0.32, "one_bit": 0.83}
"""Rise of the validation loss against bf16, in the paper."""


def rules(results: Results, picture: Picture) -> Section:
    most = RULE_LEARNERS[-1]
    pairs = [*((learners, "mean") for learners in RULE_LEARNERS), (most, "rda_all")]
    gaps = {pair: gap(results, with_rule(pair[0], "rda"), with_rule(*pair)) for pair in pairs}

    def row(learners: int, rule: str) -> list[str]:
        rda = with_rule(learners, "rda")
        difference = gaps[learners, rule]
        tuned = "; ".join(tuned_values(results, side) for side in (rda, with_rule(learners, rule)))
        return [f"{learners}", f"{loss(results, rda)}", f"`{rule}`", f"{difference}", difference.verdict, tuned]

    head = ["M", "`rda`", "against", "difference", "`rda` is", "learning rates and momentum of each"]
    paragraphs = [
        f"""All runs make {STEPS} steps with the same global batch size. The rule `rda` uses radial-directional
averaging (RDA) for everything but the embedding, where it takes the mean, and `rda_all` uses RDA for the embedding
too. At equal learning rates RDA makes longer outer steps than the mean, so the learning rates and the momentum are
tuned separately for each rule and each number of learners M. The last column lists the inner learning rate, the
outer learning rate and the outer momentum.""",
        table(head, (row(*pair) for pair in pairs)),
    ]
    claims = (
        Claim(
            "RDA beats the mean with many learners",
            "text score 54.5 against 52.7 at M = 16",
            f"loss {gaps[most, 'mean']} at M = {most}",
            if_lower(gaps[most, "mean"]),
        ),
        Claim(
            "The embedding is better off with the mean",
            "text score 54.5 against 52.7 at M = 16, but 54.4 against 55.1 at M = 8",
            f"loss with the mean {gaps[most, 'rda_all']} at M = {most}",
            if_lower(gaps[most, "rda_all"]),
        ),
    )
    return Section("Is radial-directional averaging better than the mean?", paragraphs, claims)


def _at_equal_learning_rates(results: Results) -> str:
    """Return a paragraph that compares two bits and one bit with `bf16` at their own learning rates."""
    alike = {up: gap(results, with_codecs(up, down), bf16_tuned_as(up, down)) for up, down in CODECS[3:]}
    differences = ", and ".join(f"`{up}` by {difference}" for up, difference in alike.items())
    return f"""The last two codecs have error feedback. A lucky choice of hyperparameters can hide the cost of a codec,
so we also trained the `bf16` baseline with the learning rates that were tuned for them. Their losses differ from that
baseline as follows: {differences}."""


def codecs(results: Results, picture: Picture) -> Section:
    reference = with_codecs(*CODECS[0])
    trained = [pair for pair in CODECS if results.of(with_codecs(*pair))]
    gaps = {pair: gap(results, with_codecs(*pair), reference) for pair in trained[1:]}

    def row(up: str, down: str) -> list[str]:
        sent = megabytes(results, with_codecs(up, down))
        share = sum(sent) / sum(megabytes(results, reference))
        cells = [f"`{up}`", f"`{down}`", *(f"{amount:.1f}" for amount in sent), f"{share:.2f}"]
        cells.append(tuned_values(results, with_codecs(up, down)))
        if (up, down) not in gaps:
            return [*cells, f"{loss(results, reference)}", ""]
        return [*cells, f"{gaps[up, down]}", percent(gaps[up, down].largest_cost, 1)]

    head = ["`codec`", "`update_codec`", "MB up", "MB down", "relative traffic", "learning rates, momentum"]
    head += ["loss, or difference", "cost at most"]
    paragraphs = [
        f"""In these runs {LEARNERS} learners make {STEPS} steps without failures.
`codec` compresses the contributions that learners send up to the syncer, and `update_codec` compresses
the updates that it sends down. The byte counts exclude the initial weights. *Cost at most* is the upper end of the
interval, as a share of the loss.""",
        table(head, (row(*pair) for pair in trained)),
    ]
    if results.has(STUDIES["few-bits"]):
        paragraphs.append(_at_equal_learning_rates(results))
    return Section("How few bits does a contribution need?", paragraphs)


def codecs_under_failures(results: Results, picture: Picture) -> Section:
    reference = without_feedback("bf16")
    gaps = {codec: gap(results, without_feedback(codec), reference) for codec in PAPERS_COSTS}
    rows = (
        [f"`{codec}`", f"{cost}", percent(cost.largest_cost, 2), f"{100 * PAPERS_COSTS[codec]:g} %"]
        for codec, cost in gaps.items()
    )
    paragraphs = [
        f"""As in the paper's experiment, these runs have the failures of 1.2M chips. They process the tokens of {STEPS}
steps, and no codec has error feedback. All keep the hyperparameters of `bf16` without failures, so tuning cannot make
up for a codec. With `bf16` the loss is {loss(results, reference)}.""",
        table(["`codec`", "difference from `bf16`", "cost at most", "cost in the paper"], rows),
        """Our [codecs](../reference/parts.md) scale each block of values separately, and the paper's may quantise in
another way. To repeat the study, run
`workbench sweep paper/codecs --no-tune --set "cluster=paper codec.feedback=false lr=0.02"`.""",
    ]
    few_bits = {codec: cost for codec, cost in gaps.items() if codec != "int4"}
    is_milder = all(cost.largest_cost < PAPERS_COSTS[codec] for codec, cost in few_bits.items())
    costs = " and ".join(f"+{percent(cost.largest_cost, 1)}" for cost in few_bits.values())
    claims = (
        Claim("int4 costs nothing under failures", "loss +0.09 %", f"loss {gaps['int4']}", if_no_cost(gaps["int4"])),
        Claim(
            "Two bits and one bit ruin training",
            "loss +32 % and +83 %",
            f"at most {costs}, under failures and without error feedback",
            f"{DIFFERS}, with our codecs" if is_milder else INCONCLUSIVE,
        ),
    )
    return Section("Do few bits suffice under failures?", paragraphs, claims)


def _grace_table(results: Results, side_of: Callable[[str], Side]) -> str:
    adaptive = side_of(next(iter(WAITING)))

    def row(name: str) -> list[str]:
        side = side_of(name)
        return [
            name,
            f"{mean_of(results, side, 'time_s') / STEP_S:.0f}",
            f"{mean_of(results, side, 'merges'):,.0f}",
            f"{mean_of(results, side, 'learners_per_merge'):.1f}",
            tuned_values(results, side),
            f"{loss(results, side)}",
            "" if side == adaptive else f"{gap(results, adaptive, side)}",
        ]

    head = ["", "time [fast steps]", "merges", "learners in a merge", "learning rates, momentum", "loss"]
    return table([*head, "the first row differs by"], map(row, WAITING))


def grace(results: Results, picture: Picture) -> Section:
    adaptive, no_grace, all_learners = map(at_papers_pace, WAITING)
    against_none, against_all = (gap(results, adaptive, side) for side in (no_grace, all_learners))
    more_merges = mean_of(results, no_grace, "merges") / mean_of(results, adaptive, "merges")
    rate_factor = (results.best(no_grace) or {})[INNER] / (results.best(adaptive) or {})[INNER]
    time_saved = 1 - mean_of(results, adaptive, "time_s") / mean_of(results, all_learners, "time_s")
    paragraphs = [
        f"""Here {LEARNERS // 2} of the {LEARNERS} learners are 18 % slower than the others, and step times vary by
10 %. Every run processes the tokens of {STEPS} steps, with as many fragments as steps in a sync interval. K is the
quorum, so with K = M the fast learners wait for the slow ones. With K = 1 the runs have
[the paper's pace](../design/protocol.md#pace-by-any-step), at which any learner's step makes a round ready.""",
        _grace_table(results, at_papers_pace),
        f"""Without a grace window the syncer merges {more_merges:.1f} times as often, one learner at a time. That is
the mechanism that the paper describes, but here tuning makes up for it: the search moves to an inner learning rate
that is {rate_factor:g} times that of adaptive grace, and to a lower outer learning rate. What the grace window saves in
this study is therefore merges, not loss. The links here have no limit, so further merges cost no time.""",
        f"""At the workbench's default pace, the syncer merges at most once in a step. Without a grace window it then
merges about as often as with one, but each merge includes only the first learner that is ready. These runs have
{results.common["fragments"]} fragments:""",
        _grace_table(results, with_mixed_speeds),
    ]
    claims = (
        Claim(
            "With mixed speeds, adaptive grace beats none",
            "text score 55.3 against 51.4",
            f"loss {against_none} with both tuned; without grace there are {more_merges:.1f} times as many merges",
            if_lower(against_none),
        ),
        Claim(
            "Adaptive grace is as good as waiting for all",
            "text score 55.3 against 54.4",
            f"loss {against_all} at equal tokens, in {percent(time_saved)} less time",
            if_no_cost(against_all),
        ),
    )
    return Section("What if half of the learners are slower?", paragraphs, claims)
