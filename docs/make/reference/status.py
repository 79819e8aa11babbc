"""The page of the keys of a run's status, from the types that the supervisor and the syncer fill."""

from collections.abc import Iterator
from typing import get_args, get_origin, get_type_hints, is_typeddict

from docs.make.reference.declarations import fields
from docs.make.reference.markdown import MADE, inline, sentence, table
from workbench.supervisor.status import RunStatus


def status() -> Iterator[str]:
    yield f"""# Status keys

{MADE}

`run.status()` and `workbench control RUN status --json` return these keys. Those that come from the syncer are absent
until it has reported them. Times are in seconds, on the run's clock."""
    yield from _section("The run", "status", RunStatus)


def _section(title: str, path: str, keys: type) -> Iterator[str]:
    """Yield the table of a TypedDict, and then those of the TypedDicts within it."""
    hints = get_type_hints(keys)
    nested = {key: kind for key, hint in hints.items() for kind in (hint, *get_args(hint)) if is_typeddict(kind)}
    links = {key: f"[`{key}`](#{key.replace('_', '-')})" for key in nested}
    yield f"\n## {title}\n\n`{path}`: {sentence(keys)}"
    yield table(("key", "meaning"), ((links.get(key, f"`{key}`"), inline(text)) for key, text in fields(keys).items()))
    for key, kind in nested.items():
        index = "[i]" if get_origin(hints[key]) is list else ""
        yield from _section(key.replace("_", " ").capitalize(), f'{path}["{key}"]{index}', kind)
