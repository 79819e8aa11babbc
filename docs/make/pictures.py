"""Pictures for the README and the manual: ``make pictures`` writes ``docs/pictures``, in about ten minutes.

The live page shows a run of real processes that is started here, and loses a learner. The replay and the what-if
show the demo tape, and so does the animation of the scenes.
The curve of goodput is a simulation: ``python -m docs.make.pictures goodput`` needs no browser.
"""

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path
from typing import Any

from PIL import Image
from playwright.sync_api import sync_playwright

import workbench as wb
from workbench.tape.notes import write_note
from workbench.views.animation import write_gif
from workbench.views.sharing.scenes import read_scenes, scenes_file
from workbench.views.simulation_card import goodput_svg

FOLDER = Path(__file__).parents[1] / "pictures"
DEMO = Path(__file__).parents[2] / "data" / "demo-tape"
WIDTH = 1440
HEIGHT = 900
BROWSERS = ("chromium", "chromium-browser", "google-chrome")
WAIT_MS = 180_000
TRAINING_MS = 900_000
ANIMATION_WIDTH = 960
"""Width of the animation of the scenes [pixels]."""
FRAMES_PER_SCENE = 14
FRAME_S = 0.3
"""Time for which a frame is shown [s]."""
ANIMATION_CSS = """.tl :is(.tl-hint, .tl-bar, .tl-legend, .tl-shares, .tl-group) { display: none; }
.scenes main { padding: 4px 12px 12px; }"""
"""Controls are of no use in a film, and what changes in every frame makes it large."""
SEEK = """cursor_s => new Promise(drawn => {
    document.querySelector("[data-timeline]").timeline.update({ cursor_s });
    requestAnimationFrame(drawn);
})"""
VIEW_MAX_S = 70
"""Longest part of the live run that its picture shows [s]."""
MERGES = 60
"""Merges before the kill, and during it."""


@contextmanager
def served(runs: Path) -> Iterator[str]:
    """Serve the pages of a folder of runs; yield the address that may act."""
    command = [sys.executable, "-m", "workbench", "serve", str(runs), "--json"]
    server = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    try:
        assert server.stdout is not None
        text = ""
        while not text.endswith("}\n"):
            text += server.stdout.readline()
        yield json.loads(text)["control"]
    finally:
        server.terminate()
        server.wait()


def save(page: Any, name: str, height: int = HEIGHT) -> None:
    """Save the visible part of a page as a PNG; a palette would give thin lines the colours of others."""
    picture = Image.open(BytesIO(page.screenshot(clip={"x": 0, "y": 0, "width": WIDTH, "height": height})))
    path = FOLDER / f"{name}.png"
    picture.convert("RGB").save(path, optimize=True)
    print(f"{path.relative_to(FOLDER.parents[1])}: {path.stat().st_size / 1000:.0f} kB", flush=True)


