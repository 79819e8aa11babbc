"""A form that is redrawn or opened again while it is being used, in a real browser."""

from collections.abc import Iterator
from typing import Any

import pytest

from workbench.dashboard.components.fields import Fields
from workbench.dashboard.components.widgets import script


@pytest.fixture
def form_page(browser: Any) -> Iterator[Any]:
    """A page with a form and no server: ``set(name, value)`` changes the form, and ``sent`` holds its messages."""
    page = browser.new_page()
    made = """
        const heard = {}, sent = [], fields = [{ key: "to" }];
        const model = {
          fields, values: { to: "" }, problems: {}, notes: {}, action: "compute", more: "", draft: "form",
          on: (name, call) => { heard[name] = call; }, send_msg: data => sent.push(data),
        };
        render({ model, el: document.body });
        Object.assign(window, { heard, sent, set: (name, value) => { model[name] = value; heard[name](); } });
    """
    body = f'<body><script type="module">{script(*Fields.scripts)}{made}</script></body>'
    page.route("**/*", lambda route: route.fulfill(body=body, content_type="text/html"))
    page.goto("http://localhost/form")  # the route answers; a page without an address has no storage
    yield page
    page.close()


def test_input_typed_during_a_redraw_of_the_form_is_sent(form_page: Any) -> None:
    form_page.get_by_role("textbox", name="to", exact=True).fill("many")  # a pause between keys would send a part
    form_page.evaluate("heard.fields()")
    form_page.wait_for_function("sent.length > 0")
    assert form_page.evaluate("sent") == [{"values": {"to": "many"}, "changed": ["to"]}]


def test_a_click_during_a_redraw_of_the_form_submits_it(form_page: Any) -> None:
    form_page.get_by_role("button", name="compute").hover()
    form_page.mouse.down()
    form_page.evaluate("heard.fields()")
    form_page.mouse.up()
    assert form_page.evaluate("sent") == [{"values": {"to": ""}, "changed": [], "go": True}]


def test_a_field_whose_choice_is_no_longer_offered_takes_the_new_value(form_page: Any) -> None:
    form_page.evaluate("set('values', { of: 'L0' }); set('fields', [{ key: 'of', choices: ['L0', 'L1'] }])")
    field = form_page.get_by_label("of", exact=True)
    form_page.evaluate("set('fields', [{ key: 'of', choices: ['syncer'] }]); set('values', { of: 'syncer' })")
    assert field.input_value() == "syncer"
    form_page.evaluate("set('fields', [{ key: 'of', choices: ['L0', 'L1'] }]); set('values', { of: 'L1' })")
    assert field.input_value() == "L1"


def test_typed_text_outlives_late_values_and_a_reload_until_the_form_is_reset(form_page: Any) -> None:
    field = form_page.get_by_role("textbox", name="to", exact=True)
    field.fill("many")
    field.press("Enter")
    form_page.evaluate("set('values', { to: 'ma' }); set('context', { question: 'run' })")
    form_page.reload()
    assert field.input_value() == "many"
    assert form_page.evaluate("sent") == [
        {"values": {"to": "many"}, "changed": ["to"], "restored": {"question": "run"}}
    ]

    form_page.evaluate("set('again', 1); set('context', {})")
    form_page.reload()
    assert (field.input_value(), form_page.evaluate("sent")) == ("", [])
