from types import SimpleNamespace
from typing import Any

from workbench.dashboard.compare.page import left_out, named
from workbench.dashboard.urls import PageAddress


def test_runs_that_do_not_fit_are_named() -> None:
    def banners(count: int) -> list[Any]:
        names = [f"r/{at}" for at in range(count)]
        session: Any = SimpleNamespace(address=PageAddress("compare", names[0], others=tuple(names[1:])))
        return left_out(named(session))

    assert banners(26) == []
    (banner,) = banners(28)
    assert "Left out: r/26, r/27." in banner.object
