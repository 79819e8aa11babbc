"""The banners between the heading of the live page and its timeline."""

from workbench.dashboard.components import style
from workbench.dashboard.live.run_state import RunBanner
from workbench.dashboard.live.watcher import RunWatcher
from workbench.views.markup import join


class LiveBanners:
    """Two panes, each hidden while it is empty.

    notices: what is wrong at present, and the next step
    warnings: those from the start of the run
    layout_notice: HTML on how the loading of a layout went; None if there is nothing to say
    """

    def __init__(self, watcher: RunWatcher) -> None:
        self._watcher = watcher
        self.notices = style.pane("", visible=False)
        self.warnings = style.pane("", visible=False)
        self.layout_notice: str | None = None

    def update(self, state: RunBanner, tape_problem: str | None) -> None:
        """Show the state of the run if it needs a banner, why journal or tape cannot be read, and the warnings."""
        notices: list[str] = []
        if self.layout_notice is not None:
            notices.append(self.layout_notice)
        if state.needs_banner:
            notices.append(style.banner_html(state.message or "", state.next_step or "", bad=state.bad))
        for problem in (self._watcher.journal.problem, tape_problem):
            if problem:
                notices.append(style.banner_html(problem, bad=True))
        self.notices.param.update(object=join(notices), visible=bool(notices))

        warnings = [style.banner_html(f"Warning: {warning}") for warning in self._watcher.warnings]
        self.warnings.param.update(object=join(warnings), visible=bool(warnings))
