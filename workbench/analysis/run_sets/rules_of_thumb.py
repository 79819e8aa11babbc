"""The rule of thumb that each stored map or trend supports, for its page and for the findings of the manual."""

from typing import NamedTuple


class RuleOfThumb(NamedTuple):
    """The answer to a map's question, as plain text in which backticks enclose the names of settings.

    advice: what to do, in a line
    evidence: what the map shows
    limits: where the advice may not hold
    """

    advice: str
    evidence: str
    limits: str


_SCOPE = "The runs have 192 steps of a tiny model, on 250 kB of English from an early version of the manual."
_TREND_SCOPE = "The models have one layer, and nothing fails. The intervals do not include the error of tuning."

RULES_OF_THUMB = {
    "grace": RuleOfThumb(
        advice="If the quorum leaves most learners out, use a window that covers a step of the slowest.",
        evidence="At a quorum of 1, the window of five steps lowers the loss by 0.04 to 0.08, with one straggler or "
        "three. At a quorum of 3, it changes the loss by at most 0.011. All runs take the same time, and a window "
        "closes as soon as all learners have come.",
        limits=f"{_SCOPE} The links have a delay of only 1 ms. Learners that are 4 times slower have most of their "
        "tokens merged even without a window, so the merged share does not explain that column.",
    ),
    "merge": RuleOfThumb(
        advice="Keep RDA, and turn on `guard_cosine` if a learner may send the wrong direction.",
        evidence="One of four learners scales every outer gradient, by too little for `guard_norm`. Against a wrong "
        "direction the guard beats the median, and elsewhere it changes nothing. The mean is last under both kinds of "
        "corruption.",
        limits=f"{_SCOPE} The corruption never pauses, and all learners draw from the same data. The guard needs a "
        "quorum that the others can make, here 3. RDA withstands a wrong length at a third of its outer learning rate, "
        "so this says nothing about corruption that comes unannounced.",
    ),
    "staleness": RuleOfThumb(
        advice="Merge slightly late work, and drop older work: here, once staleness × sync interval exceeds 16.",
        evidence="That product is the delay in steps, so the turn runs along a diagonal of the map. Merging wins up to "
        "a delay of 8 steps, is inconclusive at 16, and loses from 32 on.",
        limits=f"{_SCOPE} Three of four learners are late, with one fragment and no outer momentum. Work that is still "
        "held back at the end is lost, so expect the turn later in a longer run. `max_staleness` counts versions, so "
        "from a sync interval of 32 on, its default merges what this rule would drop. The map does not test that case.",
    ),
    "learners": RuleOfThumb(
        advice="At a fixed global batch each doubling of learners costs loss, so use only as many as you need.",
        evidence="The gap to data parallel grows by 0.035 ± 0.004 nats per token for each doubling, from 0.5 % of "
        "the loss with 2 learners to 5.9 % with 16. Both methods were tuned at every point.",
        limits=f"{_TREND_SCOPE} The runs have 51,392 parameters and 1M tokens. With 2B parameters, the paper on "
        "Decoupled DiLoCo shows no clear direction.",
    ),
    "size": RuleOfThumb(
        advice="Expect a smaller gap to data parallel from a larger model that trains for longer.",
        evidence="With 8 learners and 20 tokens per parameter, the gap is 3.0 % of the loss at 12,768 parameters, "
        "3.9 % at 51,392, and 1.2 % at 206,208. So only the largest model narrows it.",
        limits=f"{_TREND_SCOPE} A larger model also makes more steps and merges here. At equal tokens the gap shrinks "
        "half as fast, from 3.7 % to 2.5 %.",
    ),
}
"""By the name of the study. Read a rule against its study whenever that is trained again."""
