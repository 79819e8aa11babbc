"""A shared file and the scenes as a colleague opens them: from disk, with the network off."""

import shutil

import pytest

import workbench as wb
from tests.dashboard.pixels import coloured_width
from tests.dashboard.tabs import DRAWN_FROM, Tab
from tests.engine.real_runs import until
from workbench.dashboard.folders import DEMO
from workbench.tape.notes import write_note
from workbench.views.sharing.scenes import read_scenes, scenes_file

NAME = "<img src=x onerror=alert(1)> & $x$"
NOTE = '</script></p><script>document.title = "ran"</script><!-- "quoted"'


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    run = shutil.copytree(DEMO, tmp_path_factory.mktemp("private") / NAME)
    write_note(run, NOTE)
    return wb.open_tape(run).wb.share(run.parent / "demo.html")


def opened(browser, path, **options):
    tab = Tab(browser, offline=True, **options)
    tab.page.goto(path.as_uri())
    tab.page.locator(".tl[data-merge]").wait_for()
    return tab


def close(tab, path):
    tab.page.context.close()
    assert tab.errors == []
    assert {url for url in tab.asked if not url.startswith("data:")} == {path.as_uri()}


def test_dragging_and_the_arrow_keys_move_the_cursor_and_why(browser, shared, pictures):
    tape = wb.open_tape(DEMO)
    tab = opened(browser, shared)
    page = tab.page
    timeline = tab.page.locator(".tl")
    (kill,) = (band for band in wb.views.sources.read_fault_bands(tape) if band.kind == "kill")
    middle_s = (kill.start_s + kill.end_s) / 2
    _, end_s = wb.views.sources.find_span_s(tape)
    box = page.locator(".tl-overview").bounding_box()
    page.mouse.move(box["x"] + 2, box["y"] + 10)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"] * middle_s / end_s, box["y"] + 10, steps=5)
    page.mouse.up()
    slider = page.get_by_role("slider", name="cursor")
    until(lambda: abs(float(slider.get_attribute("aria-valuenow")) - middle_s) < 0.1, "the cursor is in the kill")
    merge = int(timeline.get_attribute("data-merge"))
    page.evaluate("document.activeElement.blur()")
    for key, expected in (("ArrowRight", merge + 1), ("ArrowRight", merge + 2), ("ArrowLeft", merge + 1)):
        page.keyboard.press(key)
        page.locator(f'.tl[data-merge="{expected}"]').wait_for()
        (missed,) = tape.wb.why(expected).missed
        assert missed.cause and missed.cause in page.locator(".why p").inner_text()
    for figure in (page.locator(".tl-tracks"), *page.locator("figure svg").all()):
        assert coloured_width(figure.screenshot()) > DRAWN_FROM
    tab.picture(pictures, "shared")
    close(tab, shared)


def test_the_file_is_small_and_users_markup_stays_text(browser, shared):
    tab = opened(browser, shared, color_scheme="dark")
    page = tab.page
    assert page.title() == page.locator("h1").inner_text() == NAME
    assert page.locator(".note").inner_text() == NOTE and page.locator("img").count() == 0
    assert page.locator("html").get_attribute("data-theme") == "dark"
    loss = wb.open_tape(DEMO).wb.summary()["val_loss_last"]
    assert page.locator('[data-figure="validation loss"] .value').inner_text() == f"{loss:.3f}"
    assert shared.stat().st_size < 5_000_000 and shared.parent.name not in shared.read_text(encoding="utf-8")
    close(tab, shared)


def test_each_scene_has_its_sentence_its_part_of_the_run_and_its_what_if(browser, tmp_path):
    path = tmp_path / "scenes.html"
    path.write_text(scenes_file(), encoding="utf-8")
    tab = opened(browser, path, reduced_motion="reduce")
    page = tab.page
    for scene in read_scenes():
        page.get_by_role("tab", name=scene["name"]).click()
        page.locator('.tl[data-view="{:.3f} {:.3f}"]'.format(*scene["data"]["window"])).wait_for()
        assert page.locator(".scene:visible").all_inner_texts() == [scene["sentence"]]
        assert page.locator(".tl-verdict").all_inner_texts() == [line["verdict"] for line in scene["what_ifs"]]
        sentences = [effect["sentence"] for effect in scene["data"]["effects"]]
        assert page.locator(".tl-finding:visible").all_inner_texts() == sentences
        cursor_s = float(page.get_by_role("slider", name="cursor").get_attribute("aria-valuenow"))
        assert cursor_s == pytest.approx(scene["cursor_s"]), "nothing moves for a reader who asks for that"
    close(tab, path)
