"""The page of the revisions that a stored run keeps, from the flags that the machines and the trainer read."""

from collections.abc import Iterator
from itertools import count

from docs.make.reference.declarations import flags
from docs.make.reference.markdown import MADE, inline, table
from workbench.models.numerics import NumericsFlags
from workbench.protocol.rules import NEWEST, RuleFlags


def rule_revisions() -> Iterator[str]:
    yield f"""# Rule revisions

{MADE}

## The protocol

A run records the revision of [the protocol](../design/protocol.md) with which it began, and keeps it in replay and
resume. Under newer rules its state machines would make decisions that differ from those on its tape. A new run has
revision {NEWEST}."""
    yield _table(RuleFlags)
    yield "\n## The inner step\n\nThe setting `model.numerics` keeps the arithmetic of a stored run in the same way."
    yield _table(NumericsFlags)


def _table(cls: type) -> str:
    meanings = flags(cls)
    since = {flag: next(revision for revision in count() if getattr(cls(revision), flag)) for flag in vars(cls(0))}
    rows = ((str(since[flag]), f"`{flag}`", inline(meanings[flag])) for flag in sorted(since, key=since.__getitem__))
    return table(("from revision", "flag", "rule"), rows)
