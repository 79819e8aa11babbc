"""Write the reference pages: ``python -m docs.make.reference``, or only some, as with ``settings api``."""

import sys

from docs.make.reference import PAGES, keywords, made
from docs.make.reference.markdown import DOCS


def main() -> int:
    by_stem = {name.rpartition("/")[2]: name for name in PAGES}
    if unknown := sorted(set(sys.argv[1:]) - by_stem.keys()):
        print(f"there is no page {unknown[0]}; allowed: {', '.join(by_stem)}", file=sys.stderr)
        return 2
    for stem in sys.argv[1:] or by_stem:
        name = by_stem[stem]
        (DOCS / f"{name}.md").write_text(made(name), encoding="utf-8")
        print(f"docs/{name}.md")
    if not sys.argv[1:] or "settings" in sys.argv[1:]:
        keywords.MODULE.write_text(keywords.make_module(), encoding="utf-8")
        print(keywords.MODULE.relative_to(DOCS.parent))
    return 0


if __name__ == "__main__":
    sys.exit(main())
