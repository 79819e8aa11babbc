"""Section on the fold: keeping the steps of an exchange, against overwriting them."""

from docs.make.findings.design import FOLD_BATCH, FOLD_LEARNERS, FOLDS, ROUND_STEPS, STEPS, folding
from docs.make.findings.estimates import Gap, gap, loss, table, tuned_values
from docs.make.findings.results import Results
from docs.make.findings.section import Picture, Section
from docs.make.findings.sides import PARAMS


def against_overwriting(results: Results, round_steps: float, is_larger: bool) -> Gap:
    overwriting, keeping = (folding(fold, round_steps, is_larger) for fold in FOLDS)
    return gap(results, keeping, overwriting)


def delay_correction(results: Results, picture: Picture) -> Section:
    def row(round_steps: float, is_larger: bool) -> list[str]:
        sides = [folding(fold, round_steps, is_larger) for fold in FOLDS]
        difference = against_overwriting(results, round_steps, is_larger)
        return [
            f"{results.of(sides[0])[0].get('params', PARAMS):,}",
            f"{round_steps}",
            f"{loss(results, sides[0])}",
            f"{difference}",
            difference.verdict,
            "; ".join(tuned_values(results, side) for side in sides),
        ]

    head = ["parameters", "round [steps]", "loss with `overwrite`", "difference with `delay_corrected`", "it is"]
    rows = (row(round_steps, is_larger) for is_larger in (False, True) for round_steps in ROUND_STEPS)
    paragraphs = [
        f"""The default fold overwrites the steps that a learner makes while its contribution is being merged, and
`fold=delay_corrected` keeps them. Here {FOLD_LEARNERS} learners run the default method on the tokens of {STEPS} steps
of {FOLD_BATCH:,} tokens, with step times that vary by 10 %. The small model has H = 12 and P = 4, and the larger one
H = P = 24. A round is the time from a PULL to its UPDATE.""",
        table([*head, "learning rates and momentum of each"], rows),
        """Keeping the steps is better in no row, and slightly worse for the larger model with long rounds.
Overwriting therefore stays the default, and no report advises the other fold for long rounds.
Reports advise it only for
[far learners](validation.md#the-advice-on-lost-work), which lose most of their steps while the others lose few. These
runs are short: the larger model sees about one token per parameter, and the outer momentum was not tuned.""",
    ]
    return Section("Does a delay-corrected fold beat overwriting?", paragraphs)
