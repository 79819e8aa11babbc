"""The search of a server's folders for runs and studies, which all lists of a page share."""

from asyncio import gather, wrap_future
from collections.abc import Awaitable, Callable

from workbench.dashboard.session import Session
from workbench.dashboard.study.finding import Study, find_studies

EVERY_MS = 5000
"""Interval between searches [ms]."""


class RunScan:
    """The runs of a server as one tab has last found them.

    names: of the runs, the newest first
    studies: of these runs; empty unless they were asked for by ``with_studies``
    listeners: awaited after each `refresh`
    """

    def __init__(self, session: Session, *, with_studies: bool = False) -> None:
        self._session = session
        self._with_studies = with_studies
        self.names, self.studies = self._search()
        self.listeners: list[Callable[[], Awaitable[None]]] = []

    def start(self) -> None:
        self._session.host.every(self.refresh, EVERY_MS)

    async def refresh(self) -> None:
        """Search again in a thread, and update the lists."""
        self.names, self.studies = await wrap_future(self._session.site.tape_pool.submit(self._search))
        await gather(*(listener() for listener in self.listeners))

    def _search(self) -> tuple[list[str], list[Study]]:
        site = self._session.site
        names = site.folders.names()
        if not self._with_studies:
            return names, []
        return names, find_studies(site, names)
