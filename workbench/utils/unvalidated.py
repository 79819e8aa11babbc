"""``Unvalidated[SomeTypedDict]``: that TypedDict for mypy, and ``dict[str, Any]`` for msgspec.

When msgspec decodes a TypedDict, it drops unknown keys and converts values. A field that is stored or sent must come
back as it was written, also by another release.
"""

from typing import TYPE_CHECKING, Annotated, Any

if TYPE_CHECKING:
    type Unvalidated[Keys] = Annotated[Keys, "unvalidated"]
else:

    class Unvalidated:
        """Annotation of a struct's field that is decoded as a plain dict."""

        def __class_getitem__(cls, keys):
            return dict[str, Any]
