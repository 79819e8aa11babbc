from typing import Any

import numpy as np
import pytest
from markupsafe import Markup

from workbench.views.markup import html, table_cell, table_row

VALUES = ["<i>'a' & \"b\"", "{} {0} {x}", "", Markup("<b>{}</b>"), -3, True, None, 0.1, np.float32(0.1), ["<"]]


@pytest.mark.parametrize("value", VALUES)
def test_a_template_is_filled_as_markupsafe_fills_it(value: Any) -> None:
    filled = html(t"<p>{value}</p>{{{value}{value!r}}}{value!s}{value!a:>30}")
    assert type(filled) is Markup
    assert filled == Markup("<p>{0}</p>{{{0}{0!r}}}{0!s}{0!a:>30}").format(value)


def test_a_value_is_formatted_before_it_is_escaped() -> None:
    text, share, digits = "<<<", 0.256, 1
    assert html(t"{text:.2} {share:.{digits}%} {digits:<<2}") == "&lt;&lt; 25.6% 1&lt;"


def test_a_format_may_not_cut_html() -> None:
    value = Markup("<b>bold</b>")
    with pytest.raises(ValueError, match="value is HTML"):
        html(t"{value:.2}")


@pytest.mark.parametrize("text", ["<b>formatted already</b>", Markup("<b>"), ""])
def test_a_string_is_no_template(text: Any) -> None:
    with pytest.raises(TypeError, match="t-string"):
        html(text)


def test_only_markup_is_taken_for_a_whole_cell() -> None:
    row = table_row("<td>{}", table_cell("<"), Markup("<b>1</b>"))
    assert row == '<tr><td>&lt;td&gt;{}</td><td class="num">&lt;</td><td><b>1</b></td></tr>'
