"""Work that entered a merge, and that the merge rule then left out. Only a rule that reports its weights tells.

The token ledger counts this work as merged, as the protocol does. See docs/analyse/metrics.md.
"""

import numpy as np

from workbench.analysis.metrics.ledger import ledger_of
from workbench.analysis.tables import Tables, TableSource, once, tables_of
from workbench.tape.causality.rollbacks import is_undone
from workbench.tape.slices.merged_work import find_left_out_rows, has_rule_weights
from workbench.utils.array_type import Array


@once
def _count_left_out_tokens(tables: Tables) -> Array | None:
    """Return the tokens that the rule left out, (learner,); None if no merge has reported weights.

    As in the ledger, a fragment counts by its share of the model, and a merge that was rolled back does not count.
    """
    if not has_rule_weights(tables.sliced):
        return None

    contributions = tables.sliced["contributions"]
    rows = find_left_out_rows(tables.sliced, np.arange(tables.sliced["merges"].count))
    rows = rows[~is_undone(contributions["fate_event"][rows], tables.rollbacks)]
    fragment_shares = np.array(tables.sizes) / sum(tables.sizes)
    tokens = contributions["c_tokens"][rows] * fragment_shares[contributions["fragment"][rows]]
    return np.bincount(contributions["learner"][rows], weights=tokens, minlength=ledger_of(tables).learners)


def left_out_share(source: TableSource) -> float | None:
    """Return the part of the merged share that the merge rule left out; None if the rule reports no weights.

    Like the merged share, it is a share of the processed tokens. It counts contributions whose reported weight is 0.

    Returns
    -------
    float or None
        The share, from 0 to ``merged_share()``. It is also None before the first step.
    """
    tables = tables_of(source)
    tokens = _count_left_out_tokens(tables)
    if tokens is None:
        return None
    processed = ledger_of(tables).totals()["tokens_processed"]
    return float(tokens.sum() / processed) if processed else None


def left_out_by_learner(tables: Tables) -> list[float | None]:
    """Return `left_out_share` of each learner's own tokens; None also for one that has made no step."""
    ledger = ledger_of(tables)
    tokens = _count_left_out_tokens(tables)
    shares: list[float | None] = []
    for learner in range(ledger.learners):
        processed = ledger.processed(learner)
        if tokens is None or not processed:
            shares.append(None)
        else:
            shares.append(float(tokens[learner] / processed))
    return shares
