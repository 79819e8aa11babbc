"""Tabs of a page. Only the open one is in the document, so the others cost the browser nothing."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import panel as pn

from workbench.dashboard.components import style
from workbench.dashboard.components.select import Select
from workbench.dashboard.components.widgets import Component
from workbench.views.page_parts import tabs_html


class ScriptPreloader(Component):
    """Loads the scripts of components with the page, and shows nothing.

    Bokeh ignores changes to a layout until all views inside its parent are built, and the first component of a class
    waits for its script. Without this, a figure that arrives while its tab waits for a script would never be shown.

    components: one component of each class
    """

    components = pn.custom.Children()

    _esm = "export function render() {}"


def preload_scripts(contents: Iterable[Any]) -> ScriptPreloader:
    """Return the preloader for the components inside some Panel objects."""
    classes: set[type[Component]] = {Select}  # a grid of curves adds its selects once it is shown
    for content in contents:
        classes.update(map(type, content.select(Component)))
    components = [component_class() for component_class in sorted(classes, key=str)]
    return ScriptPreloader(components=components, visible=False)


class Tabs:
    """A row of tabs above the content of the open one.

    contents: Panel objects by the names of their tabs
    chosen: name of the open tab, "" for none
    on_change: called with the name of a tab after it was opened
    layout: the row and the content, for a page
    """

    def __init__(
        self, contents: Mapping[str, Any], chosen: str = "", on_change: Callable[[str], Any] = lambda name: None
    ) -> None:
        self.contents = dict(contents)
        self.on_change = on_change
        self.chosen = ""
        if chosen in self.contents:
            self.chosen = chosen
        self._row = style.pane("")
        self._body = pn.Column(sizing_mode="stretch_width", margin=(style.SPACE, 0, 0, 0))
        preloader = preload_scripts(self.contents.values())
        self.layout = pn.Column(self._row, self._body, preloader, sizing_mode="stretch_width", margin=0, tags=["tabs"])
        self._show()

    def choose(self, name: str) -> None:
        """Open a tab; "" closes the open one, and an unknown name changes nothing."""
        if name != self.chosen and (name in self.contents or not name):
            self.chosen = name
            self._show()
            self.on_change(name)

    def on_message(self, message: Mapping[str, Any]) -> bool:
        """React to a message of the page's `Browser`; return whether it was a click on a tab."""
        if message.get("do") != "tab":
            return False
        self.choose(str(message.get("name")))
        return True

    def _show(self) -> None:
        self._row.object = tabs_html(self.contents, self.chosen)
        if self.chosen:
            self._body[:] = [self.contents[self.chosen]]
        else:
            self._body[:] = []
