"""The page of the caveats."""

from collections.abc import Iterator

from docs.make.reference.markdown import MADE, code_list
from workbench.reporting.caveat import NOT_COMPARABLE, OF_COMPARISONS, OF_EFFECTS, OF_WHAT_IFS


def caveats() -> Iterator[str]:
    """Codes of caveats with their meanings."""
    yield f"""# Caveats

{MADE}

A verdict, a comparison, a what-if and an effect each have `caveats`. A caveat has a `text`, whose wording may change,
and a `code` for programs."""
    sections = (
        ("Not comparable", "With one of these, an answer has no winner and no difference.", NOT_COMPARABLE),
        ("Comparisons", "These concern the two sides of any answer. The gravest come first.", OF_COMPARISONS),
        ("What-ifs", "A what-if or an effect also says what it could not take from the tape.", OF_WHAT_IFS),
        ("Effects", "These concern the pairs of an [effect](../analyse/effects.md).", OF_EFFECTS),
    )
    for title, introduction, meanings in sections:
        yield f"\n## {title}\n\n{introduction}"
        yield code_list(meanings)