def live(page: Any, address: str, runs: Path) -> None:
    """Show what it cost to lose a learner for a while."""
    config = wb.preset("lab-4").set({"rounds": 6000, "inner.lr_schedule": "constant"})
    with wb.launch(config, out=runs / "lab") as run:
        write_note(run.path, "What does it cost to lose a learner?")
        run.wait(rounds=1)
        page.goto(f"{address}&page=live&run={runs.name}/lab&learner=2")
        run.wait(rounds=MERGES)
        page.get_by_role("button", name="kill L2:").click()
        killed_at = run.status()["merges"]
        run.wait(rounds=killed_at + 2 * MERGES // 3)
        down_s = float(page.locator(".tl-overview").get_attribute("aria-valuemax"))
        run.wait(rounds=killed_at + MERGES)
        page.get_by_role("button", name="revive L2:").click()
        page.locator('.cell[data-learner="2"][data-state="training"]').wait_for()
        page.get_by_role("button", name="What if not?").click()
        page.get_by_role("button", name="Lasting cost").wait_for(timeout=TRAINING_MS)
        zoom_to_the_kill(page, down_s)
        save(page, "live", 834)
        run.stop()


def zoom_to_the_kill(page: Any, cursor_s: float) -> None:
    """Put the cursor into the kill, and narrow the view, since the run has gone on while the answer was trained."""
    overview = page.locator(".tl-overview")
    share = cursor_s / float(overview.get_attribute("aria-valuemax"))
    overview.click(position={"x": share * overview.bounding_box()["width"], "y": 10})
    while view_width_s(page) > VIEW_MAX_S:
        page.get_by_role("button", name="zoom in").click()
    page.mouse.move(0, 0)
    page.wait_for_timeout(5_000)  # the server sends the details of the new view


def view_width_s(page: Any) -> float:
    page.wait_for_timeout(1_000)
    start_s, end_s = map(float, page.locator(".tl").get_attribute("data-view").split())
    return end_s - start_s


def study(page: Any, address: str, runs: Path) -> None:
    """Show the answer to the first question of the page "new experiment"."""
    page.goto(f"{address}&page=new")
    page.get_by_role("button", name="start 16 runs").click()
    page.get_by_role("button", name="Add 5 seeds").wait_for(timeout=TRAINING_MS)
    page.get_by_role("img", name="figure: Paired difference").wait_for()
    page.wait_for_timeout(20_000)  # the figures follow the text
    save(page, "study", 780)


def replay(page: Any, address: str, runs: Path) -> None:
    """Show the demo tape as it opens: during its kill."""
    page.goto(f"{address}&page=replay&run={DEMO.name}")
    page.locator(".tl-cost").first.wait_for()
    page.locator(".run-heading .state").wait_for()
    save(page, "replay", 810)


def what_if(page: Any, address: str, runs: Path) -> None:
    """Lay the demo tape beside the same run without its kill."""
    wb.what_if(DEMO, without=["kill"], out=runs / "without-the-kill")
    page.goto(f"{address}&page=compare&run={DEMO.name}&others={runs.name}/without-the-kill")
    page.get_by_text("The initial drop in loss").wait_for()
    page.wait_for_timeout(3_000)
    save(page, "what-if", 830)


def scenes(page: Any, address: str, runs: Path) -> None:
    """Film the five scenes as a GIF."""
    (runs / "scenes.html").write_text(scenes_file(), encoding="utf-8")
    page.set_viewport_size({"width": ANIMATION_WIDTH, "height": HEIGHT})
    page.emulate_media(reduced_motion="reduce")  # the cursor moves only when it is told to
    page.goto((runs / "scenes.html").as_uri())
    page.add_style_tag(content=ANIMATION_CSS)
    frames = []
    for scene in read_scenes():
        page.get_by_role("tab", name=scene["name"]).click()
        start_s, end_s = scene["data"]["window"]
        for number in range(1, FRAMES_PER_SCENE + 1):
            page.evaluate(SEEK, start_s + (end_s - start_s) * number / FRAMES_PER_SCENE)
            frames.append(Image.open(BytesIO(page.locator("main").screenshot())).convert("RGB"))
    width, height = frames[0].size
    middles = frames[FRAMES_PER_SCENE // 2 :: FRAMES_PER_SCENE]
    sample = Image.new("RGB", (width, height * len(middles)))
    for number, frame in enumerate(middles):
        sample.paste(frame, (0, number * height))
    path = FOLDER / "scenes.gif"
    write_gif((frame.crop((0, 0, width, height)) for frame in frames), sample, FRAME_S, path)
    print(f"{path.relative_to(FOLDER.parents[1])}: {path.stat().st_size / 1000:.0f} kB", flush=True)


def goodput() -> None:
    """Draw the goodput of 1.2 million chips over the number of learners."""
    methods = ["decoupled", "synchronous_diloco"]
    results = wb.simulate(chips=1_200_000, learners=[1, 2, 4, 8, 16, 32], method=methods, mtbi_years=1, seeds=3)
    path = FOLDER / "goodput.svg"
    path.write_text(goodput_svg(results), encoding="utf-8")
    print(f"{path.relative_to(FOLDER.parents[1])}: {path.stat().st_size / 1000:.0f} kB", flush=True)


def simulator(page: Any, address: str, runs: Path) -> None:
    """Show the exact answer for the published cluster."""
    page.goto(f"{address}&page=simulator")
    page.get_by_text("95 % interval").wait_for()
    page.wait_for_timeout(1_000)
    save(page, "simulator")


PICTURES: dict[str, Callable[[Any, str, Path], None]] = {
    "live": live,
    "study": study,
    "replay": replay,
    "what-if": what_if,
    "simulator": simulator,
    "scenes": scenes,
}


def main(names: list[str]) -> int:
    """Make the named pictures, all by default."""
    FOLDER.mkdir(exist_ok=True)
    if "goodput" in (names or ["goodput"]):
        goodput()
    names = [name for name in names or PICTURES if name != "goodput"]
    return shoot(names) if names else 0


def shoot(names: list[str]) -> int:
    """Take screenshots of pages; return 2 if there is no browser."""
    chromium = next(filter(None, map(shutil.which, BROWSERS)), None)
    if chromium is None:
        print("no Chromium on the PATH; on Debian type apt install chromium", file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright:
        runs = Path(folder) / "runs"
        runs.mkdir()
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox", "--disable-gpu"])
        with served(runs) as address:
            for name in names:
                page = browser.new_page(viewport={"width": WIDTH, "height": HEIGHT}, color_scheme="light")
                page.set_default_timeout(WAIT_MS)
                PICTURES[name](page, address, runs)
                page.close()
        browser.close()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
