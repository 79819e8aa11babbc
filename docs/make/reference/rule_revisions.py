"""The page of the revisions of the inner step, from the flags that the trainer reads."""

from collections.abc import Iterator
from itertools import count

from docs.make.reference.declarations import flags
from docs.make.reference.markdown import MADE, inline, table
from workbench.models.numerics import NumericsFlags
from workbench.protocol.rules import NEWEST


def rule_revisions() -> Iterator[str]:
    yield f"""# Rule revisions

{MADE}

[The protocol](../design/protocol.md) has one set of rules, which is revision {NEWEST}. A tape records the revision that
made it. [Compatibility](compatibility.md#runs-of-earlier-rules) says what holds for a run of an earlier one.

Unlike revision 34, which 0.29.0 has, it [waits for the learners](../design/protocol.md#after-an-outage) after any
outage of the syncer, and not only after that of a shard. An early checkpoint no longer shifts `checkpoint_every`.

Unlike revision 33, which 0.28.0 has, both know shards and several fragments in a step. They also differ in these rules:

- A learner does not count as stalled in its first step of a new size, or while it works on a fragment.
- A learner with a `lead` waits for the UPDATEs that a restarted syncer had not yet sent.
- After a guard has refused a contribution, `guard_norm` judges the rest of the round again.
- With `peer_listen`, learners of gossip make their own rows, and virtual time takes the routes of a direct exchange.
- A sketch of grads takes time on a star's links.

## The inner step

The setting `model.numerics` keeps the arithmetic of a stored run, in replay and resume."""
    yield _table(NumericsFlags)


def _table(cls: type) -> str:
    meanings = flags(cls)
    since = {flag: next(revision for revision in count() if getattr(cls(revision), flag)) for flag in vars(cls(0))}
    rows = ((str(since[flag]), f"`{flag}`", inline(meanings[flag])) for flag in sorted(since, key=since.__getitem__))
    return table(("from revision", "flag", "rule"), rows)
