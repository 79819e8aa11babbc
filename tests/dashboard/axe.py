"""Accessibility findings of axe-core in a page: the rule's name and the element."""

from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.dashboard.tabs import WIDTHS, Tab, until_equal

EXCLUDED: dict[str, tuple[str, str]] = {
    "aria-required-children": (".pnx-tabulator", "Tabulator puts its scroll box and its pager inside its role=grid"),
}
"""By rule: a selector, and why what stands there cannot be otherwise."""
CONTRAST: dict[str, Any] = {"runOnly": ["color-contrast", "scrollable-region-focusable"]}
GRAVE = ("serious", "critical")


def findings(page: Any, part: str | None = None, **options: Any) -> list[str]:
    """Return the serious and critical findings, one line for each element, open shadow roots included; of a ``part`` if
    a selector is given.
    """
    sync = pytest.importorskip("axe_playwright_python.sync_playwright", reason="axe is missing: type make setup")
    results = sync.Axe().run(page, context=part, options={"resultTypes": ["violations"], **options})
    return [
        f"{violation['impact']} {violation['id']}: {_place(node)} {' '.join(node['html'].split())[:160]}"
        for violation in results.response["violations"]
        if violation["impact"] in GRAVE
        for node in violation["nodes"]
        if not _is_excluded(violation["id"], _place(node))
    ]


def assert_accessible(tab: Tab, name: str, pictures: Path | None) -> None:
    """Nothing serious, in a narrow window and a dark theme too, of which only the contrast is another."""
    page = tab.page
    for theme, width, options in (("dark", WIDTHS[-1], CONTRAST), ("light", WIDTHS[0], {})):
        page.keyboard.press("t")
        page.wait_for_function("theme => document.documentElement.dataset.theme === theme", arg=theme)
        page.set_viewport_size({"width": width, "height": 900})
        page.wait_for_timeout(300)  # colours fade
        until_equal(partial(findings, page, **options), [], (name, theme, width))
        if pictures is not None:
            page.screenshot(path=pictures / f"{name}-{theme}-{width}.png", full_page=True)


def _place(node: dict[str, Any]) -> str:
    """Selectors from the page inwards, through shadow roots."""
    parts = [target if isinstance(target, list) else [target] for target in node["target"]]
    return " >>> ".join(selector for part in parts for selector in part)


def _is_excluded(rule: str, place: str) -> bool:
    return rule in EXCLUDED and EXCLUDED[rule][0] in place
