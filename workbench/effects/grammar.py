"""Forms of the words in an effect's sentences."""

from workbench.effects.codes import OUTDATED_MARK

_PAST_TENSE = {"cost": "cost", "gain": "gained", "lower": "lowered", "make": "made", "raise": "raised", "take": "took"}


def conjugate(verb: str, happened: bool) -> str:
    """Return "took" for a subject that the run had, and "would take" for one that it did not have."""
    if happened:
        return _PAST_TENSE[verb]
    return f"would {verb}"


def capitalize(name: str) -> str:
    """Return a name as it begins a sentence. Unlike `str.capitalize`, this keeps the capital of ``L1``."""
    return name[:1].upper() + name[1:]


def state_claim(claim: str, *, is_outdated: bool) -> str:
    """Return a claim as it is printed, and as ``finding.json`` stores it. Programs read ``is_outdated``, not the mark.

    >>> state_claim("The kill cost 0.01.", is_outdated=True), state_claim("The kill cost 0.01.", is_outdated=False)
    ('Outdated: The kill cost 0.01.', 'The kill cost 0.01.')
    """
    if is_outdated:
        return OUTDATED_MARK + claim
    return claim
