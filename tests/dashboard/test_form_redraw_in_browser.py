"""A form that is redrawn while it is being used, in a real browser."""

from collections.abc import Iterator
from typing import Any

import pytest

from workbench.dashboard.components.widgets import script


@pytest.fixture
def form_page(browser: Any) -> Iterator[Any]:
    """A page with a form and no server: ``heard.fields()`` redraws the form, and ``sent`` holds its messages."""
    page = browser.new_page()
    made = """
        const heard = {}, sent = [], fields = [{ key: "to" }];
        const model = {
          fields, values: { to: "" }, problems: {}, notes: {}, action: "compute", more: "",
          on: (name, call) => { heard[name] = call; }, send_msg: data => sent.push(data),
        };
        render({ model, el: document.body });
        Object.assign(window, { heard, sent });
    """
    page.set_content(f'<body><script type="module">{script("make", "fields")}{made}</script></body>')
    yield page
    page.close()


def test_input_typed_during_a_redraw_of_the_form_is_sent(form_page: Any) -> None:
    form_page.get_by_role("textbox", name="to", exact=True).fill("many")  # a pause between keys would send a part
    form_page.evaluate("heard.fields()")
    form_page.wait_for_function("sent.length > 0")
    assert form_page.evaluate("sent") == [{"values": {"to": "many"}}]


def test_a_click_during_a_redraw_of_the_form_submits_it(form_page: Any) -> None:
    form_page.get_by_role("button", name="compute").hover()
    form_page.mouse.down()
    form_page.evaluate("heard.fields()")
    form_page.mouse.up()
    assert form_page.evaluate("sent") == [{"values": {"to": ""}, "go": True}]
